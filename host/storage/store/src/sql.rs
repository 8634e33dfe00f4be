//! SQL of a run in its endpoint's store: statements in one transaction, which the run's write ends (spec 4, mode `transaction`; P35 to P37).
//!
//! The transaction is open between calls, so it has a name ([`TransactionId`]) that travels in the unit of work. Whoever opens one sees to it that it
//! ends: by [`Records::write`](crate::Records::write), or by [`Sql::roll_back`].
//!
//! Checked by `sql_conformance!`, on every store that has SQL.

use std::sync::Arc;

use sprag_core::{
    ids::EndpointName,
    sql::{Rows, Statement, StatementError, TransactionId},
};
use sprag_macros::async_trait;

use crate::run_history::RunHistory;

/// The result of [`Sql::suspend`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suspension {
    /// The transaction keeps its connection and its locks.
    Refused,
    /// It continues with its next statement or its commit, which fail as a conflict if its reads are outdated.
    Suspended,
}

/// Rules for every implementation:
///
/// - A statement sees what the ones before it in its transaction did, and nobody else does before the write has committed.
/// - One statement at a time, and one statement per text. One that failed changed nothing; the transaction goes on, unless the error says that it is over.
///   With [`Statement::in_savepoint`], the error may also undo the statements since the innermost savepoint.
/// - A statement cannot end the transaction, change who it acts as, or read or write the host's tables (P37).
/// - Savepoint statements follow [`sprag_core::sql_savepoints`] and survive a suspension, or are all refused.
/// - A statement that has begun runs to its end or to its time, even if the caller stops waiting (its connection is not given to another, A31).
#[async_trait]
pub trait Sql: Send + Sync {
    /// Opens a transaction. Waits for room, with the run's clock stopped.
    async fn begin(&self, endpoint: &EndpointName) -> Result<TransactionId, StatementError>;

    /// Precedes the first statement. Without it, the transaction is that of a first run.
    fn set_history(&self, _transaction: TransactionId, _history: &Arc<RunHistory>) {}

    async fn statement(&self, transaction: TransactionId, statement: Statement) -> Result<Rows, StatementError>;

    /// Ends a transaction without effect, soon. Nothing happens where it is over.
    fn roll_back(&self, transaction: TransactionId);

    /// Makes room for other transactions while the run waits for something else, if this one has only read.
    fn suspend(&self, transaction: TransactionId) -> Suspension;

    /// Whether the transaction's queries would still give their results. False if the store cannot tell.
    async fn are_reads_current(&self, _transaction: TransactionId) -> Result<bool, StatementError> {
        Ok(false)
    }

    /// Whether any change of rows that a suspended transaction has read is a conflict, even if it writes no table.
    fn validates_reads(&self) -> bool {
        false
    }

    /// Whether this transaction keeps every other write to the store waiting.
    fn blocks_all_writes(&self, _transaction: TransactionId) -> bool {
        false
    }

    /// False while the store refuses all writes of handlers, although it accepts the host's own.
    fn accepts_writes(&self) -> bool {
        true
    }
}

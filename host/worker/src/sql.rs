//! SQL of one run: its transaction begins with its first statement, and ends with the run's commit or without effect.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use sprag_core::{
    ids::EndpointName,
    sql::{Mode, Rows, Statement, StatementError, TransactionId},
    sql_savepoints::Command,
};
use sprag_macros::async_trait;
use sprag_runtime::{RunSql, execution_gate::Entered, waiting};
use sprag_store::{
    Sql, Store, Suspension,
    run_history::{Findings, RunHistory},
};

use crate::resource::Resource;

/// Runs take no turns on the statements that follow this much text. The store still detects their conflicts.
const MAX_LOG_BYTES: usize = 64 << 10;

/// What one run is given. The transaction is rolled back when this goes, unless a write has ended it.
pub(crate) struct Transaction {
    store: Arc<dyn Store>,
    endpoint: EndpointName,
    database: Arc<str>,
    id: Mutex<Option<TransactionId>>,
    /// The first statement that has met a conflict.
    conflict: Mutex<Option<Resource>>,
    /// The statements so far, and the length of their texts.
    log: Mutex<(Vec<Resource>, usize)>,
    written_tables: Mutex<BTreeSet<String>>,
    history: Arc<RunHistory>,
    is_suspended: AtomicBool,
    /// It has queries from an earlier delivery. Other messages of the session may have run since.
    has_moved: AtomicBool,
    is_exclusive: bool,
    /// The run sent an HTTP request while this transaction blocked all other writes.
    blocked_during_http: AtomicBool,
    /// A run that blocks all writes must not be paused for a last try, which begins with a write.
    gate: Mutex<Option<Arc<Entered>>>,
}

impl Transaction {
    pub(crate) fn new(store: Arc<dyn Store>, endpoint: EndpointName, database: Arc<str>) -> Self {
        Self {
            store,
            endpoint,
            database,
            id: Mutex::default(),
            conflict: Mutex::default(),
            log: Mutex::default(),
            written_tables: Mutex::default(),
            history: Arc::default(),
            is_suspended: AtomicBool::new(false),
            has_moved: AtomicBool::new(false),
            is_exclusive: false,
            blocked_during_http: AtomicBool::new(false),
            gate: Mutex::default(),
        }
    }

    /// What was begun, for the run's unit of work.
    pub(crate) fn id(&self) -> Option<TransactionId> {
        *self.id.lock()
    }

    /// Others were in the way: the run is to be repeated (P4).
    pub(crate) fn had_conflict(&self) -> bool {
        self.conflict.lock().is_some() || self.is_outdated()
    }

    pub(crate) fn conflicting_statement(&self) -> Option<Resource> {
        self.conflict.lock().clone()
    }

    pub(crate) fn statements(&self) -> Vec<Resource> {
        self.log.lock().0.clone()
    }

    pub(crate) fn written_tables(&self) -> BTreeSet<String> {
        self.written_tables.lock().clone()
    }

    /// Whether its queries would still give their results.
    pub(crate) async fn are_reads_current(&self) -> Result<bool, StatementError> {
        let Some((id, sql)) = self.id().zip(self.store.sql()) else { return Ok(false) };
        sql.are_reads_current(id).await
    }

    pub(crate) fn validates_reads(&self) -> bool {
        self.store.sql().is_some_and(Sql::validates_reads)
    }

    /// The repeat after a conflict is not suspended, so that its reads cannot become outdated again.
    pub(crate) fn after_conflicts(mut self, conflicts: u32, history: &Arc<RunHistory>) -> Self {
        self.is_exclusive = conflicts > 0;
        self.history = Arc::clone(history);
        self
    }

    /// It has only read, and has executed nothing since the run's last request.
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Relaxed)
    }

    /// Whether it holds nothing in the store, so that a later delivery can continue it.
    pub(crate) fn can_move(&self) -> bool {
        !self.had_conflict() && (self.id().is_none() || self.is_suspended())
    }

    /// Whether only a repeat of the run can tell that its queries still hold after a move.
    pub(crate) fn has_unchecked_reads(&self) -> bool {
        !self.validates_reads() && !self.log.lock().0.is_empty()
    }

    pub(crate) fn has_moved(&self) -> bool {
        self.has_moved.load(Relaxed)
    }

    fn is_outdated(&self) -> bool {
        self.has_moved() && self.has_unchecked_reads()
    }

    /// Leaves this transaction as if it had not begun.
    pub(crate) fn split_off(&self) -> Self {
        let moved = Self::new(Arc::clone(&self.store), self.endpoint.clone(), Arc::clone(&self.database));
        moved.take_over(self);
        moved
    }

    /// Continues `other` in place of this transaction, which must not have begun.
    pub(crate) fn take_over(&self, other: &Self) {
        *self.id.lock() = other.id.lock().take();
        *self.log.lock() = std::mem::take(&mut *other.log.lock());
        self.has_moved.store(!self.log.lock().0.is_empty(), Relaxed);
        other.has_moved.store(false, Relaxed);
        self.is_suspended.store(other.is_suspended.swap(false, Relaxed), Relaxed);
    }

    /// Adds the probable cause to a failure that names the transaction's time limit.
    pub(crate) fn explain(&self, mut failure: String) -> String {
        if self.blocked_during_http.load(Relaxed) && failure.contains("limits.sql_time") {
            failure.push_str("; the run sent an HTTP request after a SQL write: send it before the first write");
        }
        failure
    }

    /// Makes it the transaction of the next step, after a save.
    pub(crate) fn restart(&self) {
        self.end();
        *self.log.lock() = Default::default();
        self.written_tables.lock().clear();
        *self.history.findings.lock() = Findings::default();
        for flag in [&self.is_suspended, &self.has_moved, &self.blocked_during_http] {
            flag.store(false, Relaxed);
        }
    }

    /// Ends it without effect, unless a write has ended it. An instance that is kept for the next run keeps this, too, so its owner calls it.
    pub(crate) fn end(&self) {
        self.gate.lock().take();
        if let (Some(id), Some(sql)) = (self.id.lock().take(), self.store.sql()) {
            sql.roll_back(id);
        }
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.end();
    }
}

#[async_trait]
impl RunSql for Transaction {
    fn database(&self) -> &str {
        &self.database
    }

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
        if self.is_outdated() {
            return Err(StatementError::Conflict);
        }
        let none = || StatementError::Refused("the endpoint's store has no SQL".to_owned());
        let sql = self.store.sql().ok_or_else(none)?;
        let begun = *self.id.lock();
        let id = match begun {
            Some(id) => id,
            None => {
                let id = sql.begin(&self.endpoint).await?;
                sql.set_history(id, &self.history);
                *self.id.lock() = Some(id);
                id
            }
        };
        // A savepoint statement accesses no rows, so it ends no suspension, and runs take no turns on it.
        let is_savepoint = Command::of(&statement).is_some();
        self.is_suspended.fetch_and(is_savepoint, Relaxed);
        let accesses_rows = !is_savepoint && statement.mode != Mode::Settings;
        let resource = Resource::of_statement(&statement);
        let length = statement.text.len();
        let result = sql.statement(id, statement).await;
        *self.gate.lock() = if sql.blocks_all_writes(id) { waiting::stay_in_gate() } else { None };
        let tables = result.as_ref().map(|rows| rows.tables.clone()).unwrap_or_default();
        self.written_tables.lock().extend(tables.written.iter().cloned());
        let (statements, bytes) = &mut *self.log.lock();
        if result == Err(StatementError::Conflict) {
            self.conflict.lock().get_or_insert(resource);
        } else if accesses_rows && *bytes < MAX_LOG_BYTES {
            *bytes += length;
            statements.push(resource.with_tables(tables));
        }
        result.map_err(|error| match error {
            StatementError::Over(text) => StatementError::Over(self.explain(text)),
            other => other,
        })
    }

    async fn roll_back(&self) {
        self.end();
    }

    fn suspend(&self) {
        let Some((id, sql)) = self.id().zip(self.store.sql()) else { return };
        self.blocked_during_http.fetch_or(sql.blocks_all_writes(id), Relaxed);
        if !self.is_exclusive && sql.suspend(id) == Suspension::Suspended {
            self.is_suspended.store(true, Relaxed);
        }
    }
}

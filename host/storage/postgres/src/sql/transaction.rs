//! The transaction of a run, which holds one connection from its first statement to its commit, unless it is suspended.
//!
//! Statements run as the configured role, which has no privileges on the host's tables. The write that ends the
//! transaction resets the role first.

use std::{sync::Arc, time::Duration};

use sprag_core::sql::{Rows, Statement, StatementError};
use sprag_macros::async_trait;
use sprag_sql::{
    common::write::Prepared,
    pool::Lender as _,
    sql_store::{
        link::Link,
        transactions::{HandlerRole, Handover, OpenTransaction},
    },
};
use sprag_store::{Error, run_history::RunHistory};
use tokio_postgres::error::SqlState;

use super::{
    errors::{commit_error, describe, unavailable},
    executor::{Executor, Request, RoleContext, is_cacheable, is_read_only},
    inquiry::Inquiry,
    isolation::{Isolation, Knowledge},
};
use crate::{
    connections::{Around, GENERIC_PLANS},
    fault::Fault,
    optimistic,
    pool::{Connections, Lease, STORE_PLANNER, end_of_idle},
};

pub(crate) struct Role {
    pub(crate) connections: Connections,
    pub(crate) context: Arc<RoleContext>,
    pub(crate) knowledge: Arc<Knowledge>,
    /// For the store's own statements.
    pub(crate) timeout: Duration,
    pub(crate) idle_limit: Option<Duration>,
}

#[async_trait]
impl HandlerRole for Role {
    fn check(&self, statement: &Statement) -> Result<(), StatementError> {
        Request::new(statement).map(drop)
    }

    fn ping_interval(&self) -> Option<Duration> {
        self.idle_limit.map(|limit| limit / 4)
    }

    async fn begin(
        self: Arc<Self>,
        run_time: Duration,
        history: Arc<RunHistory>,
    ) -> Result<Box<dyn OpenTransaction>, StatementError> {
        let (lease, executor) = (Some(self.lend().await?), self.executor(run_time));
        let isolation = Isolation::new(Arc::clone(&self.knowledge), history);
        Ok(Box::new(Open { lease, role: self, executor, isolation, statement_time: Duration::ZERO }))
    }
}

impl Role {
    async fn lend(&self) -> Result<Lease, StatementError> {
        self.connections.lend().await.map_err(|error| StatementError::Unavailable(error.to_string()))
    }

    fn executor(&self, run_time: Duration) -> Executor {
        let idle = end_of_idle(self.idle_limit, self.timeout, run_time);
        Executor::for_run(Arc::clone(&self.context), format!("SET LOCAL {idle}"))
    }
}

struct Open {
    /// `None` while the transaction is suspended, and after a conflict.
    lease: Option<Lease>,
    role: Arc<Role>,
    executor: Executor,
    isolation: Isolation,
    /// The longest time limit so far. It applies to queries that are executed again outside a statement.
    statement_time: Duration,
}

impl Open {
    async fn execute(&mut self, statement: &Statement) -> Result<Rows, StatementError> {
        self.statement_time = self.statement_time.max(statement.time);
        let request = Request::new(statement)?;
        if let Request::Savepoint(command) = &request {
            match &self.lease {
                Some(lease) => _ = self.executor.execute(lease, Request::Savepoint(command.clone())).await?,
                // A suspended transaction has nothing to undo.
                None => _ = self.executor.savepoints.apply(command.clone())?,
            }
            self.isolation.note_savepoint(command, &self.executor);
            return Ok(Rows::default());
        }
        let lease = match &mut self.lease {
            Some(lease) => lease,
            none => {
                let suspended = std::mem::replace(&mut self.executor, self.role.executor(statement.run_time));
                self.executor.savepoints = suspended.savepoints;
                none.insert(self.role.lend().await?)
            }
        };
        let executor = &mut self.executor;
        match request {
            Request::Statement(statement, checked) if !is_cacheable(statement, &checked) => {
                self.isolation.execute(Inquiry { executor, lease, statement, checked: &checked }).await
            }
            request => executor.execute(lease, request).await,
        }
    }

    /// After a conflict, the connection is still usable, and other runs may be waiting for its locks.
    async fn end_on_conflict<T>(&mut self, result: Result<T, StatementError>) -> Result<T, StatementError> {
        if matches!(result, Err(StatementError::Conflict)) {
            self.isolation.note_conflict();
            self.release().await;
        }
        result
    }

    /// Rolls back, and returns the connection.
    async fn release(&mut self) {
        if let Some(mut lease) = self.lease.take() {
            let is_clean = !self.executor.has_begun() || lease.connection().batch("ROLLBACK").await.is_ok();
            lease.set_clean(is_clean);
        }
    }

    /// The connection, and the commands that restore the store's user and settings on it.
    fn restore_store(&mut self) -> (Lease, String) {
        let lease = self.lease.take().expect("a suspended transaction is not committed");
        let timeout = self.role.timeout.as_millis();
        let lock_timeout = timeout - timeout / 10;
        let idle = end_of_idle(self.role.idle_limit, self.role.timeout, Duration::ZERO);
        let limits = format!("SET LOCAL statement_timeout = {timeout}; SET LOCAL lock_timeout = {lock_timeout}");
        let finish = self.executor.finish(&lease, &limits);
        (lease, format!("{finish}; {STORE_PLANNER}; SET LOCAL lock_timeout = 0; SET LOCAL {idle}"))
    }
}

#[async_trait]
impl OpenTransaction for Open {
    async fn statement(&mut self, statement: &Statement) -> Result<Rows, StatementError> {
        match self.execute(statement).await {
            // The transaction is not read-only, so the server is: it has probably become a standby.
            Err(StatementError::Failed { code, text, .. })
                if code == SqlState::READ_ONLY_SQL_TRANSACTION.code() && !is_read_only(statement) =>
            {
                Err(StatementError::Unavailable(describe(&text, &code)))
            }
            result => self.end_on_conflict(result).await,
        }
    }

    fn can_suspend(&self) -> bool {
        self.executor.is_stateless() && self.isolation.allows_suspension()
    }

    async fn suspend(&mut self) {
        self.release().await;
        self.executor.savepoints.detach();
        self.isolation.suspend();
    }

    async fn are_reads_current(&mut self) -> Result<bool, StatementError> {
        let Some(lease) = &self.lease else { return Ok(false) };
        let result = self.isolation.are_reads_current(&mut self.executor, lease, self.statement_time).await;
        self.end_on_conflict(result).await
    }

    async fn ping(&mut self) -> Result<(), StatementError> {
        let Some(lease) = &self.lease else { return Ok(()) };
        lease.connection().batch("SELECT").await.map_err(unavailable)
    }

    async fn roll_back(mut self: Box<Self>) {
        self.release().await;
    }

    async fn prepare_commit(&mut self) -> Result<(), StatementError> {
        let Some(lease) = &self.lease else { return Ok(()) };
        let result = self.isolation.finish(&mut self.executor, lease, self.statement_time).await;
        self.end_on_conflict(result).await
    }

    async fn leave_role(mut self: Box<Self>) -> Result<Link, Fault> {
        let (lease, restore) = self.restore_store();
        lease.connection().batch(&restore).await?;
        Ok(Box::new(lease))
    }

    async fn hand_over(mut self: Box<Self>, write: &Prepared) -> Result<(Link, Handover), Fault> {
        // A wrong assumption discards the handler's statements. That is right for an outdated read or a duplicate
        // message, but a write's further ids may be in the inbox without making it a duplicate.
        let may_assume = write.records.len() <= 1 && self.executor.has_begun();
        let writes = [write];
        let Some(commit) = optimistic::plan(&writes)?.filter(|_| may_assume) else {
            return Ok((self.leave_role().await?, Handover::Open));
        };
        let (lease, restore) = self.restore_store();
        let restore = format!("{restore}; {GENERIC_PLANS}");
        let connection = lease.connection();
        // The order of polling is the order of sending. If the first fails, it aborts the transaction, and the
        // pipelined COMMIT rolls back.
        let (restored, is_committed) =
            tokio::join!(biased; connection.batch(&restore), commit.send(connection, Around::Commit));
        restored?;
        Ok((Box::new(lease), if is_committed? { Handover::Committed } else { Handover::RolledBack }))
    }

    fn commit_error(&self) -> fn(Fault) -> Error {
        commit_error
    }
}

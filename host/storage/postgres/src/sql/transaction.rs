//! The transaction of a run, which holds one connection from its first statement to its commit.
//!
//! Statements run as the configured role, which has no rights on the host's tables. The write that ends the transaction
//! resets the role first. Each statement runs behind a savepoint, so the run can continue after one fails.

use std::{error::Error as _, sync::Arc, time::Duration};

use futures_util::TryStreamExt as _;
use sprag_core::{
    outcome::clip,
    sql::{Rows, Statement, StatementError},
};
use sprag_macros::async_trait;
use sprag_sql::{
    pool::Lender as _,
    sql_store::{
        link::Link,
        transactions::{HandlerRole, OpenTransaction, is_over},
    },
};
use sprag_store::Error;
use tokio_postgres::error::{DbError, Severity, SqlState};

use super::{
    guard,
    values::{self, Parameter},
};
use crate::{
    connections::Connection,
    driver::quoted,
    fault,
    fault::{Fault, PostgresFault as _, driver_fault},
    pool::{Connections, DEFAULT_PLANNER, Lease, STORE_PLANNER, end_of_idle},
    search_path,
};

pub(crate) struct Role {
    pub(crate) connections: Connections,
    pub(crate) role: String,
    /// For the store's own statements.
    pub(crate) timeout: Duration,
    pub(crate) idle_limit: Option<Duration>,
}

struct Open {
    lease: Lease,
    role: Arc<Role>,
    is_stateless: bool,
}

#[async_trait]
impl HandlerRole for Role {
    fn check(&self, statement: &Statement) -> Result<(), StatementError> {
        guard::check(&statement.text).map_err(StatementError::Refused)
    }

    fn ping_interval(&self) -> Option<Duration> {
        self.idle_limit.map(|limit| limit / 4)
    }

    async fn begin(self: Arc<Self>, run_time: Duration) -> Result<Box<dyn OpenTransaction>, StatementError> {
        let lease = self.connections.lend().await.map_err(|error| StatementError::Unavailable(error.to_string()))?;
        let idle = end_of_idle(self.idle_limit, self.timeout, run_time);
        let begin = format!("BEGIN; SET LOCAL {idle}; {}", switch_role(&self.role));
        match lease.connection().batch(&begin).await {
            Err(fault) if fault.has_state(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                return Err(StatementError::Unavailable(format!(
                    "the store's user may no longer switch to the role {:?} (sql_role); `sprag check` prints the GRANT",
                    self.role
                )));
            }
            result => result.map_err(unavailable)?,
        }
        Ok(Box::new(Open { lease, role: self, is_stateless: true }))
    }
}

#[async_trait]
impl OpenTransaction for Open {
    async fn statement(&mut self, statement: &Statement) -> Result<Rows, StatementError> {
        let result = execute_and_inspect(self.lease.connection(), statement, &self.role.role).await;
        self.is_stateless = self.is_stateless
            && result.as_ref().is_ok_and(|executed| !executed.has_written)
            && !guard::may_leave_state(&statement.text);
        match result.map(|executed| executed.rows) {
            // The transaction is not read-only, so the server is: it has probably become a standby.
            Err(StatementError::Failed { code, text, .. }) if code == SqlState::READ_ONLY_SQL_TRANSACTION.code() => {
                Err(StatementError::Unavailable(format!("{} (SQLSTATE {code})", clip(&text))))
            }
            result => result,
        }
    }

    fn is_stateless(&self) -> bool {
        self.is_stateless
    }

    async fn ping(&mut self) -> Result<(), StatementError> {
        self.lease.connection().batch("SELECT").await.map_err(unavailable)
    }

    async fn roll_back(mut self: Box<Self>) {
        let is_clean = self.lease.connection().batch("ROLLBACK").await.is_ok();
        self.lease.set_clean(is_clean);
    }

    async fn leave_role(self: Box<Self>) -> Result<Link, Fault> {
        let (timeout, idle) =
            (self.role.timeout.as_millis(), end_of_idle(self.role.idle_limit, self.role.timeout, Duration::ZERO));
        // Deferred triggers run here, because COMMIT has no time limit and would keep the session locked meanwhile.
        let lock_timeout = timeout - timeout / 10;
        let reset = format!(
            "RESET ROLE; SET LOCAL statement_timeout = {timeout}; SET LOCAL lock_timeout = {lock_timeout}; \
             SET CONSTRAINTS ALL IMMEDIATE; {STORE_PLANNER}; SET LOCAL lock_timeout = 0; SET LOCAL {idle}"
        );
        self.lease.connection().batch(&reset).await?;
        Ok(Box::new(self.lease))
    }

    fn commit_error(&self) -> fn(Fault) -> Error {
        commit_error
    }
}

/// The statements that make a transaction act as the handlers' role.
pub(super) fn switch_role(role: &str) -> String {
    let path = search_path::append("current_user", true);
    format!("{DEFAULT_PLANNER}; {path}; SET LOCAL ROLE {}", quoted(role))
}

pub(super) async fn execute(
    connection: Connection<'_>,
    statement: &Statement,
    role: &str,
) -> Result<Rows, StatementError> {
    Ok(execute_and_inspect(connection, statement, role).await?.rows)
}

struct Executed {
    rows: Rows,
    /// The transaction has written or locked a row.
    has_written: bool,
}

async fn execute_and_inspect(
    connection: Connection<'_>,
    statement: &Statement,
    role: &str,
) -> Result<Executed, StatementError> {
    let time = statement.time.as_millis().max(2);
    let margin = time.div_ceil(10);
    // The lock timeout comes first, so that waiting for a lock is retried as a conflict and does not fail the run.
    match behind_savepoint(connection, statement, role, time, time - margin).await {
        // It bounds each wait, but not their sum. A short attempt that does not wait shows whether locks took the time.
        Err(StatementError::Failed { code, .. }) if code == SqlState::QUERY_CANCELED.code() => {
            behind_savepoint(connection, statement, role, margin + 1, 1).await
        }
        result => result,
    }
}

async fn behind_savepoint(
    connection: Connection<'_>,
    statement: &Statement,
    role: &str,
    time: u128,
    lock_time: u128,
) -> Result<Executed, StatementError> {
    let begin = format!("SAVEPOINT run; SET LOCAL statement_timeout = {time}; SET LOCAL lock_timeout = {lock_time}");
    connection.batch(&begin).await.map_err(unavailable)?;
    match carry_out(connection, statement).await {
        Ok(rows) => {
            connection.batch("RELEASE SAVEPOINT run").await.map_err(unavailable)?;
            // A statement that managed to change the role ends the transaction.
            let inspect = "SELECT current_user::text = $1, pg_catalog.txid_current_if_assigned() IS NOT NULL";
            let row = connection.row(inspect, &[&role]).await.map_err(unavailable)?;
            if let Some(row) = row.filter(|row| row.get(0)) {
                return Ok(Executed { rows, has_written: row.get(1) });
            }
            Err(StatementError::Aborted("a handler's statement changed the database role".to_owned()))
        }
        Err(error) if is_over(&error) => Err(error),
        Err(error) => {
            let back = "ROLLBACK TO SAVEPOINT run; RELEASE SAVEPOINT run";
            connection.batch(back).await.map_err(unavailable)?;
            Err(error)
        }
    }
}

async fn carry_out(connection: Connection<'_>, statement: &Statement) -> Result<Rows, StatementError> {
    let patience = statement.time + connection.patience();
    let client = connection.client();
    let call = async {
        let prepared = client.prepare(&statement.text).await.map_err(failed)?;
        if prepared.params().len() != statement.parameters.len() {
            return Err(StatementError::Failed {
                code: "08P01".to_owned(),
                constraint: None,
                text: format!(
                    "the statement has {} parameters, {} were given",
                    prepared.params().len(),
                    statement.parameters.len()
                ),
            });
        }
        let columns: Vec<String> = prepared.columns().iter().map(|column| column.name().to_owned()).collect();
        let parameters = statement.parameters.iter().map(Parameter);
        let stream = client.query_raw(&prepared, parameters).await.map_err(failed)?;
        futures_util::pin_mut!(stream);
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some(row) = stream.try_next().await.map_err(failed)? {
            if rows.len() == statement.max_rows {
                let text = format!("the result has more than {} rows (limits.sql_rows)", statement.max_rows);
                return Err(StatementError::TooMuch(text));
            }
            let row = values::row(&row, statement.typed).map_err(StatementError::Refused)?;
            bytes += row.iter().map(sprag_core::sql::Value::bytes).sum::<usize>();
            if bytes > statement.max_bytes {
                let text = format!("the result has more than {} bytes (limits.sql_bytes)", statement.max_bytes);
                return Err(StatementError::TooMuch(text));
            }
            rows.push(row);
        }
        Ok(Rows { columns, rows, affected: stream.rows_affected().unwrap_or(0) })
    };
    tokio::time::timeout(patience, call).await.unwrap_or_else(|_| Err(unavailable(Fault::NoAnswer)))
}

pub(super) fn unavailable(fault: Fault) -> StatementError {
    match fault.db_error() {
        Some(error) if is_conflict(error.code()) => StatementError::Conflict,
        _ => StatementError::Unavailable(fault.into_error().to_string()),
    }
}

fn is_conflict(state: &SqlState) -> bool {
    ["40001", "40P01", "55P03"].contains(&state.code())
}

/// The server's text is about the handler's own statement. It goes to the handler, not to the log.
fn failed(error: tokio_postgres::Error) -> StatementError {
    let Some(told) = error.as_db_error() else {
        // A value of the wrong type was never sent. That is the handler's mistake, not an outage.
        if error.source().is_some_and(|cause| !cause.is::<std::io::Error>()) {
            return StatementError::Refused(fault::chain(&error));
        }
        return unavailable(driver_fault(error));
    };
    let state = told.code().code();
    if is_conflict(told.code()) {
        return StatementError::Conflict;
    }
    // The server is probably stopping, full or broken. The worker finds out if the message is the cause.
    // Extensions report bad input as XX000, and 53400 is a limit on one statement, so handlers can catch those.
    let is_general = ["08", "53", "57P", "58", "F0", "XX"].iter().any(|start| state.starts_with(start));
    if is_general && !["XX000", "53400"].contains(&state) || told.parsed_severity() != Some(Severity::Error) {
        return StatementError::Unavailable(describe(told));
    }
    StatementError::Failed {
        code: state.to_owned(),
        constraint: told.constraint().map(str::to_owned),
        text: told.message().to_owned(),
    }
}

/// A violated deferred constraint of the handler's own tables is the handler's failure, not an outage.
fn commit_error(fault: Fault) -> Error {
    let Some(told) = fault.db_error() else { return fault.into_error() };
    let is_ours = told.table().is_some_and(|table| table.starts_with("sprag_"));
    if is_conflict(told.code()) || fault.may_be_repeated() && is_ours {
        return Error::StateConflict;
    }
    // Classes 22 and P0 come from deferred triggers.
    if ["22", "23", "P0"].iter().any(|class| told.code().code().starts_with(class)) && !is_ours {
        return Error::Refused(format!("the database refused the commit: {}", told.message()));
    }
    match told.code().code().starts_with("SP") || is_ours {
        true => fault.into_error(),
        false => Error::Unavailable(describe(told)),
    }
}

fn describe(error: &DbError) -> String {
    format!("{} (SQLSTATE {})", clip(error.message()), error.code().code())
}

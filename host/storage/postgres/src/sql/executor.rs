//! Executes a handler's statements in one transaction, as the handlers' role.
//!
//! Each statement runs behind a savepoint, so the transaction survives its failure. Commands whose results the handler
//! does not need, such as `BEGIN` and `RELEASE`, are sent with the next statement.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use postgres_protocol::message::backend::Message;
use sprag_core::{
    sql::{Mode, Rows, Statement, StatementError, Value},
    sql_savepoints::{Command, Operation, Savepoints},
};
use sprag_sql::sql_store::transactions::is_over;
use tokio_postgres::error::SqlState;

use super::{
    advisory_locks,
    errors::{ServerError, unavailable},
    guard::{self, Checked},
    pipeline::Pipeline,
    response::{Response, cells},
    settings::{self, Setting},
    signature::{self, Signature, SignatureCache},
    system_names,
};
use crate::{
    driver::quoted,
    pool::{DEFAULT_PLANNER, Lease},
    search_path,
};

/// The names of the statements that each connection prepares once.
const EXTEND_PATH: &str = "sprag_extend_path";
const INSPECT: &str = "sprag_inspect";
const INSPECT_SQL: &str = "SELECT current_user, pg_catalog.txid_current_if_assigned() IS NOT NULL";

/// A statement that has passed the guard.
pub(super) enum Request<'a> {
    Savepoint(Command),
    Statement(&'a Statement, Checked<'a>),
}

impl<'a> Request<'a> {
    pub(super) fn new(statement: &'a Statement) -> Result<Self, StatementError> {
        if let Some(command) = Command::of(statement) {
            return Ok(Self::Savepoint(command));
        }
        let checked = guard::check(&statement.text, &statement.parameters).map_err(StatementError::Refused)?;
        Ok(Self::Statement(statement, checked))
    }
}

/// The handlers' role, and the state that its transactions share.
pub(crate) struct RoleContext {
    name: String,
    switch: String,
    publish_reserved_keys: String,
    signatures: SignatureCache,
}

impl RoleContext {
    pub(crate) fn for_store(name: &str) -> Arc<Self> {
        Self::new(name, advisory_locks::publish_reserved_keys(true))
    }

    /// For a schema without Sprag's tables.
    pub(crate) fn for_scratch(name: &str) -> Arc<Self> {
        Self::new(name, advisory_locks::publish_reserved_keys(false))
    }

    fn new(name: &str, publish_reserved_keys: String) -> Arc<Self> {
        let switch = format!("SET LOCAL ROLE {}", quoted(name));
        Arc::new(Self { name: name.to_owned(), switch, publish_reserved_keys, signatures: SignatureCache::default() })
    }
}

/// The purpose of a statement in the pipeline.
#[derive(Clone, Copy)]
enum Stage<'a> {
    /// Up to the savepoint. A failure here ends the transaction.
    Opening,
    Support,
    NameCheck(&'a str),
    Handler,
    Inspection,
}

/// One try at a statement. The limits are in milliseconds.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    lease: &'a Lease,
    statement: &'a Statement,
    checked: &'a Checked<'a>,
    time: u128,
    lock_time: u128,
    only_describes: bool,
}

pub(super) struct Executor {
    role: Arc<RoleContext>,
    /// Commands that must precede the next statement.
    deferred: Vec<String>,
    pub(super) savepoints: Savepoints,
    changed_settings: BTreeSet<Setting>,
    has_begun: bool,
    is_in_role: bool,
    is_stateless: bool,
}

impl Executor {
    /// `opening` is sent before the first statement.
    pub(super) fn new(role: Arc<RoleContext>, opening: Vec<String>) -> Self {
        Self {
            role,
            deferred: opening,
            savepoints: Savepoints::default(),
            changed_settings: BTreeSet::new(),
            has_begun: false,
            is_in_role: false,
            is_stateless: true,
        }
    }

    /// Whether anything has been sent to the server.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// The transaction has no writes, locks or settings.
    pub(super) fn is_stateless(&self) -> bool {
        self.is_stateless
    }

    /// The commands that switch to the store's user until the next statement. `None` if that user is active.
    pub(super) fn suspend_role(&mut self) -> Option<String> {
        std::mem::take(&mut self.is_in_role).then(|| self.after_deferred("RESET ROLE"))
    }

    /// The commands that end the handler's savepoints and its role. Sprag's writes must not be in a subtransaction,
    /// because other hosts identify the owner of a row lock by its top-level transaction.
    pub(super) fn finish(&mut self) -> String {
        if !self.savepoints.is_empty() {
            let operations = self.savepoints.establish().chain([Operation::Release(0)]);
            self.deferred.extend(operations.map(|operation| operation.to_string()));
        }
        self.after_deferred("RESET ROLE")
    }

    /// The commands that undo the handler's settings, each with a semicolon.
    pub(super) fn reset_settings(&self) -> String {
        self.changed_settings.iter().map(|setting| settings::reset(setting) + "; ").collect()
    }

    fn after_deferred(&mut self, command: &str) -> String {
        self.deferred.push(command.to_owned());
        std::mem::take(&mut self.deferred).join("; ")
    }

    pub(super) async fn execute(&mut self, lease: &Lease, request: Request<'_>) -> Result<Rows, StatementError> {
        let (statement, checked) = match request {
            Request::Savepoint(command) => return self.apply(lease, command).await.map(|()| Rows::default()),
            Request::Statement(statement, checked) => (statement, checked),
        };
        let time = statement.time.as_millis().max(2);
        let margin = time.div_ceil(10);
        // The lock timeout comes first, so that waiting for a lock is retried as a conflict and does not fail the run.
        let lock_time = time - margin;
        let attempt = Attempt { lease, statement, checked: &checked, time, lock_time, only_describes: false };
        let result = match self.attempt(attempt).await {
            // It bounds each wait, but not their sum. A short attempt without waits shows whether locks took the time.
            Err(StatementError::Failed { code, .. }) if code == SqlState::QUERY_CANCELED.code() => {
                self.attempt(Attempt { time: margin + 1, lock_time: 1, ..attempt }).await
            }
            result => result,
        };
        self.is_stateless &= result.is_ok() && !checked.may_leave_state;
        if result.is_ok() {
            self.changed_settings.extend(checked.settings);
        }
        result
    }

    async fn apply(&mut self, lease: &Lease, command: Command) -> Result<(), StatementError> {
        match self.savepoints.apply(command)? {
            // Other transactions may be waiting for the locks that this releases.
            Some(operation @ Operation::RollBackTo(_)) => {
                // Savepoints are created in the role, so the rollback restores it.
                self.is_in_role = true;
                lease.connection().batch(&self.after_deferred(&operation.to_string())).await.map_err(unavailable)?;
            }
            operation => self.deferred.extend(operation.map(|operation| operation.to_string())),
        }
        Ok(())
    }

    async fn attempt(&mut self, attempt: Attempt<'_>) -> Result<Rows, StatementError> {
        let Statement { text, parameters, mode, .. } = attempt.statement;
        if mode.is_text() {
            return Ok(self.exchange(attempt, None).await?.into_rows());
        }
        if let Some(cached) = self.role.signatures.get(text).filter(|it| it.check_parameters(parameters).is_ok()) {
            let response = self.exchange(attempt, Some(&cached)).await?;
            if !response.is_mispredicted {
                return Ok(response.into_rows());
            }
        }
        let signature = Arc::new(self.describe(attempt).await?);
        self.role.signatures.insert(text, Arc::clone(&signature));
        signature.check_parameters(parameters)?;
        let response = self.exchange(attempt, Some(&signature)).await?;
        // Describing has locked the tables, but a migration can still replace a function.
        if response.is_mispredicted { Err(StatementError::Conflict) } else { Ok(response.into_rows()) }
    }

    async fn describe(&mut self, attempt: Attempt<'_>) -> Result<Signature, StatementError> {
        let response = self.exchange(Attempt { only_describes: true, ..attempt }, None).await?;
        let connection = attempt.lease.connection();
        let columns = response.column_types().collect();
        Ok(Signature {
            parameters: signature::resolve(connection, response.parameter_types).await.map_err(unavailable)?,
            columns: signature::resolve(connection, columns).await.map_err(unavailable)?,
        })
    }

    /// One round trip, and another to undo a statement that has failed or whose signature was mispredicted.
    async fn exchange<'a>(
        &mut self,
        attempt: Attempt<'a>,
        signature: Option<&'a Signature>,
    ) -> Result<Response<'a>, StatementError> {
        let Attempt { lease, statement, .. } = attempt;
        let mut response = Response::new(statement, signature);
        // The body is encoded first, so that its refusal leaves the deferred commands in place.
        let unsendable = |error: io::Error| format!("cannot send the statement: {error}");
        let body = self.body(attempt, &response.binary_columns).map_err(unsendable).map_err(StatementError::Refused)?;
        let mut pipeline = self.opening(lease).map_err(unsendable).map_err(StatementError::Aborted)?;
        pipeline.append(body);

        let mut has_role = false;
        let on_message = |stage, message| match (stage, message) {
            (Stage::Handler, message) => response.accept(message),
            (Stage::Inspection, Message::DataRow(row)) => {
                if let [Some(user), Some(has_written)] = cells(&row)?[..] {
                    has_role = user == self.role.name.as_bytes();
                    self.is_stateless &= has_written == b"f";
                }
                Ok(())
            }
            _ => Ok(()),
        };
        let error = match pipeline.send(lease, statement.time, on_message).await? {
            Some((stage, error)) => Some(self.explain(attempt, stage, error)),
            None if has_role => None,
            None => Some(StatementError::Aborted("a handler's statement changed the database role".to_owned())),
        };
        let error = match error {
            Some(error) if is_over(&error) => return Err(error),
            error => response.rejection.take().or(error),
        };
        if error.is_some() || response.is_mispredicted {
            lease.connection().batch("ROLLBACK TO SAVEPOINT run").await.map_err(unavailable)?;
        }
        self.deferred.push("RELEASE SAVEPOINT run".to_owned());
        match error {
            Some(error) if !response.is_mispredicted => Err(error),
            _ => Ok(response),
        }
    }

    fn opening<'a>(&mut self, lease: &Lease) -> io::Result<Pipeline<Stage<'a>>> {
        let mut pipeline = Pipeline::new();
        for command in self.deferred.drain(..) {
            pipeline.run(Stage::Opening, &command, &[])?;
        }
        // A failure of the opening closes the connection, so the flags need no undoing.
        if !lease.client().is_prepared_for_handlers.swap(true, Relaxed) {
            pipeline.prepare(EXTEND_PATH, &search_path::append("current_user", true))?;
            pipeline.prepare(INSPECT, INSPECT_SQL)?;
        }
        if !std::mem::replace(&mut self.has_begun, true) {
            pipeline.execute(Stage::Opening, EXTEND_PATH, &[], &[])?;
        }
        if !std::mem::replace(&mut self.is_in_role, true) {
            for command in DEFAULT_PLANNER.split(';').chain([self.role.switch.as_str()]) {
                pipeline.run(Stage::Opening, command, &[])?;
            }
        }
        for operation in self.savepoints.establish() {
            pipeline.run(Stage::Opening, &operation.to_string(), &[])?;
        }
        pipeline.run(Stage::Opening, "SAVEPOINT run", &[])?;
        Ok(pipeline)
    }

    /// The statements behind the savepoint.
    fn body<'a>(&self, attempt: Attempt<'a>, binary_columns: &[bool]) -> io::Result<Pipeline<Stage<'a>>> {
        let Attempt { statement, checked, time, lock_time, .. } = attempt;
        let mut pipeline = Pipeline::new();
        pipeline.run(Stage::Support, &format!("SET LOCAL lock_timeout = {lock_time}"), &[])?;
        pipeline.run(Stage::Support, &format!("SET LOCAL statement_timeout = {time}"), &[])?;
        for name in &checked.unknown_names {
            pipeline.run(Stage::NameCheck(name), system_names::REQUIRE_USER_NAME, &[Value::Text(name.clone())])?;
        }
        if checked.takes_advisory_locks {
            for command in ["RESET ROLE", &self.role.publish_reserved_keys, &self.role.switch] {
                pipeline.run(Stage::Support, command, &[])?;
            }
        }
        pipeline.describe(&checked.text, declared_types(statement, checked))?;
        if attempt.only_describes {
            pipeline.run(Stage::Handler, "", &[])?;
        } else {
            pipeline.execute(Stage::Handler, "", &statement.parameters, binary_columns)?;
            for setting in &checked.settings {
                pipeline.run(Stage::Support, settings::REQUIRE_SETTABLE, &[Value::Text(setting.name().to_owned())])?;
            }
        }
        pipeline.execute(Stage::Inspection, INSPECT, &[], &[])?;
        Ok(pipeline)
    }

    fn explain(&self, attempt: Attempt<'_>, stage: Stage<'_>, mut error: ServerError) -> StatementError {
        if attempt.checked.takes_advisory_locks {
            // It would refer to the rewritten text.
            error.remove_position();
        }
        match stage {
            Stage::Opening if error.has_state(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                StatementError::Unavailable(format!(
                    "the store's user may no longer switch to the role {:?} (sql_role); `sprag check` prints the GRANT",
                    self.role.name
                ))
            }
            Stage::Opening => error.to_outage(),
            Stage::Inspection if !error.has_state(&SqlState::QUERY_CANCELED) => error.to_outage(),
            Stage::NameCheck(name) if error.has_state(&SqlState::DIVISION_BY_ZERO) => {
                StatementError::Refused(system_names::refusal(name))
            }
            _ if attempt.checked.takes_advisory_locks && error.message().contains(advisory_locks::REFUSAL) => {
                StatementError::Refused(advisory_locks::REFUSAL.to_owned())
            }
            // Code that was written for a real driver expects to catch this.
            _ if attempt.statement.mode.is_text() && error.is_nowait() => error.to_failure(),
            _ => error.classify(),
        }
    }
}

/// Omits trailing zeros, with which the server would report surplus parameters as being of unknown type.
fn declared_types(statement: &Statement, checked: &Checked<'_>) -> Vec<u32> {
    let mut types = match &statement.mode {
        Mode::Text { parameter_types } => parameter_types.clone(),
        Mode::Typed | Mode::Untyped => Vec::new(),
    };
    for (index, pinned) in &checked.pinned_types {
        types.resize(types.len().max(index + 1), 0);
        types[*index] = pinned.oid();
    }
    types.truncate(types.iter().rposition(|oid| *oid != 0).map_or(0, |last| last + 1));
    types
}

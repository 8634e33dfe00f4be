//! Executes a handler's statements in one transaction, as the handlers' role.
//!
//! Each statement runs behind a savepoint, so the transaction survives its failure. In a driver's transaction that is
//! the driver's savepoint, because each savepoint with a write takes a transaction id. Commands whose results the
//! handler does not need, such as `BEGIN` and `RELEASE`, are sent with the next statement.

use std::{
    collections::BTreeSet,
    io,
    num::NonZeroU32,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use postgres_protocol::message::backend::Message;
use sprag_core::{
    sql::{FORGET_SEQUENCES, Mode, Rows, Statement, StatementError, Value},
    sql_catalog,
    sql_savepoints::{Command, Operation, Savepoints},
};
use sprag_sql::sql_store::transactions::is_over;
use tokio_postgres::{error::SqlState, types::Type};

use super::{
    advisory_locks::{self, Reservation},
    errors::{ServerError, unavailable},
    guard::{self, Checked, Verb},
    pipeline::Pipeline,
    precautions::{self, Precautions},
    response::{Origin, Response, cells},
    result_cache::{self, ResultCache},
    settings::{self, LOCK_TIMEOUT, SEARCH_PATH, STATEMENT_TIMEOUT},
    signature::{self, Signature, SignatureCache},
    system_names,
};
use crate::{
    driver::quoted,
    pool::{DEFAULT_PLANNER, Lease},
    search_path, time_zone,
};

/// The names of the statements that each connection prepares once.
const EXTEND_PATH: &str = "sprag_extend_path";
const FIND_WRITES: &str = "sprag_find_writes";
const INSPECT: &str = "sprag_inspect";
const LOCK_KEYS: &str = "sprag_lock_keys";

/// How many milliseconds an impatient statement waits for a lock.
const SHORT_WAIT: u128 = 100;

const RELEASE: &str = "RELEASE SAVEPOINT run";
const ROLL_BACK: &str = "ROLLBACK TO SAVEPOINT run";

/// A driver marks the statements of an ORM's read-only transaction.
pub(super) fn is_read_only(statement: &Statement) -> bool {
    statement.mode.is_text() && split_timeout(statement).0.ends_with("\n--sprag:read-only")
}

/// The text before the directive `--sprag:timeout`, and its milliseconds.
fn split_timeout(statement: &Statement) -> (&str, Option<NonZeroU32>) {
    let parts = statement.text.rsplit_once("\n--sprag:timeout=").filter(|_| statement.mode.is_text());
    parts.and_then(|(text, value)| Some((text, Some(value.parse().ok()?)))).unwrap_or((&statement.text, None))
}

/// A statement that has passed the guard.
pub(crate) enum Request<'a> {
    Savepoint(Command),
    ResetAll,
    Settings,
    Statement(&'a Statement, Checked<'a>),
}

impl<'a> Request<'a> {
    pub(crate) fn new(statement: &'a Statement) -> Result<Self, StatementError> {
        if statement.mode == Mode::Settings {
            return Ok(Self::Settings);
        }
        if let Some(command) = Command::of(statement) {
            return Ok(Self::Savepoint(command));
        }
        // Every run of a driver begins with this long query, which is the host's own.
        if statement.text == sql_catalog::QUERY {
            let checked = Checked { text: sql_catalog::QUERY.into(), ..Checked::default() };
            return Ok(Self::Statement(statement, checked));
        }
        if statement.text == FORGET_SEQUENCES {
            let checked = Checked { text: FORGET_SEQUENCES.into(), verb: Verb::Command, ..Checked::default() };
            return Ok(Self::Statement(statement, checked));
        }
        let checked = guard::check(&statement.text, &statement.parameters).map_err(StatementError::Refused)?;
        Ok(if checked.is_reset_all { Self::ResetAll } else { Self::Statement(statement, checked) })
    }
}

/// Whether it is a driver's catalog query, which may get a recent result.
pub(super) fn is_cacheable(statement: &Statement, checked: &Checked<'_>) -> bool {
    result_cache::is_requested(statement)
        && checked.settings.is_empty()
        && !checked.takes_advisory_locks
        && !checked.notifies
}

/// The handlers' role, and the state that its transactions share.
pub(crate) struct RoleContext {
    name: String,
    switch: String,
    reservation: Reservation,
    signatures: SignatureCache,
    results: ResultCache,
}

impl RoleContext {
    pub(crate) fn for_store(name: &str, endpoints: &[String]) -> Arc<Self> {
        Self::new(name, Reservation::for_store(endpoints))
    }

    /// For a schema without Sprag's tables.
    pub(crate) fn for_scratch(name: &str) -> Arc<Self> {
        Self::new(name, Reservation::for_scratch())
    }

    fn new(name: &str, reservation: Reservation) -> Arc<Self> {
        let switch = format!("SET LOCAL ROLE {}", quoted(name));
        Arc::new(Self {
            name: name.to_owned(),
            switch,
            reservation,
            signatures: SignatureCache::default(),
            results: ResultCache::default(),
        })
    }
}

/// The purpose of a statement in the pipeline.
#[derive(Clone, Copy)]
enum Stage<'a> {
    /// Up to the savepoint. A failure here ends the transaction.
    Opening,
    Support,
    NameCheck(&'a str),
    OwnTimeout(&'static str),
    Keys,
    Pass,
    Handler,
    Inspection,
    WriteCheck,
}

/// The purpose of an inquiry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    /// It waits for the tables as the handler's statement would, so the handler's own timeouts apply.
    Plan,
    Description,
    Catalog,
}

/// One try at a statement. The limits are in milliseconds.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    lease: &'a Lease,
    statement: &'a Statement,
    checked: &'a Checked<'a>,
    precautions: &'a Precautions,
    time: u128,
    lock_time: u128,
    only_describes: bool,
    /// Otherwise a failure rolls back to the handler's innermost savepoint.
    has_own_savepoint: bool,
    /// The handler's own timeouts do not apply to it.
    is_hosts: bool,
}

impl<'a> Attempt<'a> {
    /// For a statement of the host's own.
    fn new(lease: &'a Lease, statement: &'a Statement, checked: &'a Checked<'a>, precautions: &'a Precautions) -> Self {
        let time = statement.time.as_millis().max(2);
        // The lock timeout comes first, so that waiting for a lock is retried as a conflict and does not fail the run.
        let lock_time = time - time.div_ceil(10);
        Self {
            lease,
            statement,
            checked,
            precautions,
            time,
            lock_time: if precautions.is_impatient { lock_time.min(SHORT_WAIT) } else { lock_time },
            only_describes: false,
            has_own_savepoint: true,
            is_hosts: true,
        }
    }
}

pub(super) struct Executor {
    role: Arc<RoleContext>,
    /// Commands that must precede the next statement.
    deferred: Vec<String>,
    pub(super) savepoints: Savepoints,
    /// The command that sets a run's idle limit.
    idle_limit: Option<String>,
    changed_settings: BTreeSet<String>,
    /// A trigger or a function may have changed one.
    has_unseen_settings: bool,
    /// The timeouts that the handler had shortened for its last statement.
    own_timeouts: Vec<&'static str>,
    has_begun: bool,
    is_in_role: bool,
    is_stateless: bool,
}

impl Executor {
    /// Begins the transaction with its first statement.
    pub(super) fn for_run(role: Arc<RoleContext>, idle_limit: String) -> Self {
        Self { deferred: vec!["BEGIN".to_owned(), idle_limit.clone()], idle_limit: Some(idle_limit), ..Self::new(role) }
    }

    /// For a transaction that is already open.
    pub(super) fn new(role: Arc<RoleContext>) -> Self {
        Self {
            role,
            deferred: Vec::new(),
            idle_limit: None,
            own_timeouts: Vec::new(),
            savepoints: Savepoints::default(),
            changed_settings: BTreeSet::new(),
            has_unseen_settings: false,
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

    pub(super) fn has_changed_settings(&self) -> bool {
        !self.changed_settings.is_empty()
    }

    /// A wait for a row must not count towards a timeout that the handler has set for a query without locks.
    pub(super) fn accepts_locking_clause(&self, statement: &Statement) -> bool {
        !is_read_only(statement)
            && split_timeout(statement).1.is_none()
            && ![LOCK_TIMEOUT, STATEMENT_TIMEOUT].iter().any(|name| self.changed_settings.contains(*name))
    }

    /// The commands that switch to the store's user until the next statement. `None` if that user is active.
    pub(super) fn suspend_role(&mut self) -> Option<String> {
        std::mem::take(&mut self.is_in_role)
            .then(|| self.after_deferred(&format!("RESET ROLE; {}", search_path::USE_STORES)))
    }

    /// The commands that run the deferred triggers within `limits`, and restore the store's user and settings.
    pub(super) fn finish(&mut self, lease: &Lease, limits: &str) -> String {
        // Sprag's writes must not be in a subtransaction, because other hosts identify the owner of a row lock by its
        // top-level transaction.
        if !self.savepoints.is_empty() {
            let operations = self.savepoints.establish().chain([Operation::Release(0)]);
            self.deferred.extend(operations.map(|operation| operation.to_string()));
        }
        // Triggers see the handler's settings. With its search path, they must not have the store's privileges.
        if !self.changed_settings.contains(SEARCH_PATH) {
            self.deferred.push("RESET ROLE".to_owned());
        }
        // COMMIT has no time limit, and would keep the session locked while they run.
        self.deferred.push(format!("{limits}; SET CONSTRAINTS ALL IMMEDIATE"));
        if self.has_unseen_settings || self.has_changed_settings() {
            self.after_deferred(&lease.reset_statements())
        } else {
            self.after_deferred(search_path::USE_STORES)
        }
    }

    fn after_deferred(&mut self, command: &str) -> String {
        self.deferred.push(command.to_owned());
        std::mem::take(&mut self.deferred).join("; ")
    }

    pub(super) async fn execute(&mut self, lease: &Lease, request: Request<'_>) -> Result<Rows, StatementError> {
        match request {
            Request::Savepoint(command) => self.apply(lease, command).await.map(|()| Rows::default()),
            Request::ResetAll => self.reset_all(lease).await.map(|()| Rows::default()),
            Request::Settings => Ok(lease.client().settings.clone()),
            Request::Statement(statement, checked) => {
                self.execute_statement(lease, statement, &checked, &Precautions::default()).await
            }
        }
    }

    pub(super) async fn execute_statement(
        &mut self,
        lease: &Lease,
        statement: &Statement,
        checked: &Checked<'_>,
        precautions: &Precautions,
    ) -> Result<Rows, StatementError> {
        let is_cacheable = is_cacheable(statement, checked);
        if is_cacheable && let Some(rows) = self.role.results.get(&statement.text) {
            return Ok(rows);
        }
        // Only a savepoint can end the read-only mode.
        let has_own_savepoint = !(statement.in_savepoint && statement.mode.is_text())
            || self.savepoints.is_empty()
            || is_read_only(statement);
        let attempt =
            Attempt { has_own_savepoint, is_hosts: false, ..Attempt::new(lease, statement, checked, precautions) };
        self.has_unseen_settings |= precautions.may_change_settings;
        let result = match self.attempt(attempt).await {
            Err(error) if is_cancelled(&error) && !self.own_timeouts.contains(&STATEMENT_TIMEOUT) => {
                self.examine_timeout(Attempt { time: attempt.time.div_ceil(10) + 1, lock_time: 1, ..attempt }, error)
                    .await
            }
            result => result,
        };
        self.is_stateless &= result.is_ok() && (is_cacheable || precautions.is_stateless);
        if let Ok(rows) = &result {
            // Other runs must not see this transaction's writes, or the effects of its settings.
            if is_cacheable && self.is_stateless && !rows.is_write {
                self.role.results.insert(&statement.text, rows);
            }
            self.changed_settings.extend(checked.settings.iter().cloned());
        }
        result
    }

    /// Executes or describes a statement of the host's own, and undoes it, which also releases its locks on tables.
    pub(super) async fn inquire(
        &mut self,
        lease: &Lease,
        statement: &Statement,
        checked: &Checked<'_>,
        question: Question,
    ) -> Result<(Rows, Vec<Origin>), StatementError> {
        let precautions = Precautions::default();
        let attempt = Attempt {
            only_describes: question == Question::Description,
            is_hosts: question != Question::Plan,
            ..Attempt::new(lease, statement, checked, &precautions)
        };
        let response = match self.exchange(attempt, None).await {
            Err(error) if is_cancelled(&error) && !self.own_timeouts.contains(&STATEMENT_TIMEOUT) => {
                return Err(StatementError::Conflict);
            }
            result => result?,
        };
        self.deferred.insert(self.deferred.len() - 1, ROLL_BACK.to_owned());
        Ok((response.rows, response.origins))
    }

    /// Takes the keys of `precautions`. It must precede the handler's first statement.
    pub(super) async fn lock_outside_savepoints(
        &mut self,
        lease: &Lease,
        limits: &Statement,
        precautions: &Precautions,
    ) -> Result<(), StatementError> {
        let savepoints = std::mem::take(&mut self.savepoints);
        let checked = Checked { text: "SELECT".into(), ..Checked::default() };
        let result = self.exchange(Attempt::new(lease, limits, &checked, precautions), None).await.map(drop);
        self.savepoints = savepoints;
        result
    }

    /// The lock timeout bounds each wait, but not their sum. A short attempt without waits shows whether locks took
    /// the time.
    async fn examine_timeout(
        &mut self,
        short: Attempt<'_>,
        mut timeout: StatementError,
    ) -> Result<Rows, StatementError> {
        match self.attempt(short).await {
            // The first failure has also undone earlier statements, so the run cannot continue with this result.
            Ok(_) if !short.has_own_savepoint => Err(StatementError::Conflict),
            Err(error) if is_cancelled(&error) || !short.has_own_savepoint && !is_over(&error) => {
                if let StatementError::Failed { text, .. } = &mut timeout {
                    text.push_str(" (limits.sql_time)");
                }
                Err(timeout)
            }
            result => result,
        }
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

    /// The server's `RESET ALL` also removes the host's settings, so they are applied again.
    async fn reset_all(&mut self, lease: &Lease) -> Result<(), StatementError> {
        if !self.has_begun {
            return Ok(());
        }
        let entry = self.enter_role();
        self.deferred.extend(entry);
        self.deferred.extend([lease.reset_statements(), search_path::append("current_user", true)]);
        self.deferred.extend(self.idle_limit.clone());
        let commands = self.after_deferred(&format!("{DEFAULT_PLANNER}; {}", self.role.switch));
        lease.connection().batch(&commands).await.map_err(unavailable)
    }

    /// The commands that switch to the role if necessary, and create the handler's new savepoints.
    fn enter_role(&mut self) -> Vec<String> {
        let mut commands = Vec::new();
        if !std::mem::replace(&mut self.is_in_role, true) {
            if std::mem::replace(&mut self.has_begun, true) {
                commands.push(search_path::USE_HANDLERS.to_owned());
            }
            commands.extend(DEFAULT_PLANNER.split(';').map(str::to_owned));
            commands.push(self.role.switch.clone());
        }
        commands.extend(self.savepoints.establish().map(|operation| operation.to_string()));
        commands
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
        if !attempt.statement.finds_indirect_writes {
            return self.exchange_described(attempt, &signature).await;
        }
        // A failure must also release the locks from describing, which would later pass for a write.
        let release = self.deferred.pop();
        let result = self.exchange_described(attempt, &signature).await;
        self.deferred.extend(result.is_err().then(|| ROLL_BACK.to_owned()));
        self.deferred.extend(release);
        result
    }

    async fn exchange_described(
        &mut self,
        attempt: Attempt<'_>,
        signature: &Signature,
    ) -> Result<Rows, StatementError> {
        signature.check_parameters(&attempt.statement.parameters)?;
        let response = self.exchange(attempt, Some(signature)).await?;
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
        let types = signature.map_or(&[][..], |signature| &signature.parameters);
        let parameters = lease.time_zone().localize_parameters(&statement.parameters, types)?;
        let body = self
            .body(attempt, &parameters, &response.binary_columns)
            .map_err(unsendable)
            .map_err(StatementError::Refused)?;
        let mut pipeline = self.opening(lease).map_err(unsendable).map_err(StatementError::Aborted)?;
        if attempt.has_own_savepoint {
            pipeline.run(Stage::Opening, "SAVEPOINT run", &[]).map_err(unsendable).map_err(StatementError::Aborted)?;
        }
        pipeline.append(body);

        let mut has_role = false;
        self.own_timeouts.clear();
        let on_message = |stage, message| match (stage, message) {
            (Stage::Handler, message) => response.accept(message),
            (Stage::OwnTimeout(name), Message::DataRow(_)) => {
                self.own_timeouts.push(name);
                Ok(())
            }
            (Stage::WriteCheck, Message::DataRow(row)) => {
                let table = cells(&row)?.into_iter().flatten().map(|name| String::from_utf8_lossy(name).into_owned());
                response.rows.tables.written.extend(table);
                // Otherwise the table may be that of an earlier statement.
                response.rows.is_write |= statement.finds_indirect_writes;
                Ok(())
            }
            (Stage::Inspection, Message::DataRow(row)) => {
                has_role = cells(&row)?[..] == [Some(self.role.name.as_bytes())];
                Ok(())
            }
            _ => Ok(()),
        };
        let error = match pipeline.send(lease, statement.time, on_message).await? {
            Some((stage, error)) => Some(self.explain(attempt, stage, error)),
            None if has_role => None,
            None => Some(StatementError::Aborted("a handler's statement changed the database role".to_owned())),
        };
        let columns = signature.map_or(&[][..], |signature| &signature.columns);
        let error = match error {
            Some(error) if is_over(&error) => return Err(error),
            error => response.rejection.take().or(error),
        };
        let error = error.or_else(|| lease.time_zone().resolve_columns(&mut response.rows.rows, columns).err());
        if error.is_some() || response.is_mispredicted {
            let undo = match attempt.has_own_savepoint {
                true => ROLL_BACK.to_owned(),
                false => Operation::RollBackTo(self.savepoints.depth() - 1).to_string(),
            };
            lease.connection().batch(&undo).await.map_err(unavailable)?;
        }
        self.deferred.extend(attempt.has_own_savepoint.then(|| RELEASE.to_owned()));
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
            pipeline.prepare(INSPECT, "SELECT current_user")?;
            pipeline.prepare(FIND_WRITES, precautions::WRITTEN_TABLES)?;
            pipeline.prepare(LOCK_KEYS, precautions::LOCK_KEYS)?;
        }
        if !self.has_begun {
            pipeline.execute(Stage::Opening, EXTEND_PATH, &[], &[])?;
        }
        for command in self.enter_role() {
            pipeline.run(Stage::Opening, &command, &[])?;
        }
        Ok(pipeline)
    }

    /// The statements behind the savepoint.
    fn body<'a>(
        &self,
        attempt: Attempt<'a>,
        parameters: &[Value],
        binary_columns: &[bool],
    ) -> io::Result<Pipeline<Stage<'a>>> {
        let Attempt { statement, checked, precautions, time, lock_time, .. } = attempt;
        let mut pipeline = Pipeline::new();
        pipeline.run(Stage::Support, &format!("SET LOCAL lock_timeout = {lock_time}"), &[])?;
        let time_limit = format!("SET LOCAL statement_timeout = {time}");
        pipeline.run(Stage::Support, &time_limit, &[])?;
        for name in &checked.unknown_names {
            pipeline.run(Stage::NameCheck(name), system_names::REQUIRE_USER_NAME, &[Value::Text(name.clone())])?;
        }
        if checked.takes_advisory_locks {
            pipeline.run(Stage::Support, search_path::USE_STORES, &[])?;
            pipeline.run(Stage::Support, "RESET ROLE", &[])?;
            pipeline.run(Stage::Support, &self.role.reservation.sql, &self.role.reservation.parameters)?;
            pipeline.run(Stage::Support, &self.role.switch, &[])?;
            pipeline.run(Stage::Support, search_path::USE_HANDLERS, &[])?;
        }
        if !attempt.only_describes && !precautions.keys.is_empty() {
            pipeline.execute(Stage::Keys, LOCK_KEYS, &precautions.key_parameters(), &[])?;
        }
        for pass in precautions.passes.iter().filter(|_| !attempt.only_describes) {
            pipeline.describe(pass, declared_types(statement, checked))?;
            pipeline.execute(Stage::Pass, "", parameters, &[])?;
        }
        if is_read_only(statement) {
            // Unlike other settings, this one ends when the savepoint is released.
            pipeline.run(Stage::Support, "SET TRANSACTION READ ONLY", &[])?;
        }
        let timeouts = [LOCK_TIMEOUT, STATEMENT_TIMEOUT];
        for name in timeouts.into_iter().filter(|name| !attempt.is_hosts && self.changed_settings.contains(*name)) {
            pipeline.run(Stage::OwnTimeout(name), settings::APPLY_TIMEOUT, &[Value::Text(name.to_owned())])?;
        }
        // A statement that changes the setting must not save this value as its own.
        let sets_timeout = checked.settings.contains(STATEMENT_TIMEOUT);
        let timeout = split_timeout(statement).1.filter(|it| u128::from(it.get()) < time && !sets_timeout);
        if let Some(timeout) = timeout {
            let value = Value::Text(format!("{timeout}ms"));
            pipeline.run(Stage::OwnTimeout(STATEMENT_TIMEOUT), settings::SHORTEN_TIMEOUT, &[value])?;
        }
        let text = precautions.locking_text.as_deref().unwrap_or(&checked.text);
        pipeline.describe(text, declared_types(statement, checked))?;
        if attempt.only_describes {
            pipeline.run(Stage::Handler, "", &[])?;
        } else {
            pipeline.execute(Stage::Handler, "", parameters, binary_columns)?;
            if let Some(zone) = attempt.lease.time_zone().name().filter(|_| checked.settings.contains("timezone")) {
                pipeline.run(Stage::Support, time_zone::RESTORE_AFTER_RESET, &[Value::Text(zone.to_owned())])?;
            }
            for name in timeouts.into_iter().filter(|name| checked.settings.contains(*name)) {
                pipeline.run(Stage::Support, settings::SAVE_TIMEOUT, &[Value::Text(name.to_owned())])?;
            }
        }
        if self.changed_settings.contains(STATEMENT_TIMEOUT) || sets_timeout || timeout.is_some() {
            pipeline.run(Stage::Support, &time_limit, &[])?;
        }
        pipeline.execute(Stage::Inspection, INSPECT, &[], &[])?;
        if precautions.finds_writes && !attempt.only_describes {
            pipeline.execute(
                Stage::WriteCheck,
                FIND_WRITES,
                &[Value::Boolean(statement.finds_indirect_writes)],
                &[],
            )?;
        }
        Ok(pipeline)
    }

    fn explain(&self, attempt: Attempt<'_>, stage: Stage<'_>, mut error: ServerError) -> StatementError {
        if attempt.checked.takes_advisory_locks || matches!(stage, Stage::Pass) {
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
            Stage::Keys if error.has_state(&SqlState::QUERY_CANCELED) => StatementError::Conflict,
            Stage::Inspection | Stage::WriteCheck if !error.has_state(&SqlState::QUERY_CANCELED) => error.to_outage(),
            Stage::NameCheck(name) if error.has_state(&SqlState::DIVISION_BY_ZERO) => {
                StatementError::Refused(system_names::refusal(name))
            }
            _ if attempt.checked.takes_advisory_locks && error.message().contains(advisory_locks::REFUSAL) => {
                StatementError::Refused(advisory_locks::REFUSAL.to_owned())
            }
            // Code that was written for a real driver expects to catch this.
            _ if attempt.statement.mode.is_text() && error.is_nowait() => error.to_failure(),
            _ if self.own_timeouts.contains(&LOCK_TIMEOUT) && error.has_state(&SqlState::LOCK_NOT_AVAILABLE) => {
                error.to_failure()
            }
            _ => error.classify(),
        }
    }
}

fn is_cancelled(error: &StatementError) -> bool {
    matches!(error, StatementError::Failed { code, .. } if code == SqlState::QUERY_CANCELED.code())
}

/// Omits trailing zeros, with which the server would report surplus parameters as being of unknown type.
pub(super) fn declared_types(statement: &Statement, checked: &Checked<'_>) -> Vec<u32> {
    let mut types = match &statement.mode {
        Mode::Text { parameter_types } => parameter_types.clone(),
        Mode::Typed | Mode::Untyped | Mode::Settings => Vec::new(),
    };
    for index in &checked.text_parameters {
        types.resize(types.len().max(index + 1), 0);
        types[*index] = Type::TEXT.oid();
    }
    types.truncate(types.iter().rposition(|oid| *oid != 0).map_or(0, |last| last + 1));
    types
}

//! The `sql` import: statements of a run, in the transaction that its commit ends.
//!
//! Nothing is carried out here; what a statement may be is for the database that carries it out to say (P37).

mod columns;
mod draws;
mod drivers;

use std::sync::Arc;

use bytes::Bytes;
use sprag_core::{
    outcome::{clip, kind},
    sql::{Mode, Rows, Statement, StatementError, Value},
    sql_catalog::is_catalog_query,
    sql_savepoints::Command,
};

use crate::{
    bindings::sprag::handler::sql::{self, Host, Scalar, SqlError, TypedValue},
    config::size,
    ends::Stop,
    input::RunSql,
    refusals::Refusal,
    run_state::RunState,
    sql_address::SqlAddress,
};

/// Longest statement.
const MAX_STATEMENT: usize = 1 << 20;

/// The name in `ignore_refusals` of a statement that handlers or the embedded engine cannot run.
const STATEMENT_REFUSAL: &str = "sql-statement";
const TIMEOUT_CODES: [&str; 2] = ["57014", "SQLITE_INTERRUPT"];

/// The embedded store's name. A component can use it for any store of its endpoint, so it survives `sprag move`.
pub const EMBEDDED: &str = "embedded";

type Answer<T, E = SqlError> = wasmtime::Result<Result<T, E>>;

impl Host for RunState {
    async fn connect(&mut self, address: sql::Address, _is_only: bool) -> Answer<sql::Server> {
        let server = match self.describe_server().await? {
            Ok(server) => server,
            Err(error) => return Ok(Err(to_guest_error(error))),
        };
        Ok(self.check_sql_address(&address).map(|()| server).map_err(SqlError::Refused))
    }

    async fn query_driver(
        &mut self,
        statement: String,
        parameters: Vec<sql::DriverParameter>,
        in_transaction: bool,
    ) -> Answer<sql::TextRows, sql::TextError> {
        let result = self.execute_for_driver(statement, parameters, in_transaction).await?;
        Ok(result.map(to_text_rows).map_err(to_text_error))
    }

    async fn query_in_transaction(
        &mut self,
        statement: String,
        parameters: Vec<sql::DriverParameter>,
        kept: u32,
        depth: u32,
    ) -> Answer<sql::TextRows, sql::TextError> {
        match self.set_depth(kept, depth).await? {
            Ok(()) => self.query_driver(statement, parameters, depth > 0).await,
            Err(error) => Ok(Err(to_text_error(error))),
        }
    }

    async fn roll_back_to(&mut self, level: u32) -> Answer<(), sql::TextError> {
        Ok(self.roll_back_to_level(level).await?.map_err(to_text_error))
    }

    async fn query(&mut self, database: String, statement: String, parameters: Vec<sql::Value>) -> Answer<sql::Rows> {
        let parameters = parameters.into_iter().map(from_guest).collect();
        let result = self.execute_outside_levels(&database, statement, parameters, Mode::Untyped).await?;
        Ok(result.map_err(to_guest_error).map(|Rows { columns, rows, .. }| sql::Rows {
            columns,
            rows: rows.into_iter().map(|row| row.into_iter().map(to_guest).collect()).collect(),
        }))
    }

    async fn execute(&mut self, database: String, statement: String, parameters: Vec<sql::Value>) -> Answer<u64> {
        let parameters = parameters.into_iter().map(from_guest).collect();
        let result = self.execute_outside_levels(&database, statement, parameters, Mode::Untyped).await?;
        Ok(result.map_err(to_guest_error).map(|rows| rows.affected))
    }

    async fn query_typed(
        &mut self,
        database: String,
        statement: String,
        parameters: Vec<TypedValue>,
    ) -> Answer<sql::TypedRows> {
        let parameters = parameters.into_iter().map(from_typed).collect();
        let result = self.execute_outside_levels(&database, statement, parameters, Mode::Typed).await?;
        Ok(result.map_err(to_guest_error).map(|Rows { columns, rows, affected, .. }| {
            let rows = rows.into_iter().map(|row| row.into_iter().map(to_typed).collect()).collect();
            sql::TypedRows { columns, rows, affected }
        }))
    }

    async fn query_columns(
        &mut self,
        database: String,
        statement: String,
        parameters: Vec<TypedValue>,
    ) -> Answer<sql::TypedColumns> {
        let parameters = parameters.into_iter().map(from_typed).collect();
        let result = self.execute_outside_levels(&database, statement, parameters, Mode::Typed).await?;
        Ok(result.map_err(to_guest_error).map(|rows| columns::transpose(rows, to_typed)))
    }

    async fn query_text(
        &mut self,
        database: String,
        statement: String,
        parameters: Vec<sql::TextParameter>,
    ) -> Answer<sql::TextRows, sql::TextError> {
        let mode = Mode::Text { parameter_types: parameters.iter().map(|parameter| parameter.type_oid).collect() };
        let values = parameters.into_iter().map(|parameter| parameter.value.map_or(Value::Null, Value::Text)).collect();
        let result = self.execute_outside_levels(&database, statement, values, mode).await?;
        Ok(result.map(to_text_rows).map_err(to_text_error))
    }
}

impl RunState {
    /// The statement may create a savepoint, which the release of a driver's ended level would remove.
    async fn execute_outside_levels(
        &mut self,
        database: &str,
        text: String,
        parameters: Vec<Value>,
        mode: Mode,
    ) -> Answer<Rows, StatementError> {
        match self.set_depth(0, 0).await? {
            Ok(()) => self.carry_out(database, text, parameters, mode, false).await,
            Err(error) => Ok(Err(error)),
        }
    }

    async fn carry_out(
        &mut self,
        database: &str,
        text: String,
        parameters: Vec<Value>,
        mode: Mode,
        in_savepoint: bool,
    ) -> Answer<Rows, StatementError> {
        self.require_step("execute SQL")?;
        self.begin_external_call()?;
        let command = if parameters.is_empty() { Command::parse(&text) } else { None };
        let is_rollback = matches!(command, Some(Command::RollBackTo(_)));
        // The database may have undone the driver's earlier statements, so later ones must not commit without them.
        if self.faults.awaits_rollback && !is_rollback && mode != Mode::Settings {
            let text = "current transaction is aborted, commands ignored until end of transaction block";
            return Ok(Err(StatementError::failed("25P02", text)));
        }
        let sql = match self.granted_sql(database) {
            Ok(sql) => sql,
            Err(text) => {
                self.record_sql_refusal(kind::SQL_REFUSED, &format!("sql:{database}"), &text);
                return Ok(Err(StatementError::Refused(text)));
            }
        };
        if text.len() > MAX_STATEMENT {
            let text = format!("a statement has at most {}; pass its values as parameters", size(MAX_STATEMENT));
            self.record_sql_refusal(kind::SQL_REFUSED, STATEMENT_REFUSAL, &text);
            return Ok(Err(StatementError::Refused(text)));
        }
        // A driver's catalog query, which it can do without.
        let is_probe = mode.is_text() && is_catalog_query(&text);
        let limits = &self.shared.config.limits;
        self.clock.stopwatch.scope(sprag_clock::queued(self.input.state.wait_for_turn())).await;
        self.clock.stopwatch.scope(sprag_clock::queued(crate::waiting::enter_gate())).await;
        let is_text = mode.is_text();
        let statement = Statement {
            text,
            parameters,
            mode,
            max_rows: limits.sql_rows as usize,
            max_bytes: limits.sql_bytes,
            time: limits.sql_time.min(self.clock.remaining_work()),
            run_time: self.clock.remaining(),
            in_savepoint,
            finds_indirect_writes: self.shared.http.is_some()
                && !self.shared.config.allow_requests_after_writes
                && !self.input.is_query()
                && !self.work.sql.has_written,
        };
        let recorded = self.recorder.statement(&statement);
        // An earlier result must not hide that the transaction is over.
        let memo = self.memo().filter(|_| self.faults.transaction.is_none());
        let (time, execution) = (statement.time, draws::execute_once(&*sql, memo, statement));
        // The database ends a statement that takes longer than its time; what has not come a while after that is silence, and no slow statement.
        let (answer, is_late) = self.clock.call_store(time, execution).await;
        let answer = match answer {
            // A database that wakes up ends what had waited for it as if it had been slow.
            Err(error @ (StatementError::Failed { .. } | StatementError::Over(_))) if is_late => {
                Err(StatementError::Unavailable(format!("the database responded too late: {error}")))
            }
            // The fields can quote rows, so they are recorded only if the handler gets them.
            Err(StatementError::Failed { code, constraint, text, .. }) if !is_text => {
                Err(StatementError::Failed { code, constraint, text, fields: Vec::new() })
            }
            answer => answer,
        };
        self.recorder.sql(recorded, &answer);
        match &answer {
            Ok(rows) => {
                self.work.sql.has_written |= rows.is_write;
                if rows.is_write {
                    self.clock.memory.note_locks();
                }
                self.faults.awaits_rollback &= !is_rollback;
            }
            Err(error) => {
                self.faults.awaits_rollback |= in_savepoint;
                self.record_sql_error(error, is_probe);
            }
        }
        match answer {
            Ok(rows) => {
                let bytes = rows.rows.iter().flatten().map(Value::bytes).sum::<usize>();
                // The host holds a result until the guest has taken it.
                if bytes > self.shared.config.limits.memory {
                    let text = format!("a result of {} was read (limits.memory)", size(bytes));
                    self.limiter.denied = Some(text.clone());
                    return Err(wasmtime::Error::new(Stop::Memory(text)));
                }
                Ok(Ok(rows))
            }
            Err(error @ (StatementError::Refused(_) | StatementError::Failed { .. } | StatementError::TooMuch(_))) => {
                Ok(Err(error))
            }
            Err(error) => {
                self.faults.transaction.get_or_insert_with(|| error.clone());
                Ok(Err(error))
            }
        }
    }

    /// Refuses another database than the store, which would otherwise receive its statements.
    fn check_sql_address(&mut self, given: &sql::Address) -> Result<(), String> {
        let addresses = &self.shared.config.sql_addresses;
        let assumed = &mut self.work.sql.assumed_addresses;
        let store = self.input.sql.as_ref().and_then(|sql| addresses.stores.get(sql.database()));
        let is_known = store
            .into_iter()
            .flatten()
            .chain(&addresses.aliases)
            .chain(&*assumed)
            .any(|address| address.matches(given));
        let is_empty = given.host.is_none() && given.port.is_none() && given.database.is_none();
        if is_empty || is_known || addresses.is_stand_in(given) {
            return Ok(());
        }
        let address = SqlAddress::complete(given);
        if assumed.len() < addresses.unresolved.len() {
            assumed.push(address);
            return Ok(());
        }
        let address = clip(&address.to_string());
        let handler = &self.shared.name;
        let text = format!(
            "the database {address} is not the endpoint's store, and a handler can use no other. If that address means \
             the store, add it in sprag.toml: [handler.{handler}] sql_aliases = [{address:?}]"
        );
        self.record_sql_refusal(kind::SQL_REFUSED, &format!("sql:{address}"), &text);
        Err(text)
    }

    fn granted_sql(&self, database: &str) -> Result<Arc<dyn RunSql>, String> {
        let Some(sql) = self.input.sql.clone() else {
            return Err("the endpoint has no SQL: its inbox must have mode = \"transaction\"".to_owned());
        };
        if database != sql.database() && database != EMBEDDED {
            return Err(format!("the endpoint's store is {:?}, not {database:?}", sql.database()));
        }
        let grant = format!("sql:{}", sql.database());
        if !self.shared.config.grants(&grant) {
            return Err(format!("{grant:?} is not granted to this handler"));
        }
        Ok(sql)
    }

    /// Records the errors that come from the host and not from the handler's data, so that no wrapper hides them.
    fn record_sql_error(&mut self, error: &StatementError, is_probe: bool) {
        const TIME: &str = "limits.sql_time";
        match error {
            StatementError::Refused(text) if !is_probe => {
                self.record_sql_refusal(kind::SQL_REFUSED, STATEMENT_REFUSAL, text);
            }
            StatementError::TooMuch(text) => {
                let name = if text.contains("limits.sql_bytes") { "limits.sql_bytes" } else { "limits.sql_rows" };
                let text = format!("{text}; read the rows in pages, or raise the limit");
                self.record_sql_refusal(kind::SQL_TOO_MUCH, name, &text);
            }
            StatementError::Failed { code, text, .. } if TIMEOUT_CODES.contains(&&**code) && text.contains(TIME) => {
                let failed_before = self.refusals.fails_run();
                self.record_sql_refusal(kind::TIMEOUT, TIME, text);
                // Another try may be faster, so a step is retried as after any timeout.
                if !failed_before && self.refusals.fails_run() {
                    self.faults.transaction.get_or_insert_with(|| StatementError::Over(text.clone()));
                }
            }
            _ => {}
        }
    }

    fn record_sql_refusal(&self, kind: &'static str, name: &str, text: &str) {
        // Top-level code has no run to fail.
        if self.input.attempt > 0 {
            self.refusals.add(Refusal { kind, name: clip(name), text: clip(text) });
        }
    }
}

fn to_guest_error(error: StatementError) -> SqlError {
    match error {
        StatementError::Refused(text) => SqlError::Refused(text),
        StatementError::Failed { code, constraint, text, .. } => {
            SqlError::Failed(sql::Failure { code, constraint, text })
        }
        StatementError::TooMuch(text) => SqlError::TooMuch(text),
        error => SqlError::Over(error.to_string()),
    }
}

fn to_text_error(mut error: StatementError) -> sql::TextError {
    let StatementError::Failed { constraint, fields, .. } = &mut error else {
        return sql::TextError { error: to_guest_error(error), fields: Vec::new() };
    };
    let mut fields = std::mem::take(fields);
    for (name, value) in [("severity", Some("ERROR")), ("constraint", constraint.as_deref())] {
        if let Some(value) = value
            && fields.iter().all(|(present, _)| present != name)
        {
            fields.push((name.to_owned(), value.to_owned()));
        }
    }
    sql::TextError { error: to_guest_error(error), fields }
}

fn to_text_rows(Rows { columns, column_types, rows, affected, .. }: Rows) -> sql::TextRows {
    let columns = columns.into_iter().zip(column_types);
    let columns = columns.map(|(name, ty)| sql::Column { name, type_oid: ty.oid, type_modifier: ty.modifier });
    let cell = |value: Value| match value {
        Value::Text(text) => Some(text),
        // Null, or bytes from a recording.
        other => other.to_literal().map(std::borrow::Cow::into_owned),
    };
    let rows = rows.into_iter().map(|row| row.into_iter().map(cell).collect()).collect();
    sql::TextRows { columns: columns.collect(), rows, affected }
}

fn from_guest(value: sql::Value) -> Value {
    match value {
        sql::Value::Null => Value::Null,
        sql::Value::Boolean(it) => Value::Boolean(it),
        sql::Value::Integer(it) => Value::Integer(it),
        sql::Value::Float(it) => Value::Float(it),
        sql::Value::Text(it) => Value::Text(it),
        sql::Value::Bytes(it) => Value::Bytes(Bytes::from(it)),
        sql::Value::Decimal(it) => Value::Decimal(it),
        sql::Value::Timestamp(it) => Value::Timestamp(it),
        sql::Value::Uuid(it) => Value::Uuid(it),
        sql::Value::Json(it) => Value::Json(it),
    }
}

fn to_guest(value: Value) -> sql::Value {
    match value {
        Value::Null => sql::Value::Null,
        Value::Boolean(it) => sql::Value::Boolean(it),
        Value::Integer(it) => sql::Value::Integer(it),
        Value::Float(it) => sql::Value::Float(it),
        Value::Text(it) => sql::Value::Text(it),
        Value::Bytes(it) => sql::Value::Bytes(it.to_vec()),
        Value::Decimal(it) => sql::Value::Decimal(it),
        Value::Timestamp(it) => sql::Value::Timestamp(it),
        Value::Uuid(it) => sql::Value::Uuid(it),
        Value::Json(it) => sql::Value::Json(it),
        // Stores return these only for typed statements.
        Value::Date(_) | Value::Array(_) => sql::Value::Text(value.to_literal().unwrap_or_default().into_owned()),
    }
}

fn from_typed(value: TypedValue) -> Value {
    let convert = |scalar| match scalar {
        Scalar::Null => Value::Null,
        Scalar::Bytes(it) => Value::Bytes(Bytes::from(it)),
        Scalar::Boolean(it) => Value::Boolean(it),
        Scalar::Integer(it) => Value::Integer(it),
        Scalar::Float(it) => Value::Float(it),
        Scalar::Text(it) => Value::Text(it),
        Scalar::Decimal(it) => Value::Decimal(it),
        Scalar::Timestamp(it) => Value::Timestamp(it),
        Scalar::Uuid(it) => Value::Uuid(it),
        Scalar::Json(it) => Value::Json(it),
        Scalar::Date(it) => Value::Date(it),
    };
    match value {
        TypedValue::Scalar(scalar) => convert(scalar),
        TypedValue::Array(elements) => Value::Array(elements.into_iter().map(convert).collect()),
    }
}

fn to_typed(value: Value) -> TypedValue {
    let convert = |value| match value {
        Value::Null => Scalar::Null,
        Value::Bytes(it) => Scalar::Bytes(it.to_vec()),
        Value::Boolean(it) => Scalar::Boolean(it),
        Value::Integer(it) => Scalar::Integer(it),
        Value::Float(it) => Scalar::Float(it),
        Value::Text(it) => Scalar::Text(it),
        Value::Decimal(it) => Scalar::Decimal(it),
        Value::Timestamp(it) => Scalar::Timestamp(it),
        Value::Uuid(it) => Scalar::Uuid(it),
        Value::Json(it) => Scalar::Json(it),
        Value::Date(it) => Scalar::Date(it),
        // Stores refuse arrays with more than one dimension.
        Value::Array(_) => Scalar::Text(value.to_literal().unwrap_or_default().into_owned()),
    };
    match value {
        Value::Array(elements) => TypedValue::Array(elements.into_iter().map(convert).collect()),
        value => TypedValue::Scalar(convert(value)),
    }
}

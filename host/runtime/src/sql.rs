//! The `sql` import: statements of a run, in the transaction that its commit ends.
//!
//! Nothing is carried out here; what a statement may be is for the database that carries it out to say (P37).

use bytes::Bytes;
use sprag_core::sql::{Mode, Rows, Statement, StatementError, Value};

use crate::{
    bindings::sprag::handler::sql::{self, Host, Scalar, SqlError, TypedValue},
    config::size,
    ends::Stop,
    run_state::RunState,
};

/// Longest statement.
const MAX_STATEMENT: usize = 1 << 20;

/// The embedded store's name. A component can use it for any store of its endpoint, so it survives `sprag move`.
pub const EMBEDDED: &str = "embedded";

type Answer<T, E = SqlError> = wasmtime::Result<Result<T, E>>;

impl Host for RunState {
    async fn connect(&mut self, _: sql::Address, _: bool) -> Answer<Vec<(String, String)>> {
        Ok(Ok(Vec::new()))
    }

    async fn query_driver(
        &mut self,
        statement: String,
        parameters: Vec<sql::DriverParameter>,
        _: bool,
    ) -> Answer<sql::TextRows, sql::TextError> {
        let mode = Mode::Text { parameter_types: parameters.iter().map(|parameter| parameter.type_oid).collect() };
        let value = |parameter: sql::DriverParameter| match parameter.value {
            sql::DriverValue::Null => Value::Null,
            sql::DriverValue::Text(text) => Value::Text(text),
            sql::DriverValue::Binary(bytes) => Value::Bytes(bytes.into()),
        };
        let values = parameters.into_iter().map(value).collect();
        let result = self.carry_out(EMBEDDED.to_owned(), statement, values, mode).await?;
        Ok(result.map(to_text_rows).map_err(to_text_error))
    }

    async fn query(&mut self, database: String, statement: String, parameters: Vec<sql::Value>) -> Answer<sql::Rows> {
        let parameters = parameters.into_iter().map(from_guest).collect();
        let result = self.carry_out(database, statement, parameters, Mode::Untyped).await?;
        Ok(result.map_err(to_guest_error).map(|Rows { columns, rows, .. }| sql::Rows {
            columns,
            rows: rows.into_iter().map(|row| row.into_iter().map(to_guest).collect()).collect(),
        }))
    }

    async fn execute(&mut self, database: String, statement: String, parameters: Vec<sql::Value>) -> Answer<u64> {
        let parameters = parameters.into_iter().map(from_guest).collect();
        let result = self.carry_out(database, statement, parameters, Mode::Untyped).await?;
        Ok(result.map_err(to_guest_error).map(|rows| rows.affected))
    }

    async fn query_typed(
        &mut self,
        database: String,
        statement: String,
        parameters: Vec<TypedValue>,
    ) -> Answer<sql::TypedRows> {
        let parameters = parameters.into_iter().map(from_typed).collect();
        let result = self.carry_out(database, statement, parameters, Mode::Typed).await?;
        Ok(result.map_err(to_guest_error).map(|Rows { columns, rows, affected, .. }| {
            let rows = rows.into_iter().map(|row| row.into_iter().map(to_typed).collect()).collect();
            sql::TypedRows { columns, rows, affected }
        }))
    }

    async fn query_text(
        &mut self,
        database: String,
        statement: String,
        parameters: Vec<sql::TextParameter>,
    ) -> Answer<sql::TextRows, sql::TextError> {
        let mode = Mode::Text { parameter_types: parameters.iter().map(|parameter| parameter.type_oid).collect() };
        let values = parameters.into_iter().map(|parameter| parameter.value.map_or(Value::Null, Value::Text)).collect();
        let result = self.carry_out(database, statement, values, mode).await?;
        Ok(result.map(to_text_rows).map_err(to_text_error))
    }
}

impl RunState {
    async fn carry_out(
        &mut self,
        database: String,
        text: String,
        parameters: Vec<Value>,
        mode: Mode,
    ) -> Answer<Rows, StatementError> {
        self.require_step("execute SQL")?;
        self.begin_external_call()?;
        let refuse = |text: String| Ok(Err(StatementError::Refused(text)));
        let Some(sql) = self.input.sql.clone().filter(|sql| sql.database() == database || database == EMBEDDED) else {
            return refuse(match &self.input.sql {
                Some(sql) => format!("the endpoint's store is {:?}, not {database:?}", sql.database()),
                None => "the endpoint has no SQL: its inbox must have mode = \"transaction\"".to_owned(),
            });
        };
        let grant = format!("sql:{}", sql.database());
        if !self.shared.config.grants(&grant) {
            return refuse(format!("{grant:?} is not granted to this handler"));
        }
        if text.len() > MAX_STATEMENT {
            return refuse(format!("a statement has at most {}", size(MAX_STATEMENT)));
        }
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
        };
        let recorded = self.recorder.statement(&statement);
        // The database ends a statement that takes longer than its time; what has not come a while after that is silence, and no slow statement.
        let (answer, is_late) = self.clock.call_store(statement.time, sql.statement(statement)).await;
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

fn to_text_rows(Rows { columns, column_types, rows, affected }: Rows) -> sql::TextRows {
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

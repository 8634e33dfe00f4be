//! The fake of the `sql` interface. It calls the test's stub.

use std::{cell::RefCell, rc::Rc};

use super::{TestHost, run::Run};
use crate::{
    sql::{Rows, SqlError, StatementFailure, Value},
    typed_sql::{self, Scalar},
};

pub(super) type Stub = Rc<RefCell<dyn FnMut(&Statement) -> SqlResult>>;

/// A SQL statement that the handler ran.
#[derive(Debug, Clone)]
pub struct Statement {
    pub database: String,
    pub text: String,
    /// Dates and arrays appear as text here.
    pub parameters: Vec<Value>,
    pub typed_parameters: Vec<typed_sql::Value>,
}

/// The result that a SQL stub returns.
#[derive(Debug, Clone)]
pub enum SqlResult {
    Rows(Rows),
    /// Rows that can hold dates and arrays.
    TypedRows(typed_sql::Rows),
    /// The number of changed rows.
    Changed(u64),
    Failed(StatementFailure),
}

impl TestHost {
    /// Sets the stub for SQL statements. Without one, they are refused.
    pub fn sql(&mut self, stub: impl FnMut(&Statement) -> SqlResult + 'static) {
        self.sql = Some(Rc::new(RefCell::new(stub)));
    }
}

fn call_stub(statement: Statement) -> Result<typed_sql::Rows, SqlError> {
    Run::with(|run| run.require_step("SQL")).map_err(SqlError::Refused)?;
    let stub = Run::with(|run| run.host.sql.clone());
    let stub = stub.ok_or_else(|| SqlError::Refused("the test host has no sql stub".to_owned()))?;
    let result = match Run::call_stub(|| stub.borrow_mut()(&statement)) {
        SqlResult::Rows(Rows { columns, rows }) => {
            let rows: Vec<_> = rows.iter().map(|row| row.iter().map(to_typed).collect()).collect();
            typed_sql::Rows { columns, affected: rows.len() as u64, rows }
        }
        SqlResult::TypedRows(rows) => rows,
        SqlResult::Changed(affected) => typed_sql::Rows { columns: Vec::new(), rows: Vec::new(), affected },
        SqlResult::Failed(failure) => return Err(SqlError::Failed(failure)),
    };
    Run::with(|run| run.output.statements.push(statement));
    Ok(result)
}

pub fn query_typed(database: &str, text: &str, parameters: &[typed_sql::Value]) -> Result<typed_sql::Rows, SqlError> {
    call_stub(Statement {
        database: database.to_owned(),
        text: text.to_owned(),
        parameters: parameters.iter().map(to_untyped).collect(),
        typed_parameters: parameters.to_vec(),
    })
}

pub fn query(database: &str, text: &str, parameters: &[Value]) -> Result<Rows, SqlError> {
    let result = query_typed(database, text, &parameters.iter().map(to_typed).collect::<Vec<_>>())?;
    let rows = result.rows.iter().map(|row| row.iter().map(to_untyped).collect()).collect();
    Ok(Rows { columns: result.columns, rows })
}

pub fn execute(database: &str, text: &str, parameters: &[Value]) -> Result<u64, SqlError> {
    Ok(query_typed(database, text, &parameters.iter().map(to_typed).collect::<Vec<_>>())?.affected)
}

fn to_typed(value: &Value) -> typed_sql::Value {
    typed_sql::Value::Scalar(match value.clone() {
        Value::Null => Scalar::Null,
        Value::Boolean(it) => Scalar::Boolean(it),
        Value::Integer(it) => Scalar::Integer(it),
        Value::Float(it) => Scalar::Float(it),
        Value::Text(it) => Scalar::Text(it),
        Value::Bytes(it) => Scalar::Bytes(it),
        Value::Decimal(it) => Scalar::Decimal(it),
        Value::Timestamp(it) => Scalar::Timestamp(it),
        Value::Uuid(it) => Scalar::Uuid(it),
        Value::Json(it) => Scalar::Json(it),
    })
}

fn to_untyped(value: &typed_sql::Value) -> Value {
    let typed_sql::Value::Scalar(scalar) = value else { return Value::Text(format!("{value:?}")) };
    match scalar.clone() {
        Scalar::Null => Value::Null,
        Scalar::Boolean(it) => Value::Boolean(it),
        Scalar::Integer(it) => Value::Integer(it),
        Scalar::Float(it) => Value::Float(it),
        Scalar::Text(it) => Value::Text(it),
        Scalar::Bytes(it) => Value::Bytes(it),
        Scalar::Decimal(it) => Value::Decimal(it),
        Scalar::Timestamp(it) => Value::Timestamp(it),
        Scalar::Uuid(it) => Value::Uuid(it),
        Scalar::Json(it) => Value::Json(it),
        Scalar::Date(it) => Value::Text(it),
    }
}

//! The fake of the `sql` interface. It calls the test's stub.

use std::{cell::RefCell, rc::Rc};

use super::{TestHost, run::Run};
use crate::sql::{Rows, SqlError, StatementFailure, Value};

pub(super) type Stub = Rc<RefCell<dyn FnMut(&Statement) -> SqlResult>>;

#[derive(Debug, Clone)]
pub struct Statement {
    pub database: String,
    pub text: String,
    pub parameters: Vec<Value>,
}

#[derive(Debug, Clone)]
pub enum SqlResult {
    Rows(Rows),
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

fn call_stub(database: &str, text: &str, parameters: &[Value]) -> Result<(u64, Rows), SqlError> {
    let stub = Run::with(|run| run.host.sql.clone());
    let stub = stub.ok_or_else(|| SqlError::Refused("the test host has no sql stub".to_owned()))?;
    let statement = Statement { database: database.to_owned(), text: text.to_owned(), parameters: parameters.to_vec() };
    let result = match Run::call_stub(|| stub.borrow_mut()(&statement)) {
        SqlResult::Rows(rows) => (rows.rows.len() as u64, rows),
        SqlResult::Changed(count) => (count, Rows { columns: Vec::new(), rows: Vec::new() }),
        SqlResult::Failed(failure) => return Err(SqlError::Failed(failure)),
    };
    Run::with(|run| run.output.statements.push(statement));
    Ok(result)
}

pub fn query(database: &str, text: &str, parameters: &[Value]) -> Result<Rows, SqlError> {
    call_stub(database, text, parameters).map(|(_, rows)| rows)
}

pub fn execute(database: &str, text: &str, parameters: &[Value]) -> Result<u64, SqlError> {
    call_stub(database, text, parameters).map(|(count, _)| count)
}

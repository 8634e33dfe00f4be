//! Asks the server about a handler's statement without executing it. Nothing of an inquiry stays in the transaction.

use serde::de::DeserializeOwned;
use sprag_core::sql::{Mode, Rows, Statement, StatementError, Value};
use sprag_sql::sql_store::transactions::is_over;
use tokio_postgres::error::SqlState;

use super::{
    executor::{Executor, Question, declared_types},
    guard::Checked,
    plan::{EXPLAIN, Plan},
    response::Origin,
};
use crate::pool::Lease;

pub(super) struct Inquiry<'a> {
    pub(super) executor: &'a mut Executor,
    pub(super) lease: &'a Lease,
    pub(super) statement: &'a Statement,
    pub(super) checked: &'a Checked<'a>,
}

impl Inquiry<'_> {
    /// The statement without the semicolons and comments around it. Its tokens keep their positions.
    pub(super) fn body(&self) -> String {
        let (start, end) = (self.checked.start(), self.checked.end());
        " ".repeat(start) + &self.statement.text[start..end]
    }

    /// `text` contains the statement, and gets its parameters. `None` if the server rejects it.
    pub(super) async fn explain(&mut self, text: &str) -> Result<Option<Plan>, StatementError> {
        match self.ask_with_parameters(format!("{EXPLAIN}{text}"), Question::Plan).await {
            Ok((rows, _)) => read_json(&rows, Plan::parse).map(Some),
            Err(error) if is_over(&error) || is_timeout(&error) => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Where each column of the statement's result comes from.
    pub(super) async fn origins(&mut self) -> Result<Vec<Origin>, StatementError> {
        Ok(self.ask_with_parameters(self.body(), Question::Description).await?.1)
    }

    /// Executes a query of the host's own, whose only value is JSON.
    pub(super) async fn catalog<T: DeserializeOwned>(
        &mut self,
        text: &str,
        parameters: Vec<Value>,
    ) -> Result<T, StatementError> {
        let statement = own_statement(self.statement, parameters, Vec::new());
        let checked = Checked { text: text.into(), ..Checked::default() };
        let (rows, _) = self.executor.inquire(self.lease, &statement, &checked, Question::Catalog).await?;
        read_json(&rows, |json| serde_json::from_str(json))
    }

    async fn ask_with_parameters(
        &mut self,
        text: String,
        question: Question,
    ) -> Result<(Rows, Vec<Origin>), StatementError> {
        let types = declared_types(self.statement, self.checked);
        let mut statement = own_statement(self.statement, self.statement.parameters.clone(), types);
        if self.statement.mode.is_text() {
            // For a driver's directives.
            statement.text.clone_from(&self.statement.text);
        }
        // The planner can call functions, so the names are checked first.
        let checked =
            Checked { text: text.into(), unknown_names: self.checked.unknown_names.clone(), ..Checked::default() };
        self.executor.inquire(self.lease, &statement, &checked, question).await
    }
}

/// A statement with the time limits of `handlers`, and a result as text. Its own text is in its [`Checked`].
pub(super) fn own_statement(handlers: &Statement, parameters: Vec<Value>, parameter_types: Vec<u32>) -> Statement {
    Statement {
        text: String::new(),
        parameters,
        mode: Mode::Text { parameter_types },
        max_rows: 1,
        max_bytes: usize::MAX,
        time: handlers.time,
        run_time: handlers.run_time,
        in_savepoint: false,
        finds_indirect_writes: false,
    }
}

fn is_timeout(error: &StatementError) -> bool {
    let timeouts = [SqlState::QUERY_CANCELED, SqlState::LOCK_NOT_AVAILABLE];
    matches!(error, StatementError::Failed { code, .. } if timeouts.iter().any(|state| state.code() == code))
}

fn read_json<T>(rows: &Rows, parse: fn(&str) -> serde_json::Result<T>) -> Result<T, StatementError> {
    let json = rows.rows.iter().flatten().next().and_then(Value::to_literal).unwrap_or_default();
    parse(&json).map_err(|error| StatementError::Aborted(format!("cannot read the statement's plan: {error}")))
}

//! Reads, writes and requests in any order, for the tests of runs that share data.

use serde::Deserialize;
use sprag_handler::sql::{self, SqlError};
use sprag_handler::{Failure, context, http, state, typed_sql};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Reads the number under a state key.
    Get(String),
    /// Writes the last number plus one.
    Set(String),
    /// Reads a number with a statement.
    Query(String),
    /// Executes a statement, with the last number in place of `LAST`.
    Execute(String),
    /// Posts to a URL, with the last number as its key. The body has the time and a random number.
    Post(String),
    /// Reads a number with a typed statement: the first value of its first row, or 0.
    Select(String, Vec<Parameter>),
    /// Executes a typed statement.
    Write(String, Vec<Parameter>),
    /// Reads the delivery count, or in a step the number of the try.
    Deliveries,
    /// Fails unless the last number is this one.
    Expect(i64),
    /// Performs the actions if the last number is below this one.
    IfBelow(i64, Vec<Action>),
    /// Executes a typed statement, and performs the actions if it violates a unique index.
    OnDuplicate(String, Vec<Parameter>, Vec<Action>),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Parameter {
    /// The last number plus one.
    Next,
    #[serde(untagged)]
    Number(i64),
}

const UNIQUE_VIOLATION: &str = "23505";

pub fn perform(actions: &[Action]) -> Result<(), Failure> {
    perform_from(0, actions).map(drop)
}

/// Takes and returns the last number.
fn perform_from(mut last: i64, actions: &[Action]) -> Result<i64, Failure> {
    let database = sql::Database::new("embedded");
    let typed = sql::database("embedded");
    for action in actions {
        match action {
            Action::Get(key) => last = state::get_json(key)?.unwrap_or(0),
            Action::Set(key) => state::set_json(key, &(last + 1))?,
            Action::Query(text) => last = database.value(text, &[])?.and_then(|value| value.as_i64()).unwrap_or(0),
            Action::Execute(text) => _ = database.execute(&text.replace("LAST", &last.to_string()), &[])?,
            Action::Post(url) => {
                let body = format!("{:?} {}", context::now(), rand::random::<u64>());
                let key = last.to_string();
                http::post(url).header("Idempotency-Key", key.as_str()).body(body.into_bytes()).send()?.success()?;
            }
            Action::Select(text, parameters) => {
                let row = typed.one(text, &bind(parameters, last))?;
                last = row.map(|row| row.get_at::<Option<i64>>(0)).transpose()?.flatten().unwrap_or(0);
            }
            Action::Write(text, parameters) => _ = typed.execute(text, &bind(parameters, last))?,
            Action::Deliveries => last = context::delivery_count().into(),
            Action::Expect(number) if last == *number => {}
            Action::Expect(number) => return Err(Failure::failed("unexpected", format!("read {last}, not {number}"))),
            Action::IfBelow(limit, actions) if last < *limit => last = perform_from(last, actions)?,
            Action::IfBelow(..) => {}
            Action::OnDuplicate(text, parameters, actions) => match typed.execute(text, &bind(parameters, last)) {
                Err(SqlError::Failed(error)) if error.code == UNIQUE_VIOLATION => last = perform_from(last, actions)?,
                result => _ = result?,
            },
        }
    }
    Ok(last)
}

fn bind(parameters: &[Parameter], last: i64) -> Vec<typed_sql::Value> {
    let value = |parameter: &Parameter| match parameter {
        Parameter::Next => (last + 1).into(),
        Parameter::Number(number) => (*number).into(),
    };
    parameters.iter().map(value).collect()
}

//! Reads, writes and requests in any order, for the tests of runs that share data.

use serde::Deserialize;
use sprag_handler::{Failure, context, http, sql, state};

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
}

pub fn perform(actions: &[Action]) -> Result<(), Failure> {
    let database = sql::Database::new("embedded");
    let mut last: i64 = 0;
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
        }
    }
    Ok(())
}

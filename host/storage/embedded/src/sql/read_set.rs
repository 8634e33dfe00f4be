//! The queries of a transaction that has not written. After a suspension, they are executed again and compared.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use sprag_core::sql::{Mode, Rows, Statement, StatementError, Value};

/// A transaction whose statements and parameters are larger is not suspended.
const MAX_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct ReadSet {
    reads: Vec<Read>,
    bytes: usize,
}

struct Read {
    statement: Statement,
    /// The value of `now()`, since 1970.
    now: Duration,
    result_hash: u64,
}

impl ReadSet {
    pub(super) fn add(&mut self, statement: Statement, now: Duration, result: &Result<Rows, StatementError>) {
        let parameters: usize = statement.parameters.iter().map(Value::bytes).sum();
        self.bytes += size_of::<Read>() + statement.text.len() + parameters;
        if self.bytes <= MAX_BYTES {
            self.reads.push(Read { statement, now, result_hash: hash_result(result) });
        }
    }

    pub(super) fn allows_suspension(&self) -> bool {
        self.bytes <= MAX_BYTES && !self.reads.iter().any(|read| locks_rows_or_is_volatile(&read.statement))
    }

    /// Fails as a conflict unless `execute` gives the same results.
    pub(super) fn validate(
        &self,
        execute: impl Fn(&Statement, Duration) -> Option<Result<Rows, StatementError>>,
    ) -> Result<(), StatementError> {
        for read in &self.reads {
            match execute(&read.statement, read.now) {
                Some(Err(error @ StatementError::Unavailable(_))) => return Err(error),
                Some(result) if hash_result(&result) == read.result_hash => {}
                _ => return Err(StatementError::Conflict),
            }
        }
        Ok(())
    }
}

/// Words in strings count too: SQLite reads the time as `'now'`, and a false match only prevents a suspension.
fn locks_rows_or_is_volatile(statement: &Statement) -> bool {
    let text = statement.text.to_ascii_lowercase();
    let mut previous = "";
    text.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty()).any(|word| {
        let follows_for = std::mem::replace(&mut previous, word) == "for";
        match word {
            "update" | "share" | "no" | "key" => follows_for,
            "random" | "randomblob" | "gen_random_uuid" => true,
            "now" | "current_timestamp" | "current_time" | "unixepoch" => statement.mode == Mode::Untyped,
            _ => word.contains("advisory_xact_lock"),
        }
    })
}

fn hash_result(result: &Result<Rows, StatementError>) -> u64 {
    let mut hasher = DefaultHasher::new();
    match result {
        Ok(rows) => rows.rows.iter().flatten().for_each(|value| hash_value(value, &mut hasher)),
        Err(error) => error.to_string().hash(&mut hasher),
    }
    hasher.finish()
}

fn hash_value(value: &Value, hasher: &mut DefaultHasher) {
    std::mem::discriminant(value).hash(hasher);
    match value {
        Value::Integer(number) | Value::Timestamp(number) => number.hash(hasher),
        Value::Float(number) => number.to_bits().hash(hasher),
        Value::Bytes(bytes) => bytes.hash(hasher),
        other => other.to_literal().hash(hasher),
    }
}

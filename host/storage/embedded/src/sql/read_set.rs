//! The queries of a transaction that has not written. After a suspension, they are executed again and compared.

use sprag_core::sql::{Mode, Rows, Statement, StatementError};

use crate::sql_clock::Times;

pub(super) type ReadSet = sprag_store::read_set::ReadSet<Times>;

pub(super) fn allows_suspension(reads: &ReadSet) -> bool {
    reads.iter().all(|read| read.statement().is_some_and(|statement| !locks_rows_or_is_volatile(statement)))
}

/// Fails as a conflict unless `execute` gives the same results.
pub(super) fn validate(
    reads: &ReadSet,
    execute: impl Fn(&Statement, &Times) -> Option<Result<Rows, StatementError>>,
) -> Result<(), StatementError> {
    reads.iter().try_for_each(|read| {
        let result = read.statement().and_then(|statement| execute(statement, &read.context));
        read.confirm(&result.ok_or(StatementError::Conflict)?)
    })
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
            "now" | "unixepoch" => statement.mode == Mode::Untyped,
            _ => word.contains("advisory_xact_lock"),
        }
    })
}

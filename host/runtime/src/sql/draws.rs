//! Gives a repeated run the earlier results of its [drawn](Rows::is_drawn) queries, so that its requests stay the same.

use sprag_core::sql::{FORGET_SEQUENCES, Mode, Rows, Statement, StatementError};

use crate::{
    input::RunSql,
    memo::{Memo, QueryKey},
};

/// PostgreSQL's error if `currval` or `lastval` has no value, and the routines that tell it from others with that code.
const NO_CURRENT_VALUE: &str = "55000";
const CURRENT_VALUE_ROUTINES: [&str; 2] = ["currval_oid", "lastval"];

/// Executes the statement, unless `memo` has its result.
pub(super) async fn execute_once(
    sql: &dyn RunSql,
    memo: Option<&Memo>,
    statement: Statement,
) -> Result<Rows, StatementError> {
    let Some(memo) = memo else { return sql.statement(statement).await };
    let key = QueryKey::of(&statement);
    if let Some(rows) = memo.repeat_draw(key) {
        // The connection has not drawn this number, so `currval` would return another one, also in a trigger.
        if rows.uses_sequence {
            let (text, parameters, mode) = (FORGET_SEQUENCES.to_owned(), Vec::new(), Mode::Untyped);
            sql.statement(Statement { text, parameters, mode, finds_indirect_writes: false, ..statement }).await?;
        }
        return Ok(rows);
    }
    match sql.statement(statement).await {
        Ok(rows) if rows.is_drawn => {
            memo.keep_draw(key, &rows);
            Ok(rows)
        }
        Err(error) if lacks_current_value(&error) && memo.restart_with_sequences() => Err(StatementError::Conflict),
        result => result,
    }
}

fn lacks_current_value(error: &StatementError) -> bool {
    let StatementError::Failed { code, fields, .. } = error else { return false };
    code == NO_CURRENT_VALUE
        && fields.iter().any(|(name, value)| name == "routine" && CURRENT_VALUE_ROUTINES.contains(&value.as_str()))
}

//! Fencing tokens. A new row starts at the clock's microseconds, above every token of a row that was purged.
//!
//! Tokens are selected after the update. Babelfish computes `OUTPUT` before it locks the row, so an update that had to
//! wait would return a stale token.

use sprag_sql::common::{
    fault::Fault,
    fence::{CLAIM, FULL},
    row::Row,
    write::Key,
};

use super::{
    connections::Connection,
    script::{Script, Value, now},
};

/// Holds the tokens until the write commits, so that a successor's [`take`] waits for it.
pub(super) const HOLD: &str = concat!(
    "UPDATE #fence SET held_at = ",
    now!(),
    " WHERE hash IN (...); SELECT hash, token FROM #fence WHERE hash IN (...);"
);

/// Returns key and token. `keys` are sorted and distinct, and at most 512.
pub(crate) async fn take(connection: &mut Connection, keys: &[&Key]) -> Result<Vec<Row>, Fault> {
    let now = now!();
    let mut script = Script::default();
    let table = script.table("(CAST(? AS binary(32)), ?)", keys.iter().map(|key| vec![Value::from(*key), 1.into()]));
    let list = script.hashes(keys.iter().map(|key| Value::from(*key)));
    let [claim, full] = [CLAIM, FULL].map(|number| script.place(number.into()));
    let sql = format!(
        "INSERT INTO #fence (hash, token, noted_at) SELECT v.hash, {now} * 1000, {now} FROM {table} AS v(hash, used) \
         WHERE v.used IS NOT NULL AND NOT EXISTS (SELECT 1 FROM #fence AS t WHERE t.hash = v.hash); \
         UPDATE #fence SET token = token + 1 + CASE WHEN token < {full} THEN {claim} ELSE 0 END, noted_at = {now} \
         WHERE hash IN {list}; SELECT hash, token FROM #fence WHERE hash IN {list};"
    );
    script.add(&sql, vec![]);
    connection.rows(script.in_one_transaction()).await
}

/// Closes one claim per key. `keys` are sorted and distinct, and at most 512.
pub(crate) async fn close(connection: &mut Connection, keys: &[&Key]) -> Result<(), Fault> {
    let mut script = Script::default();
    let list = script.hashes(keys.iter().map(|key| Value::from(*key)));
    let claim = script.place(CLAIM.into());
    script
        .add(&format!("UPDATE #fence SET token = token - {claim} WHERE hash IN {list} AND token >= {claim};"), vec![]);
    connection.execute(script).await.map(drop)
}

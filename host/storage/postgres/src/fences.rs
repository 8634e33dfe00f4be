//! Fencing tokens. A new row starts at the clock's microseconds, above every token of a row that was purged or lost.

use sprag_sql::common::{
    fault::Fault,
    fence::{CLAIM, FULL},
    row::Row,
    write::Key,
};

use super::{
    connections::Connection,
    driver::{convert, now},
};

/// `at` is rounded up to a minute, so that most updates need not touch an index.
const TAKE: &str = concat!(
    "INSERT INTO sprag_fence AS f (hash, token, at) SELECT hash, ",
    now!(once),
    " * 1000 + $2::bigint, (",
    now!(once),
    " / 60000 + 1) * 60000 FROM unnest($1::bytea[]) AS hash \
     ON CONFLICT (hash) DO UPDATE SET token = f.token + 1 + CASE WHEN f.token < $3::bigint THEN $2::bigint ELSE 0 END, \
     at = EXCLUDED.at RETURNING hash, token"
);

/// Locks the rows in the order of their keys, as [`take`] and writes do.
const CLOSE: &str = "UPDATE sprag_fence f SET token = f.token - $2::bigint \
     FROM unnest((SELECT $1::bytea[])) AS q(hash), \
     LATERAL (SELECT hash FROM sprag_fence WHERE hash = q.hash LIMIT 1 FOR NO KEY UPDATE) locked \
     WHERE f.hash = locked.hash AND f.hash = ANY ((SELECT $1::bytea[])::bytea[]) AND f.token >= $2::bigint";

/// Holds the tokens until the write commits, so that a successor's [`take`] waits for it. The subquery around the
/// array lets the server reuse one plan for all lengths.
pub(super) const HOLD: &str = "SELECT q.hash, f.token FROM unnest((SELECT $1::bytea[])) AS q(hash), \
     LATERAL (SELECT token FROM sprag_fence WHERE hash = q.hash LIMIT 1 FOR SHARE) f";

/// Returns key and token. `keys` are sorted and distinct.
pub(crate) async fn take(connection: Connection<'_>, keys: &[&Key]) -> Result<Vec<Row>, Fault> {
    convert(connection.rows(TAKE, &[&keys, &CLAIM, &FULL]).await?)
}

/// Closes one claim per key. `keys` are sorted and distinct.
pub(crate) async fn close(connection: Connection<'_>, keys: &[&Key]) -> Result<(), Fault> {
    connection.execute(CLOSE, &[&keys, &CLAIM]).await.map(drop)
}

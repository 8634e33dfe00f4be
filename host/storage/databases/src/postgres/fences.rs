//! Fencing tokens. A new row starts at the clock's microseconds, above every token of a row that was purged or lost.

use super::{
    connections::Connection,
    driver::{convert, now},
};
use crate::common::{fault::Fault, row::Row, write::Key};

/// `at` is rounded up to a minute, so that most updates need not touch an index.
const TAKE: &str = concat!(
    "INSERT INTO sprag_fence AS f (hash, token, at) SELECT hash, ",
    now!(once),
    " * 1000, (",
    now!(once),
    " / 60000 + 1) * 60000 FROM unnest($1::bytea[]) AS hash \
     ON CONFLICT (hash) DO UPDATE SET token = f.token + 1, at = EXCLUDED.at RETURNING hash, token"
);

/// Holds the tokens until the write commits, so that a successor's [`take`] waits for it. The subquery around the
/// array lets the server reuse one plan for all lengths.
pub(super) const HOLD: &str = "SELECT q.hash, f.token FROM unnest((SELECT $1::bytea[])) AS q(hash), \
     LATERAL (SELECT token FROM sprag_fence WHERE hash = q.hash LIMIT 1 FOR SHARE) f";

/// Returns key and token. `keys` are sorted and distinct.
pub(crate) async fn take(connection: Connection<'_>, keys: &[&Key]) -> Result<Vec<Row>, Fault> {
    convert(connection.rows(TAKE, &[&keys]).await?)
}

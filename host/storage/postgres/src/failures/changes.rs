//! Reads the events in `sprag_failure_change`. The fold adds them to the stored counts, and a reader to its result.

use sprag_core::{
    ids::Digest,
    outcome::{Failure, Outcome},
    time::Timestamp,
};
use sprag_store::query::FailureGroup;
use tokio_postgres::Row;

use crate::{
    driver::{ReadColumn as _, Text},
    fault::Fault,
};

/// The tables are often tiny when they are analysed, and large a moment later. Without these settings, the planner
/// would then sort a whole group to find its first row.
pub(super) const USE_INDEX_ORDER: &str =
    "SELECT set_config('enable_sort', 'off', true), set_config('enable_bitmapscan', 'off', true)";

/// The counted rows of the events in `changed`.
macro_rules! old_rows {
    () => {
        "SELECT f.* FROM changed c, LATERAL (SELECT * FROM sprag_failure WHERE event = c.event LIMIT 1) f"
    };
}
pub(super) use old_rows;

/// The current rows of the events in `changed`, if they count. [`read_group`] reads the first six columns.
macro_rules! new_rows {
    () => {
        "SELECT endpoint, event_type, outcome, error_kind, error_text, at, digest, event, \
         CASE WHEN outcome IN ('failed', 'handoff') \
         THEN sha256(convert_to(length(endpoint) || ':' || endpoint || session, 'UTF8')) END AS blocks \
         FROM changed c, LATERAL (SELECT * FROM sprag_event WHERE hash = c.event LIMIT 1) e \
         WHERE outcome IN ('failed', 'dead-lettered', 'unsupported', 'handoff')"
    };
}
pub(super) use new_rows;

/// For each session in `old_rows` or `new_rows`: 1 if it has become blocked, -1 if it no longer is, and otherwise 0.
macro_rules! blocked_deltas {
    () => {
        "SELECT endpoint, (counted + delta > 0)::int - (counted > 0)::int AS sessions \
         FROM (SELECT endpoint, blocks, sum(delta) AS delta \
         FROM (SELECT endpoint, blocks, -1 AS delta FROM old_rows \
         UNION ALL SELECT endpoint, blocks, 1 FROM new_rows) r \
         WHERE blocks IS NOT NULL GROUP BY endpoint, blocks) s, LATERAL (SELECT count(*) AS counted \
         FROM (SELECT FROM sprag_failure WHERE blocks = s.blocks LIMIT abs(s.delta) + 1) f) n"
    };
}
pub(super) use blocked_deltas;

/// The event as a group of one without digests, if it belongs to a group.
pub(super) fn read_group(row: &Row) -> Result<Option<FailureGroup>, Fault> {
    let Text(endpoint) = row.read::<Text<String>>(0)?;
    let Text(event_type) = row.read::<Text<String>>(1)?;
    let outcome = Outcome::from_name(row.read(2)?);
    let text = row.read::<Option<Text<String>>>(4)?.map(|text| text.0).unwrap_or_default();
    let error = row.read::<Option<Text<String>>>(3)?.map(|Text(kind)| Failure { kind, text });
    let at = Timestamp(row.read(5)?);
    let cause = outcome.and_then(|outcome| FailureGroup::cause(outcome, error.as_ref()));
    Ok(cause.map(|cause| FailureGroup::new(endpoint.into(), event_type.into(), cause, None, at)))
}

pub(super) fn read_digest(bytes: &[u8]) -> Result<Digest, Fault> {
    bytes.try_into().map(Digest).map_err(|_| Fault::Unreadable("a digest is not 32 bytes long".to_owned()))
}

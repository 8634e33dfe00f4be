//! Statements for operators' actions and the audit log.

use sprag_core::time::Timestamp;
use sprag_sql::common::{
    row::scalar,
    write::{Key, digest_key},
};
use sprag_store::NewAction;

use crate::{
    connections::Connection,
    driver::{Text, convert},
    fault::Fault,
};

const ACCEPT_LOCK: i64 = super::locks::AdvisoryLock::AcceptActions.key();

pub(crate) const OF_KEY: &str = "SELECT id FROM sprag_action WHERE idempotency_key = $1";
pub(crate) const EVENT: &str = "SELECT 1 FROM sprag_event WHERE hash = $1 AND outcome IS NOT NULL";
pub(crate) const OPEN: &str = "SELECT id, kind, by_whom FROM sprag_action WHERE target = $1 AND state = 'open'";
/// Only the first time: what is changed again is no original.
pub(crate) const KEEP_ORIGINAL: &str = "UPDATE sprag_event SET original_session = kept_session, original_header = kept_header, original_body = kept_body \
     WHERE hash = $1 AND original_header IS NULL";
const CREATE: &str = "INSERT INTO sprag_action (kind, endpoint, event_id, session, target, reason, by_whom, at, state, idempotency_key, audit) \
     VALUES ($1, $2, $3, $4, $5, $6, $7, $8, 'open', $9, $10) RETURNING id";
pub(crate) const AUDIT: &str = "INSERT INTO sprag_audit (at, by_whom, verb, endpoint, target, reason, count) VALUES ($1, $2, $3, $4, $5, $6, $7) RETURNING id";

/// An action's columns.
macro_rules! columns {
    () => {
        "id, kind, endpoint, event_id, session, reason, by_whom, at, state, text, ended_at"
    };
}
pub(crate) const FIND: &str = concat!("SELECT ", columns!(), " FROM sprag_action WHERE id = $1");
pub(crate) const NEWEST: &str = "SELECT coalesce(max(id), 0) FROM sprag_action";
pub(crate) const ACCEPTED_AFTER: &str = concat!("SELECT ", columns!(), " FROM sprag_action WHERE id > $1 ORDER BY id");
pub(crate) const OPEN_IN_SNAPSHOT: &str =
    concat!("SELECT ", columns!(), " FROM sprag_action WHERE state = 'open' AND (event_id IS NULL OR id > $1)");
pub(crate) const OPEN_IN_SESSION: &str =
    concat!("SELECT ", columns!(), " FROM sprag_action WHERE state = 'open' AND endpoint = $1 AND session = $2");
pub(crate) const OF_AUDIT: &str =
    concat!("SELECT ", columns!(), ", audit FROM sprag_action WHERE audit = ANY($1::bigint[]) ORDER BY id");

pub(crate) async fn begin(connection: Connection<'_>) -> Result<(), Fault> {
    connection.batch(&format!("BEGIN; SELECT pg_advisory_xact_lock({ACCEPT_LOCK})")).await
}

pub(crate) async fn insert(
    connection: Connection<'_>,
    wish: &NewAction,
    target: &Key,
    at: Timestamp,
    audit: i64,
) -> Result<i64, Fault> {
    let key = wish.idempotency_key.as_deref().map(digest_key);
    let rows = connection
        .rows(
            CREATE,
            &[
                &wish.kind.name(),
                &Text(&wish.endpoint),
                &wish.event_id.as_ref().map(Text),
                &wish.session.as_ref().map(Text),
                &target,
                &wish.reason.as_ref().map(Text),
                &Text(&wish.by),
                &at.0,
                &key,
                &audit,
            ],
        )
        .await?;
    scalar(&convert(rows)?)
}

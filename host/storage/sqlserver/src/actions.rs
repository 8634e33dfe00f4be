//! Statements for operators' actions and the audit log.

use sprag_core::time::Timestamp;
use sprag_sql::common::{
    row::scalar,
    write::{Key, digest_key},
};
use sprag_store::NewAction;

use super::{
    connections::Connection,
    driver,
    fault::Fault,
    schema::ACCEPT_SLOT,
    script::{Script, optional},
};

/// Who accepts actions is alone, so two groups that name the same events do not wait for each other crosswise. Operators are few.
const STAND_IN_LINE: &str = "UPDATE #gate SET passed = passed + 1 WHERE slot = ?";
pub(crate) const OF_KEY: &str = "SELECT action_id FROM #action_key WHERE hash = CAST(? AS binary(32))";
pub(crate) const EVENT: &str = "SELECT 1 FROM #event WHERE hash = CAST(? AS binary(32)) AND outcome IS NOT NULL";
pub(crate) const OPEN: &str = "SELECT a.id, a.kind, a.by_whom FROM #open_action AS o INNER JOIN #action AS a ON a.id = o.action_id \
     WHERE o.target = CAST(? AS binary(32))";
/// Only the first time: what is changed again is no original.
pub(crate) const KEEP_ORIGINAL: &str = "UPDATE #event SET original_session = kept_session, original_header = kept_header, original_body = kept_body \
     WHERE hash = CAST(? AS binary(32)) AND original_header IS NULL";
const CREATE: &str = "INSERT INTO #action (kind, endpoint, event_id, session_id, reason, by_whom, noted_at, state, audit) \
     OUTPUT inserted.id VALUES (?, ?, ?, ?, ?, ?, ?, 'open', ?)";
const NAME_TARGET: &str = "INSERT INTO #open_action (target, action_id) VALUES (?, ?)";
const NAME_KEY: &str = "INSERT INTO #action_key (hash, action_id) VALUES (?, ?)";
pub(crate) const AUDIT: &str = "INSERT INTO #audit (noted_at, by_whom, verb, endpoint, target, reason, events) OUTPUT inserted.id \
     VALUES (?, ?, ?, ?, ?, ?, ?)";

/// An action's columns.
macro_rules! columns {
    () => {
        "id, kind, endpoint, event_id, session_id, reason, by_whom, noted_at, state, end_text, ended_at"
    };
}
pub(crate) const FIND: &str = concat!("SELECT ", columns!(), " FROM #action WHERE id = ?");
pub(crate) const NEWEST: &str = "SELECT COALESCE(MAX(id), 0) FROM #action";
pub(crate) const ACCEPTED_AFTER: &str = concat!("SELECT ", columns!(), " FROM #action WHERE id > ? ORDER BY id");
pub(crate) const OPEN_IN_SNAPSHOT: &str = concat!(
    "SELECT ",
    columns!(),
    " FROM #action WHERE (event_id IS NULL OR id > ?) AND id IN (SELECT action_id FROM #open_action)"
);
pub(crate) const OPEN_IN_SESSION: &str = concat!(
    "SELECT ",
    columns!(),
    " FROM #action WHERE endpoint = ? AND session_id = ? AND id IN (SELECT action_id FROM #open_action)"
);
pub(crate) const OF_AUDIT: &str =
    concat!("SELECT ", columns!(), ", audit FROM #action WHERE audit IN (...) ORDER BY id;");

pub(crate) async fn begin(connection: &mut Connection) -> Result<(), Fault> {
    connection.begin().await?;
    driver::execute(connection, STAND_IN_LINE, vec![ACCEPT_SLOT.into()]).await.map(drop)
}

pub(crate) async fn insert(
    connection: &mut Connection,
    wish: &NewAction,
    target: &Key,
    at: Timestamp,
    audit: i64,
) -> Result<i64, Fault> {
    let key = wish.idempotency_key.as_deref().map(digest_key);
    let values = vec![
        wish.kind.name().into(),
        wish.endpoint.as_str().into(),
        optional(wish.event_id.as_ref().map(|id| id.as_str())),
        optional(wish.session.as_ref().map(|session| session.as_str())),
        optional(wish.reason.as_deref()),
        wish.by.as_str().into(),
        at.0.into(),
        audit.into(),
    ];
    let id = scalar(&connection.rows(Script::of(CREATE, values)).await?)?;
    connection.execute(Script::of(NAME_TARGET, vec![target.into(), id.into()])).await?;
    if let Some(key) = &key {
        connection.execute(Script::of(NAME_KEY, vec![key.into(), id.into()])).await?;
    }
    Ok(id)
}

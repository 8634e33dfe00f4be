//! The statements of the write transaction: [`lock`] begins it and [`commit`] ends it.
//!
//! A host that loses the race for a key waits until the winner commits and then gets a duplicate-key error. Its next
//! attempt sees the row.

use sprag_core::{effect::OutcomeGuard, ids::MessageId};
use sprag_sql::common::{
    plan::{self, Locked, Plan},
    row::keys,
    text::Text,
    write::{ActionEnd, Event, IdRow, Key, Line, OutgoingRow, Prepared, digest_key, finals},
};
use sprag_store::Error;

use super::{
    connections::Connection,
    fault::Fault,
    fences, leases,
    script::{Script, Value, binary, for_hashes, for_rows, now, optional, values},
    state,
};

const DECIDE: &str = concat!(
    "INSERT INTO #decision (hash, endpoint, message_id, outcome, rest, noted_at) OUTPUT inserted.hash \
     SELECT v.hash, v.endpoint, v.message_id, v.outcome, v.rest, ",
    now!(),
    " FROM (...) AS v(hash, endpoint, message_id, outcome, rest) WHERE v.endpoint IS NOT NULL \
     AND NOT EXISTS (SELECT 1 FROM #decision AS t WHERE t.hash = v.hash);",
);
const RECORD: &str = "INSERT INTO #inbox (IdentityHash, EndpointId, MessageId, CreatedAtUtc) OUTPUT inserted.IdentityHash \
     SELECT v.hash, v.endpoint, v.message_id, SYSUTCDATETIME() FROM (...) AS v(hash, endpoint, message_id) \
     WHERE v.endpoint IS NOT NULL AND NOT EXISTS (SELECT 1 FROM #inbox AS t WHERE t.IdentityHash = v.hash);";
const FINISH: &str = concat!(
    "INSERT INTO #final (hash, endpoint, message_id, noted_at) SELECT v.hash, v.endpoint, v.message_id, ",
    now!(),
    " FROM (...) AS v(hash, endpoint, message_id) WHERE v.endpoint IS NOT NULL \
     AND NOT EXISTS (SELECT 1 FROM #final AS t WHERE t.hash = v.hash);",
);
pub(crate) const FORGET_DECISIONS: &str = "DELETE FROM #decision WHERE hash IN (...)";

const ID_ROW: &str = "(CAST(? AS binary(32)), ?, ?)";
const DECISION_ROW: &str = "(CAST(? AS binary(32)), ?, ?, ?, ?)";

macro_rules! text {
    () => {
        concat!("? ", binary!())
    };
}

/// The columns of `event`, and as many places.
const EVENT_COLUMNS: &str = "hash, endpoint, event_id, message_id, source_id, session_id, event_type, outcome, reason, error_kind, error_text, attempts, \
     handler, digest, enqueued_at, noted_at, kept_session, kept_header, kept_body, recording, id_key, message_key, source_key, session_key, \
     correlation_id, correlation_key, payload_digest, reason_kind";
/// Texts that meet the row's own in one expression are compared as those are, so that no two comparisons contend for it.
const EVENT_ROW: &str = concat!(
    "(CAST(? AS binary(32)), ?, ?, ",
    text!(),
    ", ",
    text!(),
    ", ",
    text!(),
    ", ",
    text!(),
    ", ?, ?, ?, ?, ?, ",
    text!(),
    ", ?, ?, ?, ",
    text!(),
    ", ?, ?, ?, ?, ?, ?, ?, ",
    text!(),
    ", ?, CAST(? AS bigint), CAST(? AS bigint))"
);

/// What the new outcome leaves unsaid stays.
const EVENT_CHANGES: &str = "message_id = COALESCE(v.message_id, e.message_id), source_id = COALESCE(v.source_id, e.source_id), \
     message_key = CASE WHEN v.message_id IS NULL THEN e.message_key ELSE v.message_key END, \
     source_key = CASE WHEN v.source_id IS NULL THEN e.source_key ELSE v.source_key END, \
     event_type = CASE WHEN v.event_type = '' THEN e.event_type ELSE v.event_type END, outcome = v.outcome, reason = v.reason, \
     error_kind = v.error_kind, error_text = v.error_text, attempts = v.attempts, handler = COALESCE(v.handler, e.handler), \
     digest = COALESCE(v.digest, e.digest), enqueued_at = CASE WHEN v.enqueued_at = 0 THEN e.enqueued_at ELSE v.enqueued_at END, \
     noted_at = v.noted_at, kept_session = CASE WHEN v.kept_header IS NULL THEN e.kept_session ELSE v.kept_session END, \
     kept_header = COALESCE(v.kept_header, e.kept_header), kept_body = COALESCE(v.kept_body, e.kept_body), \
     recording = COALESCE(v.recording, e.recording), correlation_id = COALESCE(v.correlation_id, e.correlation_id), \
     correlation_key = COALESCE(v.correlation_key, e.correlation_key), \
     payload_digest = COALESCE(v.payload_digest, e.payload_digest), reason_kind = v.reason_kind";

const KEEP_SESSION: &str =
    "session_id = COALESCE(v.session_id, e.session_id), session_key = COALESCE(v.session_key, e.session_key)";
const CLAIM_SESSION: &str = "session_id = v.session_id, session_key = v.session_key";

/// 1 if the row `e` belongs to another message than the claim `v`. Compares hashes, because text comparison ignores
/// trailing spaces.
const IS_TAKEN: &str = "CASE WHEN e.source_id IS NULL THEN 0 WHEN e.payload_digest <> v.payload_digest THEN 1 \
     WHEN v.source_id IS NOT NULL AND COALESCE(e.source_key, e.id_key) = COALESCE(v.source_key, v.id_key) \
     AND (e.session_key = v.session_key OR (e.session_key IS NULL AND v.session_key IS NULL)) THEN 0 ELSE 1 END";

/// `kept_at`, as the purge looks for it, where a message is kept.
const KEPT_AT: &str = "CASE WHEN v.outcome IN ('completed', 'skipped', 'dead-lettered') THEN v.noted_at END";

/// [`sprag_store::rules::may_replace`] in SQL.
const GUARDS: [(OutcomeGuard, &str); 3] = [
    (OutcomeGuard::Newer, concat!(" OR (e.attempts <= v.attempts AND e.outcome NOT IN ", finals!(), ")")),
    (OutcomeGuard::IfAbsent, ""),
    (OutcomeGuard::Resubmitted, " OR 1 = 1"),
];

/// The update takes the rows' locks.
const HOLD_EVENTS: &str = "UPDATE #event SET attempts = attempts WHERE hash IN (...); \
     SELECT hash, outcome, attempts FROM #event WHERE hash IN (...);";

/// Whether the row `e` has another outcome than `v`, which was only to be written where there was none.
const IS_DECIDED_BY_ANOTHER: &str =
    concat!("e.noted_at <> v.noted_at OR e.attempts <> v.attempts OR e.outcome <> v.outcome ", binary!());

const LINE_COLUMNS: &str = "event, kind, noted_at, message_id, outcome, attempt, started_at, took, handler, digest, reason, error_kind, error_text, by_whom, \
     queued, cause, published, retry_at, reason_kind";
const LINE_ROW: &str = "(?, CAST(? AS binary(32)), ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";

const OUTGOING_COLUMNS: &str = "endpoint_key, endpoint, entity, session_id, lane, message_id, event_id, header, body";
const OUTGOING_ROW: &str = "(?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";

/// Takes the batch's locks and keys. Rows are sorted here, because some servers refuse `ORDER BY` with `OUTPUT`.
pub(crate) async fn lock(connection: &mut Connection, batch: &[&Prepared], begin: bool) -> Result<Locked, Fault> {
    if begin {
        connection.begin().await?;
    }
    let fences = connection.all_rows(for_hashes(fences::HOLD, &plan::fences(batch))).await?;
    let mut locked = Locked { fences, leases: leases::hold(connection, batch).await?, ..Locked::default() };
    let mut decisions: Vec<_> = batch.iter().flat_map(|write| &write.decision).collect();
    decisions.sort_unstable_by_key(|row| &row.hash);
    let rows = decisions.iter().map(|row| values![&row.hash, &row.endpoint, &row.message_id, row.outcome, &row.rest]);
    let scripts = for_rows(DECIDE, DECISION_ROW, rows.collect());
    locked.decisions.extend(keys(&connection.all_rows(scripts).await?)?);
    let mut scripts = insert_ids(RECORD, batch.iter().flat_map(|write| &write.records).collect(), &locked);
    scripts.extend(insert_ids(FINISH, batch.iter().flat_map(|write| &write.finals).collect(), &locked));
    locked.records.extend(keys(&connection.all_rows(scripts).await?)?);
    locked.state = state::lock(connection, batch).await?;
    locked.events = connection.all_rows(for_hashes(HOLD_EVENTS, &plan::decided_events(batch))).await?;
    Ok(locked)
}

/// Omits the ids of writes that lost their decision.
fn insert_ids<'a>(sql: &str, mut ids: Vec<&'a IdRow>, locked: &Locked) -> Vec<Script<'a>> {
    ids.retain(|row| row.decision.as_ref().is_none_or(|key| locked.decisions.contains(key)));
    ids.sort_unstable_by_key(|row| &row.hash);
    for_rows(sql, ID_ROW, ids.iter().map(|row| values![&row.hash, &row.endpoint, &row.message_id]).collect())
}

pub(crate) async fn commit(connection: &mut Connection, plan: &Plan<'_>) -> Result<(), Fault> {
    let mut scripts = for_hashes("DELETE FROM #lease WHERE hash IN (...);", &plan.leases_over);
    scripts.extend(state::apply(plan));
    scripts.extend(put_events(&plan.first_outcomes, "", Some(IS_DECIDED_BY_ANOTHER)));
    for (guard, condition) in GUARDS {
        let events: Vec<&Event> = plan.events.iter().copied().filter(|event| event.guard == guard).collect();
        scripts.extend(put_events(&events, condition, None));
    }
    scripts.extend(add_lines(&plan.lines));
    scripts.extend(send(&plan.outgoing));
    scripts.extend(plan.actions.iter().map(|end| end_action(end)));
    // The only rows that these statements return are events that another message has changed.
    if !connection.all_rows(scripts).await?.is_empty() {
        return Err(Error::EventChanged.into());
    }
    connection.end(Ok(())).await
}

/// `condition` says when a stored outcome is replaced. The scripts return the lost claims, and the rows for which
/// `conflict` holds.
fn put_events<'a>(events: &[&'a Event], condition: &str, conflict: Option<&str>) -> Vec<Script<'a>> {
    let mut scripts = Vec::new();
    for is_claim in [false, true] {
        let (session, unless_taken) =
            if is_claim { (CLAIM_SESSION, format!(" AND {IS_TAKEN} = 0")) } else { (KEEP_SESSION, String::new()) };
        let mut sql = format!(
            "UPDATE e SET {EVENT_CHANGES}, {session}, \
             kept_at = CASE WHEN v.kept_header IS NOT NULL OR e.kept_header IS NOT NULL THEN {KEPT_AT} END \
             FROM #event AS e INNER JOIN (...) AS v({EVENT_COLUMNS}) ON e.hash = v.hash \
             WHERE (e.outcome IS NULL{condition}){unless_taken}; \
             INSERT INTO #event ({EVENT_COLUMNS}, kept_at) \
             SELECT {EVENT_COLUMNS}, CASE WHEN v.kept_header IS NOT NULL THEN {KEPT_AT} END FROM (...) AS v({EVENT_COLUMNS}) \
             WHERE v.endpoint IS NOT NULL AND NOT EXISTS (SELECT 1 FROM #event AS t WHERE t.hash = v.hash) ORDER BY v.hash;"
        );
        // After the insert, so that a row which another host committed in between is seen too.
        let is_taken = is_claim.then(|| format!("{IS_TAKEN} = 1"));
        let conflicts: Vec<&str> = is_taken.as_deref().into_iter().chain(conflict).collect();
        if !conflicts.is_empty() {
            sql += &format!(
                " SELECT e.hash FROM #event AS e INNER JOIN (...) AS v({EVENT_COLUMNS}) ON e.hash = v.hash \
                 WHERE {};",
                conflicts.join(" OR ")
            );
        }
        let rows = events.iter().copied().filter(|event| event.is_claim == is_claim);
        scripts.extend(for_rows(&sql, EVENT_ROW, rows.map(event_row).collect()));
    }
    scripts
}

/// First creates or locks each line's event, so that no purge deletes it in between.
fn add_lines<'a>(lines: &[&'a Line]) -> Vec<Script<'a>> {
    let sql = "UPDATE e SET noted_at = CASE WHEN e.outcome IS NULL AND e.noted_at < v.noted_at THEN v.noted_at ELSE e.noted_at END \
         FROM #event AS e INNER JOIN (...) AS v(hash, endpoint, event_id, noted_at, id_key) ON e.hash = v.hash \
         WHERE v.noted_at IS NOT NULL; \
         INSERT INTO #event (hash, endpoint, event_id, event_type, attempts, enqueued_at, noted_at, id_key) \
         SELECT v.hash, v.endpoint, v.event_id, '', 0, 0, v.noted_at, v.id_key \
         FROM (...) AS v(hash, endpoint, event_id, noted_at, id_key) \
         WHERE v.endpoint IS NOT NULL AND NOT EXISTS (SELECT 1 FROM #event AS t WHERE t.hash = v.hash) ORDER BY v.hash;";
    let row = |it: &&'a Line| values![&it.event, &it.endpoint, &it.event_id, it.at, digest_key(it.event_id.0.as_str())];
    let mut scripts = for_rows(sql, "(CAST(? AS binary(32)), ?, ?, ?, ?)", lines.iter().map(row).collect());
    let sql = format!(
        "INSERT INTO #history ({LINE_COLUMNS}) SELECT {LINE_COLUMNS} FROM (...) AS v(ordinal, {LINE_COLUMNS}) \
         WHERE v.ordinal IS NOT NULL ORDER BY v.ordinal;"
    );
    scripts.extend(for_rows(&sql, LINE_ROW, (0..).zip(lines).map(|(n, line)| line_row(n, line)).collect()));
    scripts
}

fn send<'a>(outgoing: &[&'a OutgoingRow]) -> Vec<Script<'a>> {
    let sql = format!(
        "INSERT INTO #outbox ({OUTGOING_COLUMNS}, created_at, tries, again_at, claimed_until) \
         SELECT {OUTGOING_COLUMNS}, {}, 0, 0, 0 FROM (...) AS v(ordinal, {OUTGOING_COLUMNS}) \
         WHERE v.ordinal IS NOT NULL ORDER BY v.ordinal;",
        now!()
    );
    let rows = (0_i64..).zip(outgoing).map(|(n, &row)| {
        let OutgoingRow { endpoint, entity, session, lane, message_id, event_id, header, body } = row;
        values![n, digest_key(endpoint.0.as_str()), endpoint, entity, session, lane, message_id, event_id, header, body]
    });
    for_rows(&sql, OUTGOING_ROW, rows.collect())
}

/// Adds messages to the outbox in the open transaction.
pub(crate) async fn leave(connection: &mut Connection, outgoing: &[&OutgoingRow]) -> Result<(), Fault> {
    connection.all_rows(send(outgoing)).await.map(drop)
}

/// The index key of a message or source id. The usual event has one id for all three, and needs none.
fn secondary_key(event: &Event, id: Option<&Text<MessageId>>) -> Option<Key> {
    id.map(|id| id.0.as_str()).filter(|id| *id != event.event_id.0.as_str()).map(digest_key)
}

fn event_row(row: &Event) -> Vec<Value<'_>> {
    vec![
        (&row.hash).into(),
        (&row.endpoint).into(),
        (&row.event_id).into(),
        (&row.message_id).into(),
        (&row.source_id).into(),
        (&row.session).into(),
        (&row.event_type).into(),
        optional(row.outcome),
        (&row.reason).into(),
        (&row.error_kind).into(),
        (&row.error_text).into(),
        row.attempts.into(),
        (&row.handler).into(),
        (&row.digest).into(),
        row.enqueued_at.into(),
        row.at.into(),
        (&row.kept_session).into(),
        (&row.kept_header).into(),
        (&row.kept_body).into(),
        (&row.recording).into(),
        digest_key(row.event_id.0.as_str()).into(),
        secondary_key(row, row.message_id.as_ref()).into(),
        secondary_key(row, row.source_id.as_ref()).into(),
        row.session.as_ref().map(|session| digest_key(session.0.as_str())).into(),
        (&row.correlation_id).into(),
        row.correlation_id.as_ref().map(|id| digest_key(&id.0)).into(),
        row.payload_digest.into(),
        row.reason_kind.into(),
    ]
}

fn line_row(ordinal: i64, line: &Line) -> Vec<Value<'_>> {
    vec![
        ordinal.into(),
        (&line.event).into(),
        line.kind.into(),
        line.at.into(),
        (&line.message_id).into(),
        optional(line.outcome),
        line.attempt.into(),
        line.started_at.into(),
        line.took.into(),
        (&line.handler).into(),
        (&line.digest).into(),
        (&line.reason).into(),
        (&line.error_kind).into(),
        (&line.error_text).into(),
        (&line.by).into(),
        line.queued.into(),
        (&line.cause).into(),
        (&line.published).into(),
        line.retry_at.into(),
        line.reason_kind.into(),
    ]
}

fn end_action(end: &ActionEnd) -> Script<'_> {
    let ActionEnd { id, state, text, at } = end;
    Script::of(
        "UPDATE #action SET state = ?, end_text = ?, ended_at = ? WHERE id = ? AND state = 'open'; DELETE FROM #open_action WHERE action_id = ?;",
        vec![(*state).into(), text.into(), (*at).into(), (*id).into(), (*id).into()],
    )
}

#[cfg(test)]
mod tests {
    use sprag_testkit::store::sample;

    use super::*;

    #[test]
    fn an_event_is_found_by_ids_that_are_not_its_own() {
        let event = Event::new(&sample::endpoint(), sample::failed("e", "kind", "text"), false).unwrap();
        assert_eq!(secondary_key(&event, Some(&Text("e".into()))), None);
        assert_eq!(secondary_key(&event, Some(&Text("s".into()))), Some(digest_key("s")));
    }
}

//! The statements of the write transaction, in two pipelined round trips: [`lock`] begins it and [`commit`] ends it.
//! Each statement covers all writes of the batch. `optimistic` sends both phases at once.
//!
//! Statements with a row per message call `unnest` in the select list, which yields the rows in array order. In `FROM`,
//! the server would first copy each array into a tuple store. Where the order of locks matters, the host sorts the rows.

use std::collections::HashSet;

use sprag_core::effect::OutcomeGuard;
use sprag_sql::common::{
    plan::{self, Locked, Plan},
    row::keys,
    write::{Event, IdRow, Key, Line, OutgoingRow, Prepared, finals},
};
use sprag_store::Error;
use tokio_postgres::error::{DbError, SqlState};

use crate::{
    connections::{Around, Connection, Step, Value, borrowed, column},
    correlation_key,
    driver::{Bind as _, ReadColumn as _, convert, now},
    engine::{change, prefetch, read_back},
    fault::{Fault, PostgresFault as _},
    fences, leases, state,
};

const CLAIM: &str = concat!(
    "WITH decided AS (INSERT INTO sprag_decision (hash, endpoint, message_id, outcome, rest, at) SELECT d.hash, d.endpoint, d.id, d.outcome, d.rest, ",
    now!(once),
    " FROM unnest($1::bytea[], $2::text[], $3::text[], $4::text[], $5::bytea[]) AS d(hash, endpoint, id, outcome, rest) \
     ORDER BY d.hash ON CONFLICT (hash) DO NOTHING RETURNING hash), \
     recorded AS (INSERT INTO sprag_inbox (hash, endpoint, message_id, recorded_at) SELECT r.hash, r.endpoint, r.id, ",
    now!(once),
    " FROM unnest($6::bytea[], $7::text[], $8::text[], $9::bytea[]) AS r(hash, endpoint, id, decision) \
     WHERE r.decision IS NULL OR r.decision IN (SELECT hash FROM decided) \
     ORDER BY r.hash ON CONFLICT (hash) DO NOTHING RETURNING hash), \
     finals AS (INSERT INTO sprag_final (hash, endpoint, message_id, at) SELECT f.hash, f.endpoint, f.id, ",
    now!(once),
    " FROM unnest($10::bytea[], $11::text[], $12::text[], $13::bytea[]) AS f(hash, endpoint, id, decision) \
     WHERE f.decision IS NULL OR f.decision IN (SELECT hash FROM decided) \
     ORDER BY f.hash ON CONFLICT (hash) DO NOTHING) \
     SELECT hash, true FROM decided UNION ALL SELECT hash, false FROM recorded",
);

/// The ids to record, in the order of their keys.
macro_rules! record {
    ($conflict:expr) => {
        concat!(
            "INSERT INTO sprag_inbox (hash, endpoint, message_id, recorded_at) \
             SELECT unnest($1::bytea[]), unnest($2::text[]), unnest($3::text[]), ",
            now!(once),
            $conflict
        )
    };
}
const RECORD_NEW: &str = record!("");
/// Returns the ids that were new, in the form of [`CLAIM`].
const RECORD: &str = record!(" ON CONFLICT (hash) DO NOTHING RETURNING hash, false");

const ADD_FINALS: &str = concat!(
    "INSERT INTO sprag_final (hash, endpoint, message_id, at) \
     SELECT unnest($1::bytea[]), unnest($2::text[]), unnest($3::text[]), ",
    now!(once),
    " ON CONFLICT (hash) DO NOTHING"
);

/// What the new outcome leaves unsaid stays.
///
/// `$25` lists the events that are claimed. COMMIT is pipelined behind this statement, so a lost claim has to abort the
/// transaction on the server. Plain SQL cannot raise an error, hence the division by zero. `$guard` says whether a
/// stored outcome is replaced.
macro_rules! put_events {
    ($guard:expr) => {
        concat!(
            "INSERT INTO sprag_event AS e (hash, endpoint, event_id, message_id, source_id, session, event_type, outcome, reason, error_kind, \
             error_text, attempts, handler, digest, enqueued_at, at, kept_session, kept_header, kept_body, recording, \
             correlation_id, payload_digest, reason_kind, correlation_key) \
             SELECT unnest($1::bytea[]), unnest($2::text[]), unnest($3::text[]), unnest($4::text[]), unnest($5::text[]), \
             unnest($6::text[]), unnest($7::text[]), unnest($8::text[]), unnest($9::text[]), unnest($10::text[]), \
             unnest($11::text[]), unnest($12::bigint[]), unnest($13::text[]), unnest($14::bytea[]), \
             unnest($15::bigint[]), unnest($16::bigint[]), unnest($17::text[]), unnest($18::bytea[]), \
             unnest($19::bytea[]), unnest($20::bytea[]), unnest($21::text[]), unnest($22::bigint[]), \
             unnest($23::bigint[]), unnest($24::bigint[]) \
             ON CONFLICT (hash) DO UPDATE SET message_id = coalesce(EXCLUDED.message_id, e.message_id), \
             source_id = coalesce(EXCLUDED.source_id, e.source_id), session = coalesce(EXCLUDED.session, e.session), \
             event_type = CASE WHEN EXCLUDED.event_type = '' THEN e.event_type ELSE EXCLUDED.event_type END, \
             outcome = EXCLUDED.outcome, reason = EXCLUDED.reason, error_kind = EXCLUDED.error_kind, error_text = EXCLUDED.error_text, \
             attempts = EXCLUDED.attempts, handler = coalesce(EXCLUDED.handler, e.handler), digest = coalesce(EXCLUDED.digest, e.digest), \
             enqueued_at = CASE WHEN EXCLUDED.enqueued_at = 0 THEN e.enqueued_at ELSE EXCLUDED.enqueued_at END, at = EXCLUDED.at, \
             kept_session = CASE WHEN EXCLUDED.kept_header IS NULL THEN e.kept_session ELSE EXCLUDED.kept_session END, \
             kept_header = coalesce(EXCLUDED.kept_header, e.kept_header), kept_body = coalesce(EXCLUDED.kept_body, e.kept_body), \
             recording = coalesce(EXCLUDED.recording, e.recording), \
             correlation_id = coalesce(EXCLUDED.correlation_id, e.correlation_id), \
             payload_digest = coalesce(EXCLUDED.payload_digest, e.payload_digest), reason_kind = EXCLUDED.reason_kind, \
             correlation_key = coalesce(EXCLUDED.correlation_key, e.correlation_key) \
             WHERE CASE WHEN e.hash = ANY($25::bytea[]) AND e.source_id IS NOT NULL \
             AND ((e.source_id, e.session) IS DISTINCT FROM (EXCLUDED.source_id, EXCLUDED.session) \
             OR e.payload_digest <> EXCLUDED.payload_digest) \
             THEN e.attempts / 0 = 0 WHEN e.outcome IS NULL THEN true ELSE ",
            $guard,
            " END"
        )
    };
}

/// [`sprag_store::rules::may_replace`] in SQL.
const PUT_EVENTS: [(OutcomeGuard, &str); 3] = [
    (OutcomeGuard::Newer, put_events!(concat!("e.attempts <= EXCLUDED.attempts AND e.outcome NOT IN ", finals!()))),
    (OutcomeGuard::IfAbsent, put_events!("false")),
    (OutcomeGuard::Resubmitted, put_events!("true")),
];
/// Aborts the transaction if an event has an outcome.
const PUT_FIRST_OUTCOMES: &str = put_events!("e.attempts / 0 = 0");

/// `$1` is sorted.
const HOLD_EVENTS: &str = "SELECT q.hash, e.outcome, e.attempts FROM unnest((SELECT $1::bytea[])) AS q(hash), \
     LATERAL (SELECT outcome, attempts FROM sprag_event WHERE hash = q.hash LIMIT 1 FOR NO KEY UPDATE) e";

/// The rows that history needs where no outcome was ever written.
const PUT_STUBS: &str = "INSERT INTO sprag_event AS e (hash, endpoint, event_id, event_type, attempts, enqueued_at, at) \
     SELECT s.hash, s.endpoint, s.id, '', 0, 0, s.at FROM unnest($1::bytea[], $2::text[], $3::text[], $4::bigint[]) AS s(hash, endpoint, id, at) \
     ORDER BY s.hash ON CONFLICT (hash) DO UPDATE SET at = greatest(e.at, EXCLUDED.at) WHERE e.outcome IS NULL";

const ADD_LINES: &str = "INSERT INTO sprag_history (event, kind, at, message_id, outcome, attempt, started_at, took, handler, digest, reason, \
     error_kind, error_text, by_whom, queued, cause, published, retry_at, reason_kind) \
     SELECT unnest($1::bytea[]), unnest($2::text[]), unnest($3::bigint[]), unnest($4::text[]), unnest($5::text[]), \
     unnest($6::bigint[]), unnest($7::bigint[]), unnest($8::bigint[]), unnest($9::text[]), unnest($10::bytea[]), \
     unnest($11::text[]), unnest($12::text[]), unnest($13::text[]), unnest($14::text[]), unnest($15::bigint[]), \
     unnest($16::text[]), unnest($17::text[]), unnest($18::bigint[]), unnest($19::bigint[])";

/// The transaction gets its id before the rows get theirs, as the [floor](crate::outbox_floor) requires.
const SEND: &str = concat!(
    "INSERT INTO sprag_outbox (endpoint, entity, session, lane, message_id, event_id, header, body, created_at) \
     SELECT o.endpoint, o.entity, o.session, o.lane, o.id, o.event, o.header, o.body, ",
    now!(once),
    " FROM unnest($1::text[], $2::text[], $3::text[], $4::bytea[], $5::text[], $6::text[], $7::bytea[], $8::bytea[]) \
     WITH ORDINALITY AS o(endpoint, entity, session, lane, id, event, header, body, n) \
     WHERE (SELECT pg_current_xact_id()) IS NOT NULL ORDER BY o.n",
);

/// Does not wait for the disk. Losing this delete has the same effect as a host crash just before it.
pub(crate) const FORGET_DECISIONS: &str = "DELETE FROM sprag_decision WHERE ctid = ANY (ARRAY(SELECT d.ctid \
     FROM unnest($1::bytea[]) AS q(hash), LATERAL (SELECT ctid FROM sprag_decision WHERE hash = q.hash LIMIT 1) d)) \
     AND (SELECT set_config('synchronous_commit', 'off', true)) = 'off'";

/// The first end of an action counts. With `state = 'open'`, the planner could walk the index of all open actions.
const END_ACTIONS: &str = "UPDATE sprag_action SET state = ($2::text[])[array_position($1::bigint[], id)], \
     text = ($3::text[])[array_position($1::bigint[], id)], \
     ended_at = ($4::bigint[])[array_position($1::bigint[], id)] \
     WHERE id = ANY ($1::bigint[]) AND state NOT IN ('applied', 'conflict')";

/// The columns of the rows, in the order of the statement's places.
macro_rules! columns {
    ($rows:expr, $($name:ident),+ $(,)?) => { vec![$(column($rows, |row| row.$name.bind())),+] };
}

/// Commits a batch that only records ids. They were checked before their runs, so a plain insert usually succeeds.
pub(crate) async fn record(connection: Connection<'_>, batch: &[&Prepared]) -> Result<Locked, Fault> {
    let rows = sorted_records(batch);
    let values = columns!(&rows, hash, endpoint, message_id);
    let new = match connection.execute(RECORD_NEW, &borrowed(&values)).await {
        Ok(_) => rows.iter().map(|row| row.hash.clone()).collect(),
        Err(fault) if fault.has_state(&SqlState::UNIQUE_VIOLATION) => {
            keys(&convert(connection.rows(RECORD, &borrowed(&values)).await?)?)?
        }
        Err(fault) => return Err(fault),
    };
    Ok(Locked { records: HashSet::from_iter(new), ..Locked::default() })
}

fn sorted_records<'a>(batch: &[&'a Prepared]) -> Vec<&'a IdRow> {
    let mut rows: Vec<&IdRow> = batch.iter().flat_map(|write| &write.records).collect();
    rows.sort_unstable_by_key(|row| &row.hash);
    rows
}

fn send<'a>(outgoing: &[&'a OutgoingRow]) -> Step<'a> {
    let values = columns!(outgoing, endpoint, entity, session, lane, message_id, event_id, header, body);
    Step { sql: SEND, values }
}

/// Leaves messages in the outbox, in the transaction that is open.
pub(crate) async fn leave(connection: Connection<'_>, outgoing: &[&OutgoingRow]) -> Result<(), Fault> {
    if outgoing.is_empty() {
        return Ok(());
    }
    connection.together(Around::Nothing, &[send(outgoing)]).await.map(drop)
}

/// Takes the batch's locks and keys. A transaction that holds one of them makes this wait until it has ended.
pub(crate) async fn lock(connection: Connection<'_>, batch: &[&Prepared], begin: bool) -> Result<Locked, Fault> {
    let (fences, ends) = (plan::fences(batch), Vec::from_iter(batch.iter().flat_map(|write| &write.lease)));
    let events = plan::decided_events(batch);
    let locks = [
        (!fences.is_empty()).then(|| Step { sql: fences::HOLD, values: vec![Box::new(fences)] }),
        (!ends.is_empty()).then(|| Step { sql: leases::HOLD, values: columns!(&ends, hash, owner) }),
        claim(batch),
        state::lock(batch),
        (!events.is_empty()).then(|| Step { sql: HOLD_EVENTS, values: vec![Box::new(events)] }),
    ];
    let are_sent = locks.each_ref().map(Option::is_some);
    let steps: Vec<_> = locks.into_iter().flatten().chain(state::reread(batch)).collect();
    // The best plans for state scans and leases depend on their values. The other statements look up single keys.
    let needs_custom_plans = batch.iter().any(|write| write.has_scanned() || write.lease.is_some());
    let start = if needs_custom_plans { Around::Begin } else { Around::BeginWithGenericPlans };
    let mut answers = connection.together(if begin { start } else { Around::Nothing }, &steps).await?;
    let [fences, leases, claimed, _, events] =
        are_sent.map(|is_sent| if is_sent { answers.remove(0) } else { Vec::new() });
    let mut locked = Locked { fences: convert(fences)?, state: convert(answers.concat())?, ..Locked::default() };
    locked.events = convert(events)?;
    locked.leases.extend(keys(&convert(leases)?)?);
    for row in claimed {
        let set = if row.read(1)? { &mut locked.decisions } else { &mut locked.records };
        set.insert(row.read(0)?);
    }
    Ok(locked)
}

pub(crate) async fn commit(connection: Connection<'_>, plan: &Plan<'_>) -> Result<(), Fault> {
    finish(connection, Around::Commit, &steps(plan), plan).await
}

/// Sends statements that end with the plan's [`steps`], and commits.
pub(super) async fn finish(
    connection: Connection<'_>,
    around: Around,
    steps: &[Step<'_>],
    plan: &Plan<'_>,
) -> Result<(), Fault> {
    let changes = change::of(plan);
    let requests = Vec::from_iter(changes.iter().filter_map(|(change, _)| change.prefetch.as_deref()));
    let query = prefetch::after_commit(&requests);
    let (results, prefetched) = match connection.together_then_prefetch(around, steps, query.as_ref()).await {
        Err(fault) if fault.db_error().is_some_and(is_lost_claim) => return Err(Error::EventChanged.into()),
        other => other?,
    };
    change::report_unmatched(&changes, &results);
    read_back::distribute(&change::read_backs(&changes), steps, &results);
    prefetch::distribute(&requests, prefetched);
    Ok(())
}

/// Inserts the ids of a batch without decisions. An id that is already in the inbox is a unique violation.
pub(super) fn insert_new_ids<'a>(batch: &[&'a Prepared]) -> Vec<Step<'a>> {
    let mut finals = Vec::from_iter(batch.iter().flat_map(|write| &write.finals));
    finals.sort_unstable_by_key(|row| &row.hash);
    let tables = [(RECORD_NEW, sorted_records(batch)), (ADD_FINALS, finals)];
    let needed = tables.into_iter().filter(|(_, rows)| !rows.is_empty());
    needed.map(|(sql, rows)| Step { sql, values: columns!(&rows, hash, endpoint, message_id) }).collect()
}

/// The statements of the write phase. No result is needed, so COMMIT can be pipelined behind them.
pub(super) fn steps<'a>(plan: &'a Plan<'a>) -> Vec<Step<'a>> {
    let Plan { events, first_outcomes, lines, outgoing, actions, .. } = plan;
    let mut steps = Vec::from_iter(Step::allow_upload(plan.bytes));
    steps.extend(state::apply(plan));
    for (sql, keys) in [(leases::OVER, &plan.leases_over), (leases::HANDED_OFF, &plan.leases_handed_off)] {
        steps.extend((!keys.is_empty()).then(|| Step { sql, values: vec![Box::new(keys)] }));
    }
    steps.extend(put_events(PUT_FIRST_OUTCOMES, first_outcomes.clone()));
    for (guard, sql) in PUT_EVENTS {
        steps.extend(put_events(sql, events.iter().copied().filter(|event| event.guard == guard).collect()));
    }
    let written: HashSet<&Key> = events.iter().chain(first_outcomes).map(|event| &event.hash).collect();
    let stubs: Vec<&Line> = lines.iter().copied().filter(|line| !written.contains(&line.event)).collect();
    if !stubs.is_empty() {
        steps.push(Step { sql: PUT_STUBS, values: columns!(&stubs, event, endpoint, event_id, at) });
    }
    if !lines.is_empty() {
        steps.push(Step { sql: ADD_LINES, values: line_columns(lines) });
    }
    if !outgoing.is_empty() {
        steps.push(send(outgoing));
    }
    if !actions.is_empty() {
        steps.push(Step { sql: END_ACTIONS, values: columns!(actions, id, state, text, at) });
    }
    steps.extend(change::steps(&change::of(plan)));
    steps
}

fn put_events<'a>(sql: &'static str, mut events: Vec<&'a Event>) -> Option<Step<'a>> {
    if events.is_empty() {
        return None;
    }
    events.sort_unstable_by_key(|event| &event.hash);
    let claims: Vec<&Event> = events.iter().copied().filter(|event| event.is_claim).collect();
    let mut values = event_columns(&events);
    values.push(column(&events, |event| event.correlation_id.as_ref().map(|id| correlation_key::next(&id.0))));
    values.extend(columns!(&claims, hash));
    Some(Step { sql, values })
}

/// A handler's deferred trigger can divide by zero at COMMIT too, but its error has a call stack.
fn is_lost_claim(error: &DbError) -> bool {
    *error.code() == SqlState::DIVISION_BY_ZERO && error.where_().is_none()
}

fn claim<'a>(batch: &[&'a Prepared]) -> Option<Step<'a>> {
    let decisions: Vec<_> = batch.iter().filter_map(|write| write.decision.as_ref()).collect();
    let records = sorted_records(batch);
    let finals: Vec<_> = batch.iter().flat_map(|write| &write.finals).collect();
    if decisions.is_empty() && finals.is_empty() {
        return (!records.is_empty())
            .then(|| Step { sql: RECORD, values: columns!(&records, hash, endpoint, message_id) });
    }
    let mut values = columns!(&decisions, hash, endpoint, message_id, outcome, rest);
    values.extend(columns!(&records, hash, endpoint, message_id, decision));
    values.extend(columns!(&finals, hash, endpoint, message_id, decision));
    Some(Step { sql: CLAIM, values })
}

fn event_columns<'a>(events: &[&'a Event]) -> Vec<Value<'a>> {
    columns!(
        events,
        hash,
        endpoint,
        event_id,
        message_id,
        source_id,
        session,
        event_type,
        outcome,
        reason,
        error_kind,
        error_text,
        attempts,
        handler,
        digest,
        enqueued_at,
        at,
        kept_session,
        kept_header,
        kept_body,
        recording,
        correlation_id,
        payload_digest,
        reason_kind,
    )
}

fn line_columns<'a>(lines: &[&'a Line]) -> Vec<Value<'a>> {
    columns!(
        lines,
        event,
        kind,
        at,
        message_id,
        outcome,
        attempt,
        started_at,
        took,
        handler,
        digest,
        reason,
        error_kind,
        error_text,
        by,
        queued,
        cause,
        published,
        retry_at,
        reason_kind,
    )
}

//! Erases the messages and state of sessions.
//!
//! The rows of fetched messages are deleted too. Their holder's commits and notes require those rows, so it writes
//! nothing more and releases the lane.

use sprag_core::ids::{EntityName, SessionId};
use sprag_engine::{Eraser, QueueCounts, Selection};
use sprag_macros::async_trait;
use sprag_sql::common::fault::Fault;
use sprag_store::{Error, codec};

use super::{
    handle::PostgresEngine,
    lane::{Lane, part},
    lease::fencing::ERASURE_WAIT,
    queues::Queues,
};
use crate::{
    connections::{Step, Value},
    driver::{ReadColumn as _, Text, now},
};

macro_rules! is_held {
    () => {
        concat!("(token IS NOT NULL AND ready_at > ", now!(once), ")")
    };
}

/// The state of a lane whose single message was erased while it ran. Nothing else would lead a later pass, or a
/// repeated command, to that lane.
macro_rules! marker {
    () => {
        "'\\xff657261736564'::bytea"
    };
}

/// The session is in the JSON header, before the fields of unbounded size.
macro_rules! staged_session {
    () => {
        r#"substring(left(header, 8192) FROM ', "session" : ("(?:[^"\\]|\\.)*")')"#
    };
}

/// The rows of the sessions `$1`, except in the entities `$2`.
macro_rules! staged {
    () => {
        concat!(
            "FROM sprag_staged WHERE entity <> ALL ($2::int[]) AND ",
            staged_session!(),
            " IN (SELECT to_json(session)::text FROM unnest($1::text[]) AS session)"
        )
    };
}

const COUNT_STAGED: &str = concat!("SELECT count(*) ", staged!());
const LOCATE_STAGED: &str = concat!("SELECT entity, (", staged_session!(), ")::json #>> '{}' ", staged!());
const ERASE_STAGED: &str = concat!("WITH erased AS (DELETE ", staged!(), " RETURNING 1) SELECT count(*) FROM erased");
/// Only lanes of single messages are marked. Their keys start with one of `$2`, and eight bytes follow.
const FIND_LANES: &str = concat!(
    "SELECT lane, ",
    is_held!(),
    ", coalesce(state <> ",
    marker!(),
    ", false) FROM (SELECT * FROM sprag_lane WHERE lane = ANY ($1::bytea[]) \
     UNION ALL SELECT l.* FROM unnest($2::bytea[]) AS prefix, LATERAL (SELECT * FROM sprag_lane \
     WHERE lane BETWEEN prefix AND prefix || '\\xffffffffffffffff'::bytea AND state = ",
    marker!(),
    " OFFSET 0) l) lanes"
);
/// Scans the active messages, because indexing those by session would slow down every send. The others are in
/// `sprag_message_session`.
const FIND_MESSAGES: &str = "SELECT entity, part, seq, lane, session, CASE WHEN session = ANY ($1::text[]) THEN NULL \
     ELSE header END FROM (SELECT * FROM sprag_message WHERE part = 0 \
     UNION ALL SELECT * FROM sprag_message WHERE part + 0 <> 0 AND hashtext(coalesce(session, '')) = \
     ANY (ARRAY(SELECT hashtext(id) FROM unnest($1::text[] || $2::text[]) AS id))) m \
     WHERE session = ANY ($1::text[]) OR (part <> 2 AND coalesce(session, '') = ANY ($2::text[]) \
     AND EXISTS (SELECT FROM unnest($3::bytea[]) AS id WHERE position(id IN header) > 0))";
const LOCK: &str = "SELECT FROM sprag_lane WHERE lane = ANY ($1::bytea[]) ORDER BY lane FOR UPDATE";
const REMOVE: &str = "DELETE FROM sprag_message WHERE ctid = ANY (ARRAY(SELECT m.ctid \
     FROM unnest($1::int[], $2::smallint[], $3::bigint[]) AS q(entity, part, seq), \
     LATERAL (SELECT ctid FROM sprag_message WHERE entity = q.entity AND part = q.part AND seq = q.seq LIMIT 1) m))";
const MARK: &str =
    concat!("UPDATE sprag_lane SET state = ", marker!(), " WHERE lane = ANY ($1::bytea[]) AND ", is_held!());
/// Without its token, the holder of an expired lease cannot commit.
const RESET: &str =
    concat!("UPDATE sprag_lane SET token = NULL, state = NULL WHERE lane = ANY ($1::bytea[]) AND NOT ", is_held!());
const DELETE_STEPS: &str = "DELETE FROM sprag_step WHERE substring(lane FROM 5) = ANY ($1::bytea[]) \
     AND substring(lane FOR 4) NOT IN (SELECT int4send(id) FROM unnest($2::int[]) AS id)";
const DELETE_EMPTY_LANES: &str = "DELETE FROM sprag_lane l WHERE lane = ANY ($1::bytea[]) AND token IS NULL \
     AND state IS NULL AND NOT EXISTS (SELECT FROM sprag_message WHERE lane = l.lane AND part = 0) \
     AND NOT EXISTS (SELECT FROM sprag_message WHERE lane = l.lane AND part = 2)";

/// A selected row of `sprag_message`.
struct Found {
    entity: i32,
    part: i16,
    seq: i64,
    lane: Lane,
    session: Option<SessionId>,
    /// Of one of the erased sessions, and not only caused by it.
    is_own: bool,
}

#[async_trait]
impl Eraser for PostgresEngine {
    async fn count_messages(&self, selection: &Selection) -> Result<QueueCounts, Error> {
        let (queues, mut counts) = (&self.queues, QueueCounts::default());
        queues.load_catalog().await?;
        counts.staged = queues.count(COUNT_STAGED, vec![sessions(selection), spared(queues, selection)]).await?;
        counts.session_states = find_lanes(queues, selection).await?.iter().filter(|it| it.has_state).count() as u64;
        find_messages(queues, selection, &mut counts).await?;
        Ok(counts)
    }

    async fn locate_sessions(&self, selection: &Selection) -> Result<Vec<(SessionId, EntityName)>, Error> {
        let queues = &self.queues;
        queues.load_catalog().await?;
        let mut found: Vec<(i32, SessionId)> = Vec::new();
        for row in queues.rows(LOCATE_STAGED, vec![sessions(selection), spared(queues, selection)]).await? {
            found.push((row.read(0)?, row.read::<Text<String>>(1)?.0.into()));
        }
        let messages = find_messages(queues, selection, &mut QueueCounts::default()).await?;
        found.extend(messages.into_iter().filter_map(|it| Some((it.entity, it.session?))));
        let catalog = queues.catalog();
        // A deleted entity has no endpoint.
        let name_of = |id: i32| Some(catalog.by_id(id).ok()?.spec.name.clone());
        Ok(found.into_iter().filter_map(|(entity, session)| Some((session, name_of(entity)?))).collect())
    }

    async fn erase_messages(&self, selection: &Selection) -> Result<QueueCounts, Error> {
        // A message moves from the staging table to a lane, and a holder's commit adds messages. Looking in this
        // order finds everything in at least one place.
        let (queues, mut counts) = (&self.queues, QueueCounts::default());
        queues.load_catalog().await?;
        counts.staged = queues.count(ERASE_STAGED, vec![sessions(selection), spared(queues, selection)]).await?;
        let lanes = find_lanes(queues, selection).await?;
        counts.in_flight = lanes.iter().filter(|it| it.is_held).count() as u64;
        counts.session_states = lanes.iter().filter(|it| it.has_state && !it.is_held).count() as u64;
        let found = find_messages(queues, selection, &mut counts).await?;

        let (in_lanes, others): (Vec<_>, Vec<_>) =
            found.iter().partition(|it| [part::ACTIVE, part::PARKED].contains(&it.part));
        // Separately, because commits lock scheduled messages before lanes.
        queues.rows(REMOVE, keys(&others)).await?;

        let singles = in_lanes.iter().filter(|it| it.is_own && it.lane.session_id().is_none());
        let singles = Vec::from_iter(singles.map(|it| &it.lane));
        let own = Vec::from_iter(lanes.iter().map(|it| &it.lane).chain(singles.iter().copied()));
        let all = Vec::from_iter(own.iter().copied().chain(in_lanes.iter().map(|it| &it.lane)));
        let steps = vec![
            on_lanes(LOCK, &all),
            Step { sql: REMOVE, values: keys(&in_lanes) },
            on_lanes(MARK, &singles),
            on_lanes(RESET, &own),
            on_lanes(DELETE_EMPTY_LANES, &all),
        ];
        queues.transaction(steps).await?;
        let ids = Vec::from_iter(selection.sessions.iter().map(|session| session.as_str().as_bytes().to_vec()));
        queues.rows(DELETE_STEPS, vec![Box::new(ids), spared(queues, selection)]).await?;
        if !in_lanes.is_empty() {
            tokio::time::sleep(ERASURE_WAIT).await;
        }
        Ok(counts)
    }
}

struct FoundLane {
    lane: Lane,
    is_held: bool,
    has_state: bool,
}

/// The lanes of the sessions in the covered entities, and the marked ones.
async fn find_lanes(queues: &Queues, selection: &Selection) -> Result<Vec<FoundLane>, Error> {
    let mut keys = Vec::new();
    let mut prefixes = Vec::new();
    for entity in queues.catalog().all() {
        if !selection.covers(&entity.spec.name) {
            continue;
        }
        prefixes.push(Lane::single_prefix(entity.id));
        keys.extend(selection.sessions.iter().map(|session| Lane::session(entity.id, session).0));
    }
    let rows = queues.rows(FIND_LANES, vec![Box::new(keys), Box::new(prefixes)]).await?;
    let lanes = rows.iter().map(|row| {
        Ok::<_, Fault>(FoundLane { lane: Lane(row.read(0)?), is_held: row.read(1)?, has_state: row.read(2)? })
    });
    Ok(lanes.collect::<Result<_, _>>()?)
}

async fn find_messages(queues: &Queues, selection: &Selection, counts: &mut QueueCounts) -> Result<Vec<Found>, Error> {
    let other_sessions = Vec::from_iter(selection.caused_sessions().into_iter().map(|it| Text(it.to_owned())));
    let ids = Vec::from_iter(selection.caused.keys().map(|id| id.as_str().as_bytes().to_vec()));
    let rows = queues.rows(FIND_MESSAGES, vec![sessions(selection), Box::new(other_sessions), Box::new(ids)]).await?;
    let (catalog, mut found) = (queues.catalog(), Vec::new());
    for row in rows {
        let (entity, part): (i32, i16) = (row.read(0)?, row.read(1)?);
        let session = row.read::<Option<Text<String>>>(4)?.map(|it| SessionId::from(it.0));
        let is_own = selection.has_session(session.as_ref());
        if is_own && selection.scope.is_some() && !selection.covers(&catalog.by_id(entity)?.spec.name) {
            continue;
        }
        if !is_own {
            let (name, session) = (&catalog.by_id(entity)?.spec.name, session.as_ref().map(SessionId::as_str));
            if !codec::decode(row.read(5)?, &[], session).is_ok_and(|message| selection.is_caused(name, &message)) {
                continue;
            }
        }
        *match part {
            _ if !is_own => &mut counts.caused,
            part::ACTIVE => &mut counts.active,
            part::SCHEDULED => &mut counts.scheduled,
            part::PARKED => &mut counts.parked,
            _ => &mut counts.dead_letters,
        } += 1;
        found.push(Found { entity, part, seq: row.read(2)?, lane: Lane(row.read(3)?), session, is_own });
    }
    Ok(found)
}

fn sessions(selection: &Selection) -> Value<'static> {
    Box::new(Vec::from_iter(selection.sessions.iter().cloned().map(Text)))
}

/// The ids of the entities that keep the sessions' messages.
fn spared(queues: &Queues, selection: &Selection) -> Value<'static> {
    let catalog = queues.catalog();
    Box::new(Vec::from_iter(catalog.all().iter().filter(|it| !selection.covers(&it.spec.name)).map(|it| it.id)))
}

fn keys(messages: &[&Found]) -> Vec<Value<'static>> {
    vec![
        Box::new(Vec::from_iter(messages.iter().map(|it| it.entity))),
        Box::new(Vec::from_iter(messages.iter().map(|it| it.part))),
        Box::new(Vec::from_iter(messages.iter().map(|it| it.seq))),
    ]
}

fn on_lanes(sql: &'static str, lanes: &[&Lane]) -> Step<'static> {
    Step { sql, values: vec![Box::new(Vec::from_iter(lanes.iter().map(|lane| lane.0.clone())))] }
}

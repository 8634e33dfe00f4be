//! Operators' queries and actions on queues. None of them takes a lease.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use sprag_core::{
    ids::{EntityName, MessageId, SequenceNumber, SessionId},
    message::{Body, Message},
    time::Timestamp,
};
use sprag_entities::{Letters, check_session};
use sprag_sql::{
    common::{fault::Fault, write::millis},
    sql_store::calls::Call as _,
};
use sprag_store::codec;
use sprag_transport::{EntityInfo, Error, Part, Peeked, SessionInfo};
use tokio_postgres::Row;

use super::{
    catalog::Entity,
    change,
    has_messages::HasMessages,
    lane::{Lane, part},
    queues::{Queues, transport_error},
    routing,
};
use crate::{
    connections::{Around, Connection, Step, Value},
    driver::{ReadColumn as _, Text, now},
};

/// Dead letters per transaction. Their bodies are in memory together.
const REPLAY_BATCH: usize = 64;

/// Fetching writes nothing, so the delivery in flight is inferred: it is the first message of a held lane.
macro_rules! select_messages {
    ($($source:literal),+) => {
        concat!(
            "SELECT seq, enqueued_at, deliveries + (part = 0 AND seq IS NOT DISTINCT FROM (SELECT \
             (SELECT seq FROM sprag_message WHERE lane = l.lane AND part = 0 AND seq >= l.head ORDER BY seq LIMIT 1) \
             FROM sprag_lane l WHERE lane = m.lane AND num_nulls(token) = 0))::int, \
             parked_as, moved_at, reason, description, id_assigned, session, header, body FROM ",
            $($source),+
        )
    };
}

/// Up to `$2` messages from number `$1` on, ending with the one that reaches [`sprag_transport::PAGE_BYTES`].
/// In any order, a page has the lowest numbers, because the next one starts after its highest.
macro_rules! select_page {
    ($condition:literal, $order:literal) => {
        select_messages!(
            "(SELECT *, sum(size) OVER (ORDER BY seq ROWS UNBOUNDED PRECEDING) - size AS before \
             FROM (SELECT * FROM sprag_message WHERE seq >= $1 AND ",
            $condition,
            " ORDER BY seq LIMIT $2) m) m WHERE before < 4194304 ORDER BY ",
            $order
        )
    };
}

const PEEK: &str = select_page!("entity = $3 AND part = $4 AND ($5::text IS NULL OR session = $5)", "seq");
/// Has the expressions of `sprag_message_session`. The additions keep the planner from using the primary key.
const PEEK_INACTIVE: &str = select_page!(
    "entity + 0 = $3 AND part + 0 = $4::smallint AND session = $5 \
     AND part + 0 <> 0 AND hashtext(coalesce(session, '')) = hashtext($5)",
    "seq"
);
const PEEK_ACTIVE: &str = select_page!("lane = $3 AND part = 0", "seq");
const PEEK_PARKED: &str = select_page!("lane = $3 AND part = 2", "parked_as, seq");
const READ_DEAD: &str =
    select_messages!("sprag_message m WHERE entity = $1 AND part = $2 AND seq = ANY ($3::bigint[]) ORDER BY seq");

const DEPTH: &str =
    "SELECT entity, part, sum(messages)::bigint FROM sprag_depth WHERE entity = ANY ($1::int[]) GROUP BY entity, part";

/// Counts index entries, so the cost grows with the messages of the listed sessions. A lane without content can
/// exist until its next claim, and is no session.
const SESSIONS: &str = concat!(
    "SELECT lane, state, a.count, p.count, \
     (SELECT moved_at FROM sprag_message WHERE lane = l.lane AND part = 2 ORDER BY parked_as, seq LIMIT 1), locked \
     FROM (SELECT *, token IS NOT NULL AND ready_at > ",
    now!(once),
    " AS locked FROM sprag_lane WHERE lane >= $1 AND lane < $2 ORDER BY lane) l, \
     LATERAL (SELECT count(*) FROM sprag_message WHERE lane = l.lane AND part = 0 AND seq >= l.head) a, \
     LATERAL (SELECT count(*) FROM sprag_message WHERE lane = l.lane AND part = 2) p \
     WHERE locked OR state IS NOT NULL OR a.count + p.count > 0 ORDER BY lane LIMIT $3"
);

/// A cancelled message was never delivered, so duplicate detection forgets it.
macro_rules! cancel_where {
    ($condition:literal) => {
        concat!(
            "WITH cancelled AS (DELETE FROM sprag_message WHERE entity = $1 AND part = (SELECT 1) AND ",
            $condition,
            " RETURNING id_hash, seq), forgotten AS (DELETE FROM sprag_seen \
             WHERE id_hash = (SELECT id_hash FROM cancelled) AND seq = (SELECT seq FROM cancelled)) SELECT FROM cancelled"
        )
    };
}

// `(SELECT 1)` and `part + 0` keep the planner from scanning the index of all scheduled messages.
const CANCEL: &str = cancel_where!("seq = $2");
const CANCEL_BY_ID: &str =
    cancel_where!("seq = (SELECT min(seq) FROM sprag_message WHERE id_hash = $2 AND part + 0 = 1)");

const REMOVE: &str =
    "DELETE FROM sprag_message WHERE entity = $1 AND part = $2 AND seq = ANY ($3::bigint[]) RETURNING 1";

const REPLAY: &str = concat!(
    "UPDATE sprag_message SET part = $4::smallint, lane = $5, seq = DEFAULT, deliveries = 0, enqueued_at = now, \
     due_at = CASE WHEN $4 = 1 THEN now END, expires_at = now + $6, moved_at = NULL, reason = NULL, description = NULL \
     FROM (SELECT ",
    now!(),
    " AS now) clock WHERE entity = $1 AND part = $2 AND seq = $3 RETURNING 1"
);

async fn query(queues: &Queues, sql: &'static str, values: Vec<Value<'static>>) -> Result<Vec<Row>, Error> {
    queues.rows(sql, values).await.map_err(transport_error)
}

fn read_all<T, C: FromIterator<T>>(rows: &[Row], read: impl Fn(&Row) -> Result<T, Fault>) -> Result<C, Error> {
    rows.iter().map(read).collect::<Result<_, _>>().map_err(|fault| transport_error(fault.into()))
}

fn limit(max: usize) -> Value<'static> {
    Box::new(i64::try_from(max).unwrap_or(i64::MAX))
}

fn count(number: i64) -> u64 {
    number.max(0).cast_unsigned()
}

fn dead_part(letters: Letters) -> i16 {
    if letters == Letters::Transfer { part::TRANSFER } else { part::DEAD }
}

fn read_message(row: &Row, part: Part) -> Result<Peeked, Fault> {
    let text = |column: usize| row.read::<Option<Text<String>>>(column).map(|text| text.map(|it| it.0));
    let narrow = |number: i64| u32::try_from(number).unwrap_or(u32::MAX);
    let (session, body) = (text(8)?, row.read(10)?);
    let message = match codec::decode(row.read(9)?, body, session.as_deref()) {
        // Unreadable rows are dead-lettered with the error as their description. They must not fail the listing.
        Err(_) if part == Part::DeadLetters => Message {
            session_id: session.map(SessionId::from),
            body: Body::Data(Bytes::copy_from_slice(body)),
            ..Message::default()
        },
        decoded => decoded?,
    };
    Ok(Peeked {
        sequence: SequenceNumber(row.read(0)?),
        part,
        enqueued_at: Timestamp(row.read(1)?),
        delivery_count: narrow(row.read(2)?),
        parked_as: row.read::<Option<i64>>(3)?.map(narrow),
        moved_at: row.read::<Option<i64>>(4)?.map(Timestamp),
        dead_letter_reason: text(5)?,
        dead_letter_description: text(6)?,
        id_assigned: row.read(7)?,
        message,
    })
}

pub(super) async fn peek(
    queues: &Queues,
    name: &EntityName,
    part: Part,
    session: Option<&SessionId>,
    from: SequenceNumber,
    max: usize,
) -> Result<Vec<Peeked>, Error> {
    let (entity, letters) = queues.catalog().address(name)?;
    let (part, stored) = match part {
        Part::Active if letters == Letters::Own => (part, part::ACTIVE),
        Part::Scheduled => (part, part::SCHEDULED),
        Part::Parked => (part, part::PARKED),
        Part::Active | Part::DeadLetters => (Part::DeadLetters, dead_part(letters)),
    };
    if part == Part::DeadLetters {
        let query = HasMessages { entity: entity.id, part: stored, from: from.0 };
        if !query.submit(&queues.0.has_messages, &queues.0.pool).await.map_err(transport_error)? {
            return Ok(Vec::new());
        }
    }
    let (sql, values): (_, Vec<Value<'static>>) = match (part, session) {
        (Part::Active | Part::Parked, Some(session)) if entity.spec.requires_session => (
            if part == Part::Active { PEEK_ACTIVE } else { PEEK_PARKED },
            vec![Box::new(from.0), limit(max), Box::new(Lane::session(entity.id, session).0)],
        ),
        _ => (
            if session.is_some() && part != Part::Active { PEEK_INACTIVE } else { PEEK },
            vec![
                Box::new(from.0),
                limit(max),
                Box::new(entity.id),
                Box::new(stored),
                Box::new(session.cloned().map(Text)),
            ],
        ),
    };
    read_all(&query(queues, sql, values).await?, |row| read_message(row, part))
}

pub(super) async fn describe(queues: &Queues, entities: &[Arc<Entity>]) -> Result<Vec<EntityInfo>, Error> {
    let ids: Vec<_> = entities.iter().map(|entity| entity.id).collect();
    let rows = query(queues, DEPTH, vec![Box::new(ids)]).await?;
    let depths: HashMap<(i32, i16), u64> =
        read_all(&rows, |row| Ok(((row.read(0)?, row.read(1)?), count(row.read(2)?))))?;
    let info = |entity: &Arc<Entity>| {
        let depth = |part| depths.get(&(entity.id, part)).copied().unwrap_or(0);
        EntityInfo {
            name: entity.spec.name.clone(),
            requires_session: entity.spec.requires_session,
            lock_duration: entity.spec.lock_duration,
            max_delivery_count: entity.spec.max_delivery_count,
            active: depth(part::ACTIVE),
            scheduled: depth(part::SCHEDULED),
            parked: depth(part::PARKED),
            dead_letters: depth(part::DEAD) + depth(part::TRANSFER),
        }
    };
    Ok(entities.iter().map(info).collect())
}

pub(super) async fn sessions(queues: &Queues, lanes: Range<Vec<u8>>, max: usize) -> Result<Vec<SessionInfo>, Error> {
    let rows = query(queues, SESSIONS, vec![Box::new(lanes.start), Box::new(lanes.end), limit(max)]).await?;
    read_all(&rows, |row| {
        let session = Lane(row.read(0)?).session_id();
        Ok(SessionInfo {
            session: session.ok_or_else(|| Fault::Unreadable("a session id is not UTF-8".to_owned()))?,
            state: row.read::<Option<Vec<u8>>>(1)?.map(Bytes::from),
            is_state_known: true,
            active: count(row.read(2)?),
            parked: count(row.read(3)?),
            oldest_parked_at: row.read::<Option<i64>>(4)?.map(Timestamp),
            locked: row.read(5)?,
        })
    })
}

pub(super) async fn cancel(queues: &Queues, entity: i32, sequence: SequenceNumber) -> Result<bool, Error> {
    Ok(!query(queues, CANCEL, vec![Box::new(entity), Box::new(sequence.0)]).await?.is_empty())
}

pub(super) async fn cancel_by_id(queues: &Queues, entity: i32, id: &MessageId) -> Result<bool, Error> {
    Ok(!query(queues, CANCEL_BY_ID, vec![Box::new(entity), Box::new(routing::id_hash(entity, id))]).await?.is_empty())
}

pub(super) async fn remove(queues: &Queues, name: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error> {
    let (entity, letters) = queues.catalog().address(name)?;
    let sequences: Vec<_> = sequences.iter().map(|it| it.0).collect();
    let removed = query(queues, REMOVE, vec![Box::new(entity.id), Box::new(dead_part(letters)), Box::new(sequences)]);
    Ok(removed.await?.len() as u64)
}

/// Appends dead letters to their entity in their original order. One that lacks a required session id could never be
/// received, so it stays and is not counted.
pub(super) async fn replay(queues: &Queues, name: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error> {
    let (entity, letters) = queues.catalog().address(name)?;
    let sequences = Vec::from_iter(BTreeSet::from_iter(sequences.iter().map(|it| it.0)));
    let mut replayed = 0;
    for batch in sequences.chunks(REPLAY_BATCH) {
        let (target, batch) = (Arc::clone(&entity), batch.to_vec());
        let moved =
            queues.call(move |connection| Box::pin(replay_batch(connection, target, dead_part(letters), batch)));
        replayed += moved.await.map_err(transport_error)?;
        queues.0.wake.notify([entity.id]);
    }
    Ok(replayed)
}

async fn replay_batch(
    connection: Connection<'_>,
    entity: Arc<Entity>,
    from: i16,
    sequences: Vec<i64>,
) -> Result<u64, Fault> {
    let Entity { id, spec } = &*entity;
    // Nothing receives from a topic or a forwarding entity. As a due message, the letter is routed again.
    let is_routed = spec.passes_on();
    let to = if is_routed { part::SCHEDULED } else { part::ACTIVE };
    let (mut lanes, mut moves) = (Vec::new(), Vec::new());
    for row in connection.rows(READ_DEAD, &[id, &from, &sequences]).await? {
        let Peeked { sequence, message, .. } = read_message(&row, Part::DeadLetters)?;
        let lane = match &message.session_id {
            _ if !spec.requires_session => Lane::single(*id),
            Some(session) if check_session(session).is_ok() => Lane::session(*id, session),
            _ => continue,
        };
        lanes.extend((!is_routed).then(|| lane.clone()));
        let ttl = message.time_to_live.into_iter().chain(spec.default_ttl).min().map(millis);
        moves.push(Step {
            sql: REPLAY,
            values: vec![
                Box::new(id),
                Box::new(from),
                Box::new(sequence.0),
                Box::new(to),
                Box::new(lane.0),
                Box::new(ttl),
            ],
        });
    }
    let checked = [routing::check_sequence(vec![*id], &lanes)];
    let steps: Vec<_> = checked.into_iter().chain(change::lock(&lanes)).chain(moves).collect();
    Ok(connection.together(Around::Both, &steps).await?[1..].iter().flatten().count() as u64)
}

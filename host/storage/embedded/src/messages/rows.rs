//! Messages as rows: what the writer does to them.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use rusqlite::Connection;
use sprag_core::{
    ids::{MessageId, SequenceNumber, SessionId},
    message::{Message, Value},
    time::Timestamp,
};
use sprag_entities::{Entity, EntityIndex, Letters, Prepared, hash8, name_the_reason};
use sprag_transport::Error;

use crate::{
    codec,
    error::{ReadFailure, Stop},
    index::{Change, Detached, NEVER, Place, Slot},
    memory::cache::CachedMessage,
    writer::{Local, Tx},
};

const ACTIVE: i64 = 0;
pub(crate) const SCHEDULED: i64 = 1;
pub(crate) const PARKED: i64 = 2;
pub(crate) const DEAD: i64 = 3;
pub(crate) const DEFERRED: i64 = 4;
const DEAD_DEFERRED: i64 = 5;
pub(crate) const TRANSFER: i64 = 6;
const TRANSFER_DEFERRED: i64 = 7;
const ID_ASSIGNED: i64 = 1;

/// The place of a row with these values.
pub(crate) fn place_of(state: i64, due: Option<i64>, parked_as: Option<u32>) -> Place {
    match state {
        SCHEDULED => Place::Scheduled(due.unwrap_or(0)),
        PARKED => Place::Parked(parked_as.unwrap_or(0)),
        DEAD => Place::Dead,
        DEFERRED => Place::Deferred,
        DEAD_DEFERRED => Place::DeadDeferred,
        TRANSFER => Place::Transfer,
        TRANSFER_DEFERRED => Place::TransferDeferred,
        _ => Place::Active,
    }
}

/// Refuses what was meant for an entity that has been removed since.
pub(crate) fn alive(tx: &Tx<'_>, entity: EntityIndex) -> Result<(), Stop> {
    let target = &tx.topology.entities[entity];
    match target.is_gone() {
        true => Err(Error::NoSuchEntity(target.spec.name.clone()).into()),
        false => Ok(()),
    }
}

pub(crate) fn seen_before(
    tx: &Tx<'_>,
    target: &Entity,
    prepared: &Prepared,
    window: Duration,
) -> Result<Option<SequenceNumber>, Stop> {
    let since = tx.now.before(window).0;
    // Two rows go for each that comes, so the table stays as long as the window is busy.
    tx.execute(
        "DELETE FROM seen WHERE id IN (SELECT id FROM seen WHERE entity = ?1 AND at < ?2 ORDER BY at LIMIT 2)",
        (target.id, since),
    )?;
    tx.first(
        "SELECT seq FROM seen INDEXED BY seen_id WHERE id_hash = ?1 AND entity = ?2 AND at >= ?3 AND message_id = ?4",
        (prepared.id_hash, target.id, since, prepared.id().as_str()),
        |row| row.get(0).map(SequenceNumber),
    )
}

/// A scheduled message, or one of the host's own, by its id, dead letters apart.
pub(super) fn find_by_id(
    tx: &Tx<'_>,
    entity: EntityIndex,
    id_hash: i64,
    id: &MessageId,
    scheduled_only: bool,
) -> Result<Option<i64>, Stop> {
    let mut statement = tx.connection.prepare_cached(
        "SELECT seq, state, header FROM message WHERE id_hash = ?1 AND entity = ?2 AND state NOT IN (3, 5, 6, 7) AND seq NOT IN settled",
    )?;
    let mut rows = statement.query((id_hash, tx.topology.entities[entity].id))?;
    while let Some(row) = rows.next()? {
        let state: i64 = row.get(1)?;
        if scheduled_only && state != SCHEDULED {
            continue;
        }
        let header = row.get_ref(2)?.as_blob().map_err(rusqlite::Error::from)?;
        if codec::decode(header, &[], None).is_ok_and(|found| found.message_id.as_ref() == Some(id)) {
            return Ok(Some(row.get(0)?));
        }
    }
    Ok(None)
}

pub(crate) fn put_row(
    tx: &mut Tx<'_>,
    entity: EntityIndex,
    prepared: &Prepared,
    due: Option<i64>,
    lives: Option<Duration>,
    is_own: bool,
) -> Result<i64, Stop> {
    let target = &tx.topology.entities[entity];
    let seq = tx.local.next_sequence();
    let (state, place) = due.map_or((ACTIVE, Place::Active), |due| (SCHEDULED, Place::Scheduled(due)));
    let expires_at = lives.map(|lives| Timestamp(due.unwrap_or(tx.now.0)).after(lives).0).filter(|at| *at != NEVER);
    // Only these are looked up by id. A hash for the others would dirty a random index page on send and on completion.
    let id_hash = if is_own || due.is_some() { prepared.id_hash } else { 0 };
    let (header, body) = prepared.parts();
    tx.connection
        .prepare_cached(
            "INSERT INTO message (seq, entity, state, session, id_hash, enqueued_at, expires_at, due, deliveries, flags, size, header, body) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, 0, ?9, ?10, ?11, ?12)",
        )?
        .execute(rusqlite::params![
            seq,
            target.id,
            state,
            prepared.message.session_id.as_ref().map(SessionId::as_str),
            id_hash,
            tx.now.0,
            expires_at,
            due,
            if prepared.id_assigned { ID_ASSIGNED } else { 0 },
            prepared.size,
            header,
            body,
        ])?;
    if let Some(accepted) = prepared.enqueue_seq {
        tx.execute("UPDATE message SET enqueue_seq = ?2 WHERE seq = ?1", (seq, accepted))?;
    }
    let slot = Slot { seq, expires_at: expires_at.unwrap_or(NEVER), deliveries: 0, size: prepared.size };
    tx.change(Change::Insert { entity, session: prepared.message.session_id.clone(), slot, place });
    if place == Place::Active {
        let fresh = CachedMessage {
            message: Arc::clone(&prepared.message),
            enqueued_at: tx.now,
            id_assigned: prepared.id_assigned,
            parked_as: None,
            enqueue_seq: prepared.enqueue_seq,
            size: prepared.size,
        };
        tx.effects.fresh.push((seq, fresh));
    }
    Ok(seq)
}

/// Messages of at most so many bytes share a page with others. The limit on what waits to be swept bounds the room it takes: 2 MiB.
const SHARES_A_PAGE: u32 = 2_048;
/// So many rows that wait are swept.
const SWEEP_FROM: usize = 1_024;

/// The message is done. Its row goes at once, or, while the writer is busy and the row shares its page with others, a little later with them:
/// sessions end their messages in another order than they came, so that each page would be written again for each message that leaves it.
/// Half of what a busy engine wrote was that. Until then the number stands in `settled`, and the row is none.
pub(crate) fn end(tx: &mut Tx<'_>, seq: i64, size: u32) -> Result<(), Stop> {
    if !tx.is_busy || size > SHARES_A_PAGE {
        return delete(tx, seq);
    }
    tx.execute("INSERT OR IGNORE INTO settled (seq) VALUES (?1)", [seq])?;
    tx.local.settled = tx.local.settled.map(|waiting| waiting + 1);
    Ok(())
}

/// At the end of a group: deletes the rows that [`end`] has left, when there are many, or time.
pub(crate) fn sweep(connection: &Connection, local: &mut Local, is_busy: bool) -> rusqlite::Result<()> {
    let waiting = match local.settled {
        Some(waiting) => waiting,
        None => count_settled(connection)?,
    };
    local.settled = Some(waiting);
    if waiting == 0 || (is_busy && waiting < SWEEP_FROM) {
        return Ok(());
    }
    connection.prepare_cached("DELETE FROM message WHERE seq IN (SELECT seq FROM settled)")?.execute([])?;
    connection.prepare_cached("DELETE FROM settled")?.execute([])?;
    local.settled = Some(0);
    Ok(())
}

fn count_settled(connection: &Connection) -> rusqlite::Result<usize> {
    let count: i64 = connection.prepare_cached("SELECT count(*) FROM settled")?.query_row([], |row| row.get(0))?;
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

pub(crate) fn delete(tx: &mut Tx<'_>, seq: i64) -> Result<(), Stop> {
    tx.execute("DELETE FROM message WHERE seq = ?1", [seq])?;
    Ok(())
}

/// Makes a message a dead letter of one of the two kinds. How often it was handed over stays with it, for whoever asks why it died.
pub(crate) fn bury(
    tx: &mut Tx<'_>,
    slot: Slot,
    state: i64,
    reason: Option<&str>,
    description: Option<&str>,
) -> Result<(), Stop> {
    tx.execute(
        "UPDATE message SET state = ?5, moved_at = ?2, reason = ?3, description = ?4, expires_at = NULL, deliveries = ?6, parked_as = NULL \
         WHERE seq = ?1",
        (slot.seq, tx.now.0, reason, description.map(sprag_core::outcome::clip), state, slot.deliveries),
    )?;
    Ok(())
}

/// Set aside by a client.
pub(crate) fn defer(tx: &mut Tx<'_>, seq: i64, deliveries: u32, part: Letters) -> Result<(), Stop> {
    let state = match part {
        Letters::Own => DEFERRED,
        Letters::Dead => DEAD_DEFERRED,
        Letters::Transfer => TRANSFER_DEFERRED,
    };
    tx.execute(
        "UPDATE message SET state = ?2, deliveries = ?3, moved_at = coalesce(moved_at, ?4) WHERE seq = ?1",
        (seq, state, deliveries, tx.now.0),
    )?;
    Ok(())
}

/// Sets application properties of a message that is here already.
pub(crate) fn modify(tx: &mut Tx<'_>, seq: i64, properties: &[(Arc<str>, Value)]) -> Result<(), Stop> {
    if properties.is_empty() {
        return Ok(());
    }
    let Some(row) = read_row(tx.connection, seq).map_err(unreadable)? else { return Ok(()) };
    let mut message = row.message;
    message.properties.extend(properties.iter().cloned());
    let (header, _) = codec::encode(&message).map_err(|error| Error::Refused(error.to_string()))?;
    tx.execute("UPDATE message SET header = ?2 WHERE seq = ?1", (seq, header))?;
    Ok(())
}

/// A change of place: the row stays as it is.
pub(crate) fn park(tx: &mut Tx<'_>, seq: i64, number: u32) -> Result<(), Stop> {
    tx.execute("UPDATE message SET state = 2, parked_as = ?2, moved_at = ?3 WHERE seq = ?1", (seq, number, tx.now.0))?;
    Ok(())
}

/// Takes a scheduled message back. False: there is none.
pub(crate) fn cancel(tx: &mut Tx<'_>, entity: EntityIndex, seq: i64) -> Result<bool, Stop> {
    let target = &tx.topology.entities[entity];
    let id_hash = tx.first(
        "DELETE FROM message WHERE seq = ?1 AND entity = ?2 AND state = 1 RETURNING id_hash",
        (seq, target.id),
        |row| row.get::<_, i64>(0),
    )?;
    let Some(id_hash) = id_hash else { return Ok(false) };
    // It was never delivered: sending it again is not a duplicate.
    tx.execute(
        "DELETE FROM seen INDEXED BY seen_id WHERE id_hash = ?1 AND entity = ?2 AND seq = ?3",
        (id_hash, target.id, seq),
    )?;
    tx.change(Change::Unscheduled { seq, active: None });
    Ok(true)
}

pub(crate) fn cancel_by_id(tx: &mut Tx<'_>, entity: EntityIndex, id: &MessageId) -> Result<bool, Stop> {
    match find_by_id(tx, entity, hash8(id.as_str()), id, true)? {
        Some(seq) => cancel(tx, entity, seq),
        None => Ok(false),
    }
}

/// Deletes a dead letter.
pub(crate) fn remove_dead(tx: &mut Tx<'_>, message: &Detached) -> Result<bool, Stop> {
    Ok(tx.execute("DELETE FROM message WHERE seq = ?1", [message.slot.seq])? > 0)
}

/// Makes a dead letter active under a new number. Returns false if it is gone, or if it lacks the session id without
/// which no receiver could reach it.
pub(crate) fn replay(tx: &mut Tx<'_>, message: &Detached) -> Result<bool, Stop> {
    let (spec, seq) = (&tx.topology.entities[message.entity].spec, message.slot.seq);
    let Some(row) = read_row(tx.connection, seq).map_err(unreadable)? else { return Ok(false) };
    let session = row.message.session_id;
    let has_session = session.as_ref().is_some_and(|id| sprag_entities::check_session(id).is_ok());
    if spec.requires_session && !has_session && !spec.passes_on() {
        return Ok(false);
    }
    let expires_at = row.message.time_to_live.into_iter().chain(spec.default_ttl).min().map(|ttl| tx.now.after(ttl).0);
    let new = tx.local.next_sequence();
    tx.execute(
        "UPDATE message SET seq = ?2, state = 0, moved_at = NULL, reason = NULL, description = NULL, enqueued_at = ?3, expires_at = ?4, \
         deliveries = 0 WHERE seq = ?1",
        (seq, new, tx.now.0, expires_at),
    )?;
    let slot = Slot { seq: new, expires_at: expires_at.unwrap_or(NEVER), deliveries: 0, size: row.size };
    tx.change(Change::Insert { entity: message.entity, session, slot, place: Place::Active });
    Ok(true)
}

pub(crate) fn unreadable(failure: ReadFailure) -> Stop {
    Stop::Unavailable(failure.to_string())
}

pub(crate) fn set_session_state(
    tx: &mut Tx<'_>,
    entity: EntityIndex,
    session: &SessionId,
    state: Option<&Bytes>,
) -> Result<(), Stop> {
    let id = tx.topology.entities[entity].id;
    match state {
        Some(state) => tx.execute(
            "INSERT OR REPLACE INTO session (entity, session, state, updated_at) VALUES (?1, ?2, ?3, ?4)",
            (id, session.as_str(), &state[..], tx.now.0),
        )?,
        None => tx.execute("DELETE FROM session WHERE entity = ?1 AND session = ?2", (id, session.as_str()))?,
    };
    tx.change(Change::State { entity, session: session.clone(), state: state.cloned(), at: tx.now.0 });
    Ok(())
}

/// A message's row, whole.
pub(crate) struct MessageRow {
    pub(crate) state: i64,
    pub(crate) enqueued_at: Timestamp,
    pub(crate) id_assigned: bool,
    pub(crate) parked_as: Option<u32>,
    pub(crate) moved_at: Option<Timestamp>,
    pub(crate) reason: Option<String>,
    pub(crate) description: Option<String>,
    pub(crate) size: u32,
    pub(crate) enqueue_seq: Option<i64>,
    pub(crate) expires_at: Option<i64>,
    pub(crate) message: Message,
}

/// A dead letter is delivered with its reason among its properties.
impl From<MessageRow> for CachedMessage {
    fn from(row: MessageRow) -> Self {
        let MessageRow { mut message, enqueued_at, id_assigned, parked_as, enqueue_seq, size, .. } = row;
        name_the_reason(&mut message, row.reason.as_deref(), row.description.as_deref());
        Self { message: Arc::new(message), enqueued_at, id_assigned, parked_as, enqueue_seq, size }
    }
}

pub(crate) fn read_row(connection: &Connection, seq: i64) -> Result<Option<MessageRow>, ReadFailure> {
    let mut statement = connection.prepare_cached(
        "SELECT state, session, enqueued_at, flags, parked_as, moved_at, reason, description, size, header, body, \
         enqueue_seq, expires_at FROM message WHERE seq = ?1",
    )?;
    let mut rows = statement.query([seq])?;
    let Some(row) = rows.next()? else { return Ok(None) };
    let parts = || -> rusqlite::Result<_> {
        Ok((row.get_ref(9)?.as_blob()?, row.get_ref(10)?.as_blob()?, row.get_ref(1)?.as_str_or_null()?))
    };
    let (header, body, session) = parts()?;
    Ok(Some(MessageRow {
        state: row.get(0)?,
        enqueued_at: Timestamp(row.get(2)?),
        id_assigned: row.get::<_, i64>(3)? & ID_ASSIGNED != 0,
        parked_as: row.get(4)?,
        moved_at: row.get::<_, Option<i64>>(5)?.map(Timestamp),
        reason: row.get(6)?,
        description: row.get(7)?,
        size: row.get(8)?,
        enqueue_seq: row.get(11)?,
        expires_at: row.get(12)?,
        message: codec::decode(header, body, session)?,
    }))
}

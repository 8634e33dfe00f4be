//! Erases the messages and records of sessions. `compact` then removes what SQLite leaves of them in the files.

use rusqlite::Connection;
use sprag_core::ids::{EndpointName, EntityName, EventId, SessionId};
use sprag_engine::{Eraser, QueueCounts, Selection};
use sprag_entities::{EntityIndex, Topology};
use sprag_macros::async_trait;
use sprag_store::{
    Erase, Error,
    query::{Listing, Page, RecordingRow, RecordingScope},
};

use crate::{
    Engine, codec, erasure_reads,
    error::{ReadFailure, Stop},
    id_hash::id_hash,
    index::{Change, Detached, Index, Place},
    messages, purge,
    session_messages::{ACTIVE_KEY, WITH_KEYS},
    writer::{Queued, Tx},
};

/// A selected row of `message`.
struct Found {
    seq: i64,
    entity: EntityIndex,
    session: Option<SessionId>,
    place: Place,
}

/// What one pass deletes.
#[derive(Default)]
struct Plan {
    detached: Vec<Detached>,
    /// Messages that workers hold. Their rows are deleted at once, because a crash would otherwise redeliver them.
    held: Vec<i64>,
    scheduled: Vec<i64>,
    states: Vec<(EntityIndex, SessionId)>,
}

#[async_trait]
impl Eraser for Engine {
    async fn count_messages(&self, selection: &Selection) -> Result<QueueCounts, Error> {
        let mut counts = QueueCounts::default();
        self.find_selected(selection).await?.iter().for_each(|found| count(&mut counts, selection, found));
        let topology = self.shared.topology();
        counts.session_states = stored_states(&self.shared.index.lock(), &topology, selection).len() as u64;
        Ok(counts)
    }

    async fn locate_sessions(&self, selection: &Selection) -> Result<Vec<(SessionId, EntityName)>, Error> {
        let found = self.find_selected(selection).await?;
        let topology = self.shared.topology();
        let locate = |it: Found| Some((it.session?, topology.entities[it.entity].spec.name.clone()));
        Ok(found.into_iter().filter_map(locate).collect())
    }

    async fn erase_messages(&self, selection: &Selection) -> Result<QueueCounts, Error> {
        self.shared.refuse_when_closed()?;
        let (found, mut counts) = (self.find_selected(selection).await?, QueueCounts::default());
        let topology = self.shared.topology();
        // Nothing is awaited from here until the command is queued, so a cancelled call leaves no message detached.
        let plan = self.shared.with_index(|index| plan(index, &topology, selection, &found, &mut counts));
        found.iter().for_each(|found| self.shared.cache.lock().remove(found.seq));
        let undo = plan.detached.iter().map(|message| Change::PutBack { message: message.clone() }).collect();
        let (sessions, bytes) = (Vec::from_iter(selection.sessions.iter().cloned()), 64 * found.len());
        let endpoints = serde_json::json!(selection.named_endpoints()).to_string();
        let (queued, reply) = Queued::new(bytes, move |tx| apply(tx, &plan, &sessions, &endpoints));
        self.shared.queue.push_now(queued.with_undo(undo));
        self.shared.result(reply).await?;
        Ok(counts)
    }
}

impl Engine {
    async fn find_selected(&self, selection: &Selection) -> Result<Vec<Found>, ReadFailure> {
        let (topology, selection) = (self.shared.topology(), selection.clone());
        self.shared.read_long(move |connection| find(connection, &topology, &selection)).await
    }
}

/// Scans the active messages. Indexing those by session too would slow down every send.
fn find(connection: &Connection, topology: &Topology, selection: &Selection) -> Result<Vec<Found>, ReadFailure> {
    let mut sessions = selection.caused_sessions();
    sessions.extend(selection.sessions.iter().map(SessionId::as_str));
    let mut keys = Vec::from_iter(sessions.into_iter().map(serde_json::Value::from));
    keys.push(ACTIVE_KEY.into());
    let mut statement = connection.prepare_cached(&format!(
        "SELECT seq, entity, session, state, header FROM ({WITH_KEYS}) CROSS JOIN message USING (seq) \
         WHERE coalesce(session, '') IN (SELECT value FROM json_each(?1)) AND seq NOT IN settled ORDER BY +seq"
    ))?;
    let mut rows = statement.query([serde_json::Value::from(keys).to_string()])?;
    let mut found = Vec::new();
    while let Some(row) = rows.next()? {
        let (id, session): (i64, Option<String>) = (row.get(1)?, row.get(2)?);
        let Some(entity) = topology.entities.iter().position(|it| it.id == id && !it.is_gone()) else { continue };
        let (session, place) = (session.map(SessionId::from), messages::place_of(row.get(3)?, None, None));
        let header = row.get_ref(4)?.as_blob().map_err(rusqlite::Error::from)?;
        // A parked message is counted in the state of its own session.
        let is_caused = || {
            let message = codec::decode(header, &[], session.as_ref().map(SessionId::as_str));
            !place.is_parked() && message.is_ok_and(|it| selection.is_caused(&topology.entities[entity].spec.name, &it))
        };
        let is_own = selection.has_session(session.as_ref()) && selection.covers(&topology.entities[entity].spec.name);
        if is_own || is_caused() {
            found.push(Found { seq: row.get(0)?, entity, session, place });
        }
    }
    Ok(found)
}

fn count(counts: &mut QueueCounts, selection: &Selection, found: &Found) {
    *match found.place {
        _ if !selection.has_session(found.session.as_ref()) => &mut counts.caused,
        Place::Active => &mut counts.active,
        Place::Scheduled(_) => &mut counts.scheduled,
        Place::Parked(_) => &mut counts.parked,
        Place::Deferred => &mut counts.deferred,
        Place::Dead | Place::DeadDeferred | Place::Transfer | Place::TransferDeferred => &mut counts.dead_letters,
    } += 1;
}

fn plan(
    index: &mut Index,
    topology: &Topology,
    selection: &Selection,
    found: &[Found],
    counts: &mut QueueCounts,
) -> Plan {
    let mut plan = Plan::default();
    for it in found {
        let is_source = selection.is_source(&topology.entities[it.entity].spec.name);
        if matches!(it.place, Place::Scheduled(_)) {
            plan.scheduled.push(it.seq);
        } else if let Some(message) = index.detach_for_erasure(it.entity, it.session.as_ref(), it.seq, is_source) {
            plan.detached.push(message);
        } else {
            if index.is_held_erased(it.entity, it.session.as_ref(), it.seq) {
                plan.held.push(it.seq);
            }
            counts.in_flight += 1;
            continue;
        }
        count(counts, selection, it);
    }
    plan.states = stored_states(index, topology, selection);
    let is_erased_source = |name: &EntityName| selection.is_source(name) && selection.covers(name);
    for (entity, stored) in topology.entities.iter().enumerate().filter(|(_, it)| is_erased_source(&it.spec.name)) {
        // A held message has no row after the first pass, but its handler may still be running.
        if !stored.is_gone() {
            counts.in_flight += index.count_held_erased(entity) as u64;
        }
        for session in selection.sessions.iter().filter(|it| !stored.is_gone() && index.has_holder(entity, it)) {
            counts.in_flight += 1;
            // The worker has read this state, and writes it only when it changes.
            plan.states.retain(|(at, id)| (*at, id) != (entity, session));
        }
    }
    counts.session_states = plan.states.len() as u64;
    plan
}

fn stored_states(index: &Index, topology: &Topology, selection: &Selection) -> Vec<(EntityIndex, SessionId)> {
    let covered = (0..topology.entities.len()).filter(|entity| selection.covers(&topology.entities[*entity].spec.name));
    let all = covered.flat_map(|entity| selection.sessions.iter().map(move |id| (entity, id)));
    all.filter(|(entity, id)| index.entities[*entity].sessions.get(*id).is_some_and(|it| it.state.is_some()))
        .map(|(entity, id)| (entity, id.clone()))
        .collect()
}

/// The ids of the endpoints in the JSON array `?2`, or of all if it is empty.
macro_rules! selected_endpoints {
    () => {
        "(SELECT id FROM endpoint WHERE ?2 = '[]' OR name IN (SELECT value FROM json_each(?2)))"
    };
}

fn apply(tx: &mut Tx<'_>, plan: &Plan, sessions: &[SessionId], endpoints: &str) -> Result<(), Stop> {
    for message in &plan.detached {
        tx.execute("DELETE FROM message WHERE seq = ?1", [message.slot.seq])?;
        tx.change(Change::Moved { message: message.clone(), to: None });
    }
    for &seq in &plan.held {
        tx.execute("DELETE FROM message WHERE seq = ?1", [seq])?;
    }
    for &seq in &plan.scheduled {
        // One that has come due meanwhile has a new number, and the next pass finds it.
        if tx.execute("DELETE FROM message WHERE seq = ?1 AND state = ?2", (seq, messages::SCHEDULED))? > 0 {
            tx.change(Change::Unscheduled { seq, active: None });
        }
    }
    for (entity, session) in &plan.states {
        messages::set_session_state(tx, *entity, session, None)?;
    }
    for session in sessions {
        // The index starts with the endpoint.
        let sql = concat!("DELETE FROM sprag_fence WHERE session = ?1 AND endpoint IN ", selected_endpoints!());
        tx.execute(sql, [session.as_str(), endpoints])?;
    }
    Ok(())
}

impl Engine {
    /// Calls `change` with the row id of each event that exists, in one transaction.
    async fn change_events(
        &self,
        endpoint: &EndpointName,
        ids: &[EventId],
        change: fn(&Tx<'_>, i64) -> Result<(), Stop>,
    ) -> Result<(), Error> {
        const FIND: &str =
            "SELECT id FROM event INDEXED BY event_hash WHERE hash = ?1 AND endpoint = ?2 AND event_id = ?3";
        let name = endpoint.clone();
        let ids = ids.to_vec();
        let changed = self.shared.write(256 * ids.len(), move |tx| {
            let endpoint = tx.local.endpoint(tx.connection, &name)?;
            for id in &ids {
                let key = (id_hash(name.as_str(), id.as_str()), endpoint, id.as_str());
                if let Some(event) = tx.first(FIND, key, |row| row.get(0))? {
                    change(tx, event)?;
                }
            }
            Ok(())
        });
        Ok(changed.await?)
    }
}

#[async_trait]
impl Erase for Engine {
    async fn erase_events(&self, endpoint: &EndpointName, ids: &[EventId]) -> Result<(), Error> {
        self.change_events(endpoint, ids, purge::delete_event).await
    }

    async fn recordings(&self, scope: RecordingScope, page: &Page) -> Result<Listing<RecordingRow>, Error> {
        let page = page.clone();
        Ok(self.shared.read_long(move |db| erasure_reads::recordings(db, scope, &page)).await?)
    }

    async fn find_call_records(
        &self,
        endpoint: &EndpointName,
        owners: &[String],
    ) -> Result<Option<Vec<String>>, Error> {
        let endpoint = endpoint.clone();
        let owners = owners.to_vec();
        Ok(Some(self.shared.read_long(move |db| erasure_reads::call_records(db, &endpoint, &owners)).await?))
    }

    async fn erase_recordings(&self, endpoint: &EndpointName, ids: &[EventId]) -> Result<(), Error> {
        const ERASE: &str = "UPDATE kept SET recording = NULL WHERE event = ?1";
        self.change_events(endpoint, ids, |tx, event| tx.execute(ERASE, [event]).map(drop)).await
    }

    async fn count_actions(&self, session: &SessionId, endpoints: &[EndpointName]) -> Result<u64, Error> {
        let sql = concat!("SELECT count(*) FROM action WHERE session = ?1 AND +endpoint IN ", selected_endpoints!());
        let values = [session.to_string(), serde_json::json!(endpoints).to_string()];
        let count = self.shared.read_long(move |db| Ok(db.query_row(sql, values, |row| row.get::<_, i64>(0))?));
        Ok(count.await?.unsigned_abs())
    }

    async fn erase_actions(&self, session: &SessionId, endpoints: &[EndpointName]) -> Result<u64, Error> {
        let sql = concat!("DELETE FROM action WHERE session = ?1 AND +endpoint IN ", selected_endpoints!());
        let (session, endpoints) = (session.clone(), serde_json::json!(endpoints).to_string());
        Ok(self.shared.write(256, move |tx| tx.execute(sql, [session.as_str(), &endpoints])).await? as u64)
    }

    async fn erase_outbox(&self, ids: &[i64]) -> Result<u64, Error> {
        let sql = "DELETE FROM outbox WHERE id IN (SELECT value FROM json_each(?1)) AND claimed_until <= ?2";
        let list = serde_json::json!(ids).to_string();
        let erased = self.shared.write(64 * ids.len(), move |tx| {
            tx.local.outbox_used = None;
            tx.execute(sql, (&list, tx.now.0))
        });
        Ok(erased.await? as u64)
    }
}

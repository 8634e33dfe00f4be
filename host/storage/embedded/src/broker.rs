//! [`Transport`] on the engine.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use sprag_clock::Instant;
use sprag_core::{
    ids::{EntityName, MessageId, SequenceNumber, SessionId},
    message::{Delivery, LockToken, Message, Origin},
};
use sprag_transport::{
    EntityInfo, EntityMonitor, Error, MessageBrowser, MessageReceiver, MessageSender, Part, Peeked, Place, Receipt,
    Session, SessionInfo, Settlement,
};
use tokio::sync::Notify;

use crate::{
    Engine,
    cache::CachedMessage,
    capacity,
    entity::{Address, EntityIndex, EntityKind, Letters, TRANSFER_DEAD_LETTER_SUFFIX, Topology},
    error::Stop,
    index::{Accept, CameFrom, Change, Handed, Index, Sess, Shut, Slot},
    messages::{self, Prepared},
    session::Handle,
    shared::{Shared, Snapshot},
    writer::Tx,
};

/// Waits for a wake after a look that found nothing, and looks again. None after `wait`.
pub(crate) async fn look_until<T, E>(
    wake: &Notify,
    wait: Duration,
    mut look: impl FnMut() -> Result<Option<T>, E>,
) -> Result<Option<T>, E> {
    if wait.is_zero() {
        return look();
    }
    let deadline = Instant::now() + wait;
    loop {
        // Listening begins before the look, so what comes between the two is not missed.
        let woken = wake.notified();
        tokio::pin!(woken);
        woken.as_mut().enable();
        if let Some(found) = look()? {
            return Ok(Some(found));
        }
        if tokio::time::timeout_at(deadline, woken).await.is_err() {
            return look();
        }
    }
}

fn shut_error(shut: Shut, name: &EntityName) -> Error {
    match shut {
        Shut::Gone => Error::NoSuchEntity(name.clone()),
        Shut::Disabled => {
            Error::Refused(format!("nothing can be received from {name} while its status disables receiving"))
        }
        Shut::Forwards => Error::Refused(format!("nothing can be received from {name}: its messages are forwarded")),
    }
}

impl Shared {
    /// The message of a hand-over, from the cache or from the file.
    pub(crate) fn load(&self, snapshot: &mut Snapshot<'_>, seq: i64) -> Result<CachedMessage, Error> {
        if let Some(cached) = self.cache.lock().get(seq) {
            return Ok(cached);
        }
        let row = messages::read_row(snapshot.connection()?, seq)?;
        let row = row.ok_or_else(|| Error::Unavailable(format!("message {seq} is not in the file")))?;
        let mut message = row.message;
        let is_dead = matches!(
            row.state,
            messages::DEAD | messages::DEAD_DEFERRED | messages::TRANSFER | messages::TRANSFER_DEFERRED
        );
        if is_dead {
            messages::name_the_reason(&mut message, row.reason.as_deref(), row.description.as_deref());
        }
        Ok(CachedMessage {
            message: Arc::new(message),
            enqueued_at: row.enqueued_at,
            id_assigned: row.id_assigned,
            parked_as: row.parked_as,
            enqueue_seq: row.enqueue_seq,
            size: row.size,
        })
    }

    pub(crate) fn delivery(
        &self,
        snapshot: &mut Snapshot<'_>,
        handed: Handed,
        origin: Origin,
        max_delivery_count: u32,
    ) -> Result<Delivery, Error> {
        let loaded = self.load(snapshot, handed.slot.seq)?;
        Ok(Delivery {
            sequence: SequenceNumber(handed.slot.seq),
            origin,
            lock: LockToken(handed.lock),
            delivery_count: handed.slot.deliveries,
            max_delivery_count,
            enqueued_at: loaded.enqueued_at,
            parked_as: loaded.parked_as,
            id_assigned: loaded.id_assigned,
            message: loaded.message,
        })
    }

    /// Reads a locked message without a session. An unreadable one returns to its queue for another try.
    pub(crate) fn read_locked(
        &self,
        snapshot: &mut Snapshot<'_>,
        at: Address,
        handed: Handed,
    ) -> Result<Delivery, Error> {
        let topology = self.topology();
        let spec = &topology.entities[at.entity].spec;
        let limit = if at.is_dead() { u32::MAX } else { spec.max_delivery_count };
        self.delivery(snapshot, handed, Origin::Main, limit).inspect_err(|error| {
            let back = self.with_index(|index| index.unhand_plain(at, handed.lock, true, Instant::now()));
            tracing::error!(entity = %spec.name, sequence = handed.slot.seq, %error, given_back = back.is_ok(), "a message cannot be read");
        })
    }

    /// Settlements that end a message go to the writer; the others change the index only.
    pub(crate) async fn settle_plain(&self, at: Address, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let now = Instant::now();
        let counts = matches!(settlement, Settlement::Abandon);
        if matches!(settlement, Settlement::Abandon | Settlement::Release) {
            return self.with_index_flushed(|index| index.unhand_plain(at, lock.0, counts, now)).await;
        }
        let pinned = self.with_index(|index| index.pin_plain(at, lock.0, now))?;
        Ok(self.settle(pinned, settlement.into()).await?)
    }
}

fn session_entity(topology: &Topology, name: &EntityName) -> Result<EntityIndex, Error> {
    match topology.address(name)? {
        Address { entity, part: Letters::Own } if topology.entities[entity].spec.kind == EntityKind::Topic => {
            Err(Error::Refused(format!("{name} is a topic: receive from one of its subscriptions")))
        }
        Address { entity, part: Letters::Own } if topology.entities[entity].spec.requires_session => Ok(entity),
        _ => Err(Error::Refused(format!("{name} has no sessions"))),
    }
}

fn plain_entity(topology: &Topology, name: &EntityName) -> Result<Address, Error> {
    let at = topology.address(name)?;
    let spec = &topology.entities[at.entity].spec;
    if spec.kind == EntityKind::Topic {
        return Err(Error::Refused(format!("{name} is a topic: receive from one of its subscriptions")));
    }
    if spec.requires_session && !at.is_dead() {
        return Err(Error::Refused(format!("{name} requires sessions: accept one to receive from it")));
    }
    Ok(at)
}

impl Engine {
    /// Locks up to `max` messages of an entity without sessions, and does not read them yet.
    pub(crate) async fn lock_messages(
        &self,
        source: &EntityName,
        max: usize,
        wait: Duration,
    ) -> Result<(Address, Vec<Handed>), Error> {
        let at = plain_entity(&self.shared.topology(), source)?;
        let _in_use = self.shared.using(at.entity);
        let wake = self.shared.with_index(|index| Arc::clone(&index.plain(at).wake));
        let found = look_until(&wake, wait, || {
            self.shared.refuse_when_closed()?;
            let wall = sprag_clock::now().0;
            let handed = self.shared.with_index(|index| {
                index.open(at).map_err(|shut| shut_error(shut, source))?;
                Ok::<_, Error>(index.take_plain(at, max.max(1), Instant::now(), wall))
            })?;
            Ok::<_, Error>((!handed.is_empty()).then_some(handed))
        });
        Ok((at, found.await?.unwrap_or_default()))
    }

    /// Locks up to `max` sessions, longest waiting first, as soon as there is one.
    pub(crate) async fn accept_sessions(
        &self,
        source: &EntityName,
        max: usize,
        wait: Duration,
    ) -> Result<Vec<Handle>, Error> {
        let entity = session_entity(&self.shared.topology(), source)?;
        let _in_use = self.shared.using(entity);
        let wake = self.shared.with_index(|index| Arc::clone(&index.entities[entity].wake));
        let found = look_until(&wake, wait, || {
            self.shared.refuse_when_closed()?;
            self.shared.with_index(|index| {
                index.open(Address::own(entity)).map_err(|shut| shut_error(shut, source))?;
                let now = Instant::now();
                let accepted: Vec<_> = std::iter::from_fn(|| index.accept_next(entity, now)).take(max).collect();
                Ok::<_, Error>((!accepted.is_empty()).then_some(accepted))
            })
        });
        let accepted = found.await?.unwrap_or_default().into_iter();
        Ok(accepted.map(|(session, token, wake)| Handle::new(&self.shared, entity, session, token, wake)).collect())
    }

    /// Takes dead letters out to do something else with them. Answers how many there were.
    async fn end_dead_letters(
        &self,
        entity: &EntityName,
        sequences: &[SequenceNumber],
        how: fn(&mut Tx<'_>, Address, i64) -> Result<bool, Stop>,
    ) -> Result<u64, Error> {
        let mut at = self.shared.topology().address(entity)?;
        if !at.is_dead() {
            at.part = Letters::Dead;
        }
        // What somebody is just receiving stays with them.
        let taken = self.shared.with_index(|index| {
            let take = |sequence: &SequenceNumber| index.take_dead(at, sequence.0);
            sequences.iter().filter_map(take).collect::<Vec<_>>()
        });
        let undo = vec![Change::NotReplayed { at, slots: taken.clone() }];
        let ended = self.shared.write_detached(256 * taken.len(), undo, move |tx| {
            let mut count = 0;
            for slot in &taken {
                if how(tx, at, slot.seq)? {
                    count += 1;
                } else {
                    tx.changes.push(Change::NotReplayed { at, slots: vec![*slot] });
                }
            }
            Ok(count)
        });
        let ended = ended.await;
        let mut cache = self.shared.cache.lock();
        sequences.iter().for_each(|sequence| cache.remove(sequence.0));
        Ok(ended?)
    }
}

#[async_trait]
impl MessageReceiver for Engine {
    fn keep_exhausted(&self, source: &EntityName) {
        // Receiving from an unknown source reports the error.
        if let Ok(at) = self.shared.topology().address(source) {
            self.shared.with_index(|index| index.entities[at.entity].keeps_exhausted = true);
        }
    }

    async fn accept_next(&self, source: &EntityName, wait: Duration) -> Result<Option<Arc<dyn Session>>, Error> {
        Ok(self.accept_sessions(source, 1, wait).await?.pop().map(|session| Arc::new(session) as _))
    }

    async fn accept(
        &self,
        source: &EntityName,
        session: &SessionId,
        wait: Duration,
    ) -> Result<Arc<dyn Session>, Error> {
        let entity = session_entity(&self.shared.topology(), source)?;
        crate::entity::check_session(session).map_err(Error::Refused)?;
        self.shared.refuse_when_closed()?;
        let deadline = Instant::now() + wait;
        loop {
            let accept = || {
                self.shared.with_index(|index| {
                    index.open(Address::own(entity)).map_err(|shut| shut_error(shut, source))?;
                    Ok::<_, Error>(index.accept(entity, session, Instant::now()))
                })
            };
            let waiters = match accept()? {
                Accept::Got { token, wake } => {
                    return Ok(Arc::new(Handle::new(&self.shared, entity, session.clone(), token, wake)));
                }
                Accept::Held { waiters, .. } => waiters,
            };
            let woken = waiters.notified();
            tokio::pin!(woken);
            woken.as_mut().enable();
            if let Accept::Got { token, wake } = accept()? {
                return Ok(Arc::new(Handle::new(&self.shared, entity, session.clone(), token, wake)));
            }
            if tokio::time::timeout_at(deadline, woken).await.is_err() {
                return Err(Error::SessionHeld(session.clone()));
            }
        }
    }

    async fn receive(&self, source: &EntityName, max: usize, wait: Duration) -> Result<Vec<Delivery>, Error> {
        let (at, found) = self.lock_messages(source, max, wait).await?;
        let (mut snapshot, mut deliveries, mut failed) = (self.shared.snapshot(), Vec::new(), None);
        for handed in found {
            match self.shared.read_locked(&mut snapshot, at, handed) {
                Ok(delivery) => deliveries.push(delivery),
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) if deliveries.is_empty() => Err(error),
            _ => Ok(deliveries),
        }
    }

    async fn renew(&self, source: &EntityName, lock: LockToken) -> Result<Duration, Error> {
        let at = plain_entity(&self.shared.topology(), source)?;
        self.shared.with_index(|index| index.renew_plain(at, lock.0, Instant::now()))
    }

    async fn settle(&self, source: &EntityName, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let at = plain_entity(&self.shared.topology(), source)?;
        self.shared.settle_plain(at, lock, settlement).await
    }
}

#[async_trait]
impl MessageSender for Engine {
    async fn send(&self, entity: &EntityName, messages: Vec<Message>) -> Result<Vec<SequenceNumber>, Error> {
        Ok(self.send_with_receipts(entity, messages).await?.iter().map(|receipt| receipt.sequence).collect())
    }

    fn call_support(&self) -> Option<&dyn sprag_transport::CallSupport> {
        Some(self)
    }

    async fn send_with_receipts(&self, entity: &EntityName, messages: Vec<Message>) -> Result<Vec<Receipt>, Error> {
        let topology = self.shared.topology();
        let at = topology.position(entity).ok_or_else(|| Error::NoSuchEntity(entity.clone()))?;
        let spec = &topology.entities[at].spec;
        spec.check_destination()?;
        topology.entities[at].touch(sprag_clock::now());
        let prepared = messages
            .into_iter()
            .map(|message| {
                let prepared = Prepared::new(message)?;
                self.shared.check_sent(spec, &prepared)?;
                Ok(prepared)
            })
            .collect::<Result<Vec<_>, Error>>()?;
        let bytes = prepared.iter().map(Prepared::bytes).sum();
        let sent = self.shared.write(bytes, move |tx| {
            capacity::check_room(tx, at, prepared.iter().map(|message| u64::from(message.size)).sum())?;
            prepared.iter().map(|message| tx.send_with_receipt(at, message)).collect::<Result<Vec<_>, Stop>>()
        });
        Ok(sent.await?)
    }

    async fn enqueue(&self, source: &EntityName, message: Message) -> Result<(), Error> {
        let topology = self.shared.topology();
        let at = topology.position(source).ok_or_else(|| Error::NoSuchEntity(source.clone()))?;
        let prepared = Prepared::new(message)?;
        // The host's own messages carry what their originals did, so size is not looked at.
        topology.entities[at].spec.accepts(&prepared.message, 0)?;
        let put = self.shared.write(prepared.bytes(), move |tx| messages::enqueue(tx, at, &prepared));
        put.await?;
        Ok(())
    }

    async fn cancel_scheduled(&self, entity: &EntityName, sequence: SequenceNumber) -> Result<(), Error> {
        let at = self.shared.topology().position(entity).ok_or_else(|| Error::NoSuchEntity(entity.clone()))?;
        let missing = Error::NoSuchScheduled(sequence, entity.clone());
        match self.shared.write(64, move |tx| messages::cancel(tx, at, sequence.0)).await? {
            true => Ok(()),
            false => Err(missing),
        }
    }

    async fn cancel_scheduled_id(&self, source: &EntityName, id: &MessageId) -> Result<bool, Error> {
        let at = self.shared.topology().position(source).ok_or_else(|| Error::NoSuchEntity(source.clone()))?;
        let id = id.clone();
        Ok(self.shared.write(64, move |tx| messages::cancel_by_id(tx, at, &id)).await?)
    }

    fn max_message_size(&self, entity: &EntityName) -> Option<u64> {
        let topology = self.shared.topology();
        topology.position(entity).map(|at| topology.entities[at].spec.max_message_size)
    }

    async fn replay_dead_letters(&self, entity: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error> {
        self.end_dead_letters(entity, sequences, messages::replay).await
    }

    async fn remove_dead_letters(&self, entity: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error> {
        self.end_dead_letters(entity, sequences, messages::remove_dead).await
    }
}

#[async_trait]
impl MessageBrowser for Engine {
    async fn peek(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        from: SequenceNumber,
        max: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let at = self.shared.topology().address(entity)?;
        let part = if at.is_dead() && part == Part::Active { Part::DeadLetters } else { part };
        let select = |index: &Index, from, max| places(index, at, part, session, from, max);
        let page = crate::peek::read_page(&self.shared, session, from.0, max, select).await?;
        let peeked = page.into_iter().map(|(seq, deliveries, row)| Peeked {
            sequence: SequenceNumber(seq),
            part,
            enqueued_at: row.enqueued_at,
            // The file may be behind: counts are written when a message is given back.
            delivery_count: deliveries,
            parked_as: row.parked_as,
            moved_at: row.moved_at,
            dead_letter_reason: row.reason,
            dead_letter_description: row.description,
            id_assigned: row.id_assigned,
            message: row.message,
        });
        Ok(peeked.collect())
    }

    fn places(&self, source: &EntityName) -> Vec<Place> {
        let own = [Part::Active, Part::Scheduled, Part::Parked, Part::DeadLetters];
        let transfer = Place::new(transfer_dead_letters(source), Part::DeadLetters);
        let transfer = Place { is_transports: true, ..transfer };
        own.map(|part| Place::new(source.clone(), part)).into_iter().chain([transfer]).collect()
    }

    fn transfer_dead_letters(&self, entity: &EntityName) -> Option<EntityName> {
        let topology = self.shared.topology();
        let at = topology.position(entity)?;
        // Some may be left from when it did.
        let forwards = topology.entities[at].spec.forward_to.is_some()
            || self.shared.with_index(|index| index.entities[at].counts.transfer > 0);
        forwards.then(|| transfer_dead_letters(entity))
    }

    async fn heads(&self, source: &EntityName) -> Result<Option<Vec<sprag_transport::Head>>, Error> {
        let at = self.shared.topology().address(source)?.entity;
        Ok(Some(self.shared.with_index(|index| index.heads(at))))
    }

    async fn sessions(
        &self,
        entity: &EntityName,
        after: Option<&SessionId>,
        max: usize,
    ) -> Result<Vec<SessionInfo>, Error> {
        let at = session_entity(&self.shared.topology(), entity)?;
        let found = self.shared.with_index(|index| {
            let sessions = &index.entities[at].sessions;
            let mut ids: Vec<&SessionId> = sessions.keys().filter(|id| after.is_none_or(|after| *id > after)).collect();
            ids.sort_unstable();
            ids.truncate(max);
            ids.into_iter().map(|id| session_info(id, &sessions[id])).collect()
        });
        self.with_times(found).await
    }

    async fn session(&self, entity: &EntityName, session: &SessionId) -> Result<Option<SessionInfo>, Error> {
        let at = session_entity(&self.shared.topology(), entity)?;
        let found = self.shared.with_index(|index| {
            let known = index.entities[at].sessions.get(session);
            known.map(|known| session_info(session, known))
        });
        Ok(self.with_times(found.into_iter().collect()).await?.pop())
    }
}

#[async_trait]
impl EntityMonitor for Engine {
    fn unmatched(&self) -> Vec<(EntityName, u64)> {
        self.shared.unmatched.totals(&self.shared.topology())
    }

    async fn describe(&self, entity: &EntityName) -> Result<EntityInfo, Error> {
        let topology = self.shared.topology();
        let at = topology.address(entity)?.entity;
        Ok(self.shared.with_index(|index| describe(&topology, index, at)))
    }

    async fn entities(&self) -> Result<Vec<EntityInfo>, Error> {
        let topology = self.shared.topology();
        let there = |at: &EntityIndex| !topology.entities[*at].is_gone();
        Ok(self.shared.with_index(|index| {
            (0..topology.entities.len()).filter(there).map(|at| describe(&topology, index, at)).collect()
        }))
    }
}

impl Engine {
    /// Each session with since when the given message has been parked, which only the file knows.
    async fn with_times(&self, mut found: Vec<(SessionInfo, Option<i64>)>) -> Result<Vec<SessionInfo>, Error> {
        let oldest: Vec<_> = found.iter().map(|(_, oldest)| *oldest).collect();
        let times = self.shared.read_long(move |connection| {
            let mut statement =
                connection.prepare_cached("SELECT moved_at FROM message WHERE seq = ?1 AND state = 2")?;
            let mut times = Vec::with_capacity(oldest.len());
            for seq in oldest {
                let time: Option<i64> = match seq {
                    Some(seq) => {
                        statement.query_map([seq], |row| row.get::<_, Option<i64>>(0))?.next().transpose()?.flatten()
                    }
                    None => None,
                };
                times.push(time.map(sprag_core::time::Timestamp));
            }
            Ok(times)
        });
        for ((info, _), time) in found.iter_mut().zip(times.await?) {
            info.oldest_parked_at = time;
        }
        Ok(found.into_iter().map(|(info, _)| info).collect())
    }
}

fn transfer_dead_letters(entity: &EntityName) -> EntityName {
    format!("{entity}{TRANSFER_DEAD_LETTER_SUFFIX}").into()
}

fn describe(topology: &Topology, index: &Index, at: EntityIndex) -> EntityInfo {
    let (spec, counts) = (&topology.entities[at].spec, index.entities[at].counts);
    EntityInfo {
        name: spec.name.clone(),
        requires_session: spec.requires_session,
        lock_duration: spec.lock_duration,
        max_delivery_count: spec.max_delivery_count,
        active: counts.active,
        scheduled: counts.scheduled,
        parked: counts.parked,
        dead_letters: counts.dead + counts.transfer,
    }
}

/// What the index knows of a session, and the number of its oldest parked message.
fn session_info(id: &SessionId, session: &Sess) -> (SessionInfo, Option<i64>) {
    let oldest = session.in_hand(CameFrom::Parked).map(|current| current.slot.seq).next();
    let oldest = oldest.or_else(|| session.parked.front().map(|(_, slot)| slot.seq));
    let info = SessionInfo {
        session: id.clone(),
        state: session.state.clone(),
        is_state_known: true,
        active: session.active_count(),
        parked: session.parked_count(),
        oldest_parked_at: None,
        locked: session.is_held(),
    };
    (info, oldest)
}

/// Numbers and delivery counts of the messages in a part of an entity, from a number on, in the order of a peek: parked ones of one session
/// in parking order, all others by number. Without a session no more than `max`; the dead letters of a session are picked by the reader.
fn places(
    index: &Index,
    address: Address,
    part: Part,
    session: Option<&SessionId>,
    from: i64,
    max: usize,
) -> Vec<(i64, u32)> {
    let at = address.entity;
    let state = &index.entities[at];
    let one = session.and_then(|id| state.sessions.get(id)).into_iter();
    let sessions = one.chain(session.is_none().then(|| state.sessions.values()).into_iter().flatten());
    let mut found: Vec<(u32, Slot)> = Vec::new();
    match part {
        Part::Active => {
            for session in sessions {
                found.extend(session.in_hand(CameFrom::Active).map(|current| (0, current.slot)));
                found.extend(session.active.iter().map(|slot| (0, *slot)));
            }
            found.extend(state.plain.slots().map(|slot| (0, slot)));
        }
        Part::Parked => {
            let order = |number| if session.is_some() { number } else { 0 };
            for session in sessions {
                found.extend(session.in_hand(CameFrom::Parked).map(|current| (order(current.number), current.slot)));
                found.extend(session.parked.iter().map(|(number, slot)| (order(*number), *slot)));
            }
        }
        Part::Scheduled => {
            for ((_, seq), it) in &index.scheduled {
                if it.entity == at && (session.is_none() || it.session.as_ref() == session) {
                    found.push((0, Slot { seq: *seq, expires_at: 0, deliveries: 0, size: it.size }));
                }
            }
        }
        Part::DeadLetters if address.part == Letters::Transfer => {
            found.extend(state.transfer.slots().map(|slot| (0, slot)));
        }
        Part::DeadLetters => found.extend(state.dead.slots().map(|slot| (0, slot))),
    }
    found.retain(|(_, slot)| slot.seq >= from);
    found.sort_unstable_by_key(|(number, slot)| (*number, slot.seq));
    if session.is_none() {
        found.truncate(max);
    }
    found.into_iter().map(|(_, slot)| (slot.seq, slot.deliveries)).collect()
}

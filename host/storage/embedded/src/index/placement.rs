//! The index's data, and the rules that decide where a message goes.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

use sprag_clock::Instant;
use sprag_core::ids::SessionId;
use sprag_entities::{Address, Entity, EntityIndex, Letters};
use sprag_transport::{Awaited, Watermark};
use tokio::sync::Notify;

use super::{
    callers::AwaitedWork,
    model::{Detached, Maintenance, NEVER, Place, Scope, Slot, Unsettled},
    session::Session,
};

/// In milliseconds. A caller is unlikely to wait for a timer that is further ahead.
const AWAITED_TIMER_HORIZON: i64 = 60_000;

#[derive(Debug)]
pub(crate) struct Index {
    pub(crate) entities: Vec<EntityState>,
    /// An expired message expires its whole session, as on Service Bus.
    pub(crate) expires_sessions: bool,
    pub(crate) maintenance: Vec<Maintenance>,
    /// The index reads no clock: these are set whenever it is locked.
    pub(crate) now: Instant,
    pub(crate) wall: i64,
    /// By due time and sequence number.
    pub(super) scheduled: BTreeMap<(i64, i64), Scheduled>,
    pub(super) due_of: HashMap<i64, i64>,
    /// The latest time under which a message is listed because its activation has failed.
    pub(super) activation_retry_at: i64,
    /// The ends of locks and pauses, by time and token.
    pub(super) deadlines: BTreeMap<(Instant, u64), Deadline>,
    /// Messages with a time to live, by its end and their sequence number.
    pub(super) expiry: BTreeMap<(i64, i64), (EntityIndex, Option<SessionId>)>,
    /// The number of callers that wait for each session. It covers all entities, because a workflow may call another
    /// endpoint in its own session.
    pub(super) callers: HashMap<SessionId, usize>,
    /// The keys in `scheduled` of messages that were added while a caller waited for their session.
    pub(super) awaited_timers: BTreeSet<(i64, i64)>,
    next_token: u64,
}

#[derive(Debug)]
pub(super) struct Scheduled {
    /// Unlike the time in its key, this does not change during activation.
    pub(super) due: i64,
    pub(super) entity: EntityIndex,
    pub(super) session: Option<SessionId>,
    pub(super) size: u32,
}

#[derive(Debug)]
pub(super) enum Deadline {
    Lock(Scope),
    Pause(EntityIndex, SessionId),
    /// The end of the delay of a message without a session.
    Delay(EntityIndex, i64),
}

#[derive(Debug)]
pub(crate) struct EntityState {
    pub(super) entity: Arc<Entity>,
    /// The removal has been committed. The entity's position stays empty.
    pub(super) is_gone: bool,
    /// An endpoint enforces the delivery limit itself.
    pub(crate) keeps_exhausted: bool,
    pub(crate) counts: Counts,
    pub(crate) watermark: Watermark,
    pub(crate) sessions: HashMap<SessionId, Session>,
    /// Free sessions with active messages, longest waiting first.
    pub(super) ready: VecDeque<SessionId>,
    pub(super) awaited: AwaitedWork,
    /// Wakes receivers that wait for any session.
    pub(crate) session_ready: Arc<Notify>,
    /// Indexed by [`Letters`].
    pub(super) queues: [Queue; 3],
}

/// Messages without sessions, or dead letters. Each has its own lock.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(super) available: BTreeMap<i64, Slot>,
    /// Released by a worker, and not offered until their [`Deadline::Delay`].
    pub(super) delayed: BTreeMap<i64, Slot>,
    pub(super) deferred: BTreeMap<i64, Slot>,
    /// By token, with the end of the lock.
    pub(super) locked: HashMap<u64, (Instant, Unsettled)>,
    /// Wakes receivers that wait for a message.
    pub(crate) wake: Arc<Notify>,
}

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) active: u64,
    pub(crate) scheduled: u64,
    pub(crate) parked: u64,
    pub(crate) deferred: u64,
    pub(crate) dead: u64,
    pub(crate) transfer: u64,
    pub(crate) bytes: u64,
}

impl Counts {
    pub(super) fn of(&mut self, place: Place) -> &mut u64 {
        match place {
            Place::Active => &mut self.active,
            Place::Scheduled(_) => &mut self.scheduled,
            Place::Parked(_) => &mut self.parked,
            Place::Deferred => &mut self.deferred,
            Place::Dead | Place::DeadDeferred => &mut self.dead,
            Place::Transfer | Place::TransferDeferred => &mut self.transfer,
        }
    }
}

impl Queue {
    pub(crate) fn is_locked(&self, lock: u64) -> bool {
        self.locked.contains_key(&lock)
    }

    /// Removes a message that is neither locked nor deferred.
    pub(crate) fn take(&mut self, seq: i64) -> Option<Slot> {
        self.available.remove(&seq).or_else(|| self.delayed.remove(&seq))
    }
}

impl EntityState {
    pub(super) fn new(entity: Arc<Entity>) -> Self {
        let (counts, sessions, ready, session_ready, queues) = Default::default();
        Self {
            entity,
            is_gone: false,
            keeps_exhausted: false,
            counts,
            watermark: Watermark::Unknown,
            sessions,
            ready,
            awaited: AwaitedWork::default(),
            session_ready,
            queues,
        }
    }

    /// Whether messages in `place` go on to another entity.
    pub(super) fn forwards(&self, place: Place) -> bool {
        match place {
            Place::Active => self.entity.spec.forward_to.is_some(),
            Place::Dead => self.entity.spec.forward_dead_letters_to.is_some(),
            _ => false,
        }
    }
}

impl Index {
    pub(crate) fn new(now: Instant, wall: i64) -> Self {
        // Tokens start from the wall time, so that a token of an earlier process names no lock of this one.
        let next_token = u64::try_from(wall).unwrap_or(0) << 20;
        let (entities, expires_sessions, maintenance, scheduled, due_of, deadlines, expiry) = Default::default();
        Self {
            entities,
            expires_sessions,
            maintenance,
            now,
            wall,
            scheduled,
            due_of,
            activation_retry_at: 0,
            deadlines,
            expiry,
            callers: HashMap::new(),
            awaited_timers: BTreeSet::new(),
            next_token,
        }
    }

    pub(super) fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    pub(crate) fn queue(&mut self, at: Address) -> &mut Queue {
        &mut self.entities[at.entity].queues[at.part as usize]
    }

    /// Adds a message to `place`, or has it forwarded. The caller counts its bytes.
    pub(super) fn insert(&mut self, entity: EntityIndex, session: Option<SessionId>, slot: Slot, place: Place) {
        let state = &mut self.entities[entity];
        *state.counts.of(place) += 1;
        if state.forwards(place) {
            return self.forward(Detached { entity, session, slot, place });
        }
        if let Place::Scheduled(due) = place {
            if due.saturating_sub(self.wall) <= AWAITED_TIMER_HORIZON && self.is_awaited(session.as_ref()) {
                self.awaited_timers.insert((due, slot.seq));
            }
            self.due_of.insert(slot.seq, due);
            self.scheduled.insert((due, slot.seq), Scheduled { due, entity, session, size: slot.size });
            return;
        }
        if slot.expires_at != NEVER && place.part() == Letters::Own {
            self.expiry.insert((slot.expires_at, slot.seq), (entity, session.clone()));
        }
        // An entity without sessions accepts messages with session ids and ignores those.
        let is_ordered = place.is_parked() || (state.entity.spec.requires_session && place.part() == Letters::Own);
        let session = session.filter(|_| is_ordered);
        self.put(entity, session.as_ref(), slot, place);
        if let (Some(session), Place::Active) = (session, place) {
            self.offer(entity, &session);
        }
    }

    /// Puts a counted message into its session or queue.
    pub(super) fn put(&mut self, entity: EntityIndex, session: Option<&SessionId>, slot: Slot, place: Place) {
        if let Some(session) = session {
            return self.entities[entity].sessions.entry(session.clone()).or_default().put(slot, place);
        }
        let queue = self.queue(Address { entity, part: place.part() });
        if place == Place::deferred(place.part()) {
            queue.deferred.insert(slot.seq, slot);
        } else {
            queue.available.insert(slot.seq, slot);
            queue.wake.notify_one();
        }
    }

    /// Adds the session to the ready list if it belongs there, and forgets it if it is idle.
    pub(super) fn offer(&mut self, entity: EntityIndex, id: &SessionId) {
        let state = &mut self.entities[entity];
        let Some(session) = state.sessions.get_mut(id) else { return };
        if session.is_idle() {
            state.sessions.remove(id);
            return;
        }
        if !session.is_ready(self.now) {
            return;
        }
        if !session.is_offered {
            session.is_offered = true;
            state.ready.push_back(id.clone());
            state.session_ready.notify_one();
        }
        if !session.is_promoted && self.callers.contains_key(id) {
            session.is_promoted = true;
            state.awaited.sessions.push_back(id.clone());
            state.awaited.wake.notify_one();
        }
    }

    pub(super) fn is_awaited(&self, session: Option<&SessionId>) -> bool {
        session.is_some_and(|id| self.callers.contains_key(id))
    }

    /// Wakes the receiver that takes only awaited work.
    pub(crate) fn awaited_wake(&self, entity: EntityIndex) -> Arc<Notify> {
        Arc::clone(&self.entities[entity].awaited.wake)
    }

    pub(crate) fn add_caller(&mut self, entity: EntityIndex, awaited: &Awaited) {
        match awaited {
            Awaited::Session(id) => {
                *self.callers.entry(id.clone()).or_default() += 1;
                self.offer(entity, id);
            }
            Awaited::Key(_) => {}
            Awaited::Message(sequence) => {
                let awaited = &mut self.entities[entity].awaited;
                awaited.messages.insert(sequence.0);
                awaited.wake.notify_one();
            }
        }
    }

    /// A session that has been promoted keeps its place.
    pub(crate) fn remove_caller(&mut self, entity: EntityIndex, awaited: &Awaited) {
        match awaited {
            Awaited::Session(id) => match self.callers.get_mut(id) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    self.callers.remove(id);
                }
            },
            Awaited::Key(_) => {}
            Awaited::Message(sequence) => {
                self.entities[entity].awaited.messages.remove(&sequence.0);
            }
        }
    }

    pub(super) fn forget_expiry(&mut self, slot: Slot) {
        if slot.expires_at != NEVER {
            self.expiry.remove(&(slot.expires_at, slot.seq));
        }
    }

    pub(super) fn forward(&mut self, message: Detached) {
        self.forget_expiry(message.slot);
        self.maintenance.push(Maintenance::Forward { message });
    }

    fn discard(&mut self, message: Detached, dead_letter: bool, reason: &'static str, description: String) {
        self.forget_expiry(message.slot);
        self.maintenance.push(Maintenance::Discard { message, dead_letter, reason, description });
    }

    /// Dead-letters a message that has used all its deliveries, and returns whether it did. Parked messages and dead
    /// letters have no limit (P19).
    pub(super) fn discard_if_exhausted(&mut self, scope: &Scope, slot: Slot, place: Place) -> bool {
        let entity = scope.at.entity;
        let state = &self.entities[entity];
        let max = state.entity.spec.max_delivery_count;
        if slot.deliveries < max || state.keeps_exhausted || !matches!(place, Place::Active | Place::Deferred) {
            return false;
        }
        let message = Detached { entity, session: scope.session_id().cloned(), slot, place };
        let description = format!("delivered {} times; the entity allows {max}", slot.deliveries);
        self.discard(message, true, "MaxDeliveryCountExceeded", description);
        true
    }

    /// Discards a message whose time to live has ended. A parked message is always dead-lettered (P24).
    pub(super) fn discard_expired(&mut self, message: Detached) {
        const REASON: &str = "TTLExpiredException";
        let state = &mut self.entities[message.entity];
        let dead_letter = state.entity.spec.dead_letter_on_expiry || message.place.is_parked();
        // See "Message expiration" on Microsoft's page "Message sessions". Scheduled and locked messages stay.
        let session = message.session.as_ref().filter(|_| self.expires_sessions && message.place == Place::Active);
        let others = session.and_then(|id| state.sessions.get_mut(id)).map(|it| std::mem::take(&mut it.active));
        self.discard(message.clone(), dead_letter, REASON, "the message's time to live has expired".to_owned());
        for slot in others.unwrap_or_default() {
            let description = "the time to live of another message in its session has expired".to_owned();
            self.discard(Detached { slot, ..message.clone() }, dead_letter, REASON, description);
        }
    }
}

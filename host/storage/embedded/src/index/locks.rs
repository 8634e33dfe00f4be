//! Locks on sessions and messages: taking, renewing, pinning and ending them.

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use sprag_clock::Instant;
use sprag_core::ids::{SequenceNumber, SessionId};
use sprag_entities::{Address, EntityIndex};
use sprag_transport::{Error, PAGE_BYTES};
use tokio::sync::Notify;

use super::{
    callers::Selection,
    model::{Detached, Locked, Maintenance, Pin, Pinned, Place, Scope, Slot, Unsettled},
    placement::{Deadline, Index},
    session::{Counted, Holder, Session},
};
use crate::error::Stop;

/// A worker's fetch ends at this size, so that many sessions of large messages do not exhaust memory.
pub(super) const PREFETCH_BYTES: u64 = 256 << 10;

/// Which messages a receiver wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    /// A session's next message, once its predecessors are settled.
    Next,
    /// A worker's batch from a session.
    Prefetch(usize),
    /// A session's oldest parked message.
    Parked,
    /// The parked messages that follow it, for a batch.
    MoreParked(usize),
    /// Up to this many, each of which counts as delivered.
    Credit(usize),
    /// The same for a worker, which takes callers' messages first.
    Claims(usize, Selection),
}

/// Another receiver holds the session.
pub(crate) struct Busy {
    pub(crate) freed: Arc<Notify>,
    /// Its lock has ended, and only its last writes are outstanding.
    pub(crate) is_ending: bool,
}

impl Index {
    /// Fails if nothing may be received from `at`.
    pub(crate) fn check_open(&self, at: Address) -> Result<(), Stop> {
        let state = &self.entities[at.entity];
        let name = &state.entity.spec.name;
        if state.is_gone {
            Err(Error::NoSuchEntity(name.clone()).into())
        } else if !state.entity.spec.status.receives() {
            Err(Stop::Disabled(name.clone()))
        } else if state.forwards(Place::waiting(at.part)) {
            Err(Error::Refused(format!("nothing can be received from {name}: its messages are forwarded")).into())
        } else {
            Ok(())
        }
    }

    /// Locks a session for which a caller waits, or the one that has waited longest.
    pub(crate) fn accept_next(&mut self, entity: EntityIndex, selection: Selection) -> Option<(Scope, Arc<Notify>)> {
        let callers_first = self.entities[entity].awaited.take_turn(selection);
        let awaited = if callers_first { self.pop_session(entity, Selection::Awaited) } else { None };
        let id = awaited.or_else(|| self.pop_session(entity, selection))?;
        self.accept(entity, &id).ok()
    }

    fn pop_session(&mut self, entity: EntityIndex, list: Selection) -> Option<SessionId> {
        loop {
            let state = &mut self.entities[entity];
            let id = match list {
                Selection::Any => state.ready.pop_front()?,
                Selection::Awaited => state.awaited.sessions.pop_front()?,
            };
            let Some(session) = state.sessions.get_mut(&id) else { continue };
            match list {
                Selection::Any => session.is_offered = false,
                Selection::Awaited => session.is_promoted = false,
            }
            if session.is_ready(self.now) {
                return Some(id);
            }
            self.offer(entity, &id);
        }
    }

    fn pop_message(&mut self, at: Address, selection: Selection) -> Option<Slot> {
        if self.entities[at.entity].awaited.take_turn(selection) {
            while let Some(seq) = self.entities[at.entity].awaited.messages.pop_first() {
                if let Some(slot) = self.queue(at).available.remove(&seq) {
                    return Some(slot);
                }
            }
        }
        match selection {
            Selection::Any => self.queue(at).available.pop_first().map(|(_, slot)| slot),
            Selection::Awaited => None,
        }
    }

    /// Locks a session. The `Notify` wakes the holder when a message arrives or the lock expires.
    pub(crate) fn accept(&mut self, entity: EntityIndex, id: &SessionId) -> Result<(Scope, Arc<Notify>), Busy> {
        let token = self.token();
        let state = &mut self.entities[entity];
        let session = state.sessions.entry(id.clone()).or_default();
        if let Some(holder) = &session.holder {
            let is_ending = holder.ended.is_some();
            return Err(Busy { freed: Arc::clone(session.waiters.get_or_insert_default()), is_ending });
        }
        if let Some(pause) = session.pause.take() {
            self.deadlines.remove(&pause);
        }
        let (until, wake) = (self.now + state.entity.spec.lock_duration, Arc::new(Notify::new()));
        let (counted, unsettled) = (Counted::All, VecDeque::new());
        let holder = Holder {
            token,
            until,
            pins: 0,
            ended: None,
            counted,
            fetch_bound: None,
            unsettled,
            wake: Arc::clone(&wake),
        };
        session.holder = Some(Box::new(holder));
        let scope = Scope { at: Address::own(entity), session: Some((id.clone(), token)) };
        self.deadlines.insert((until, token), Deadline::Lock(scope.clone()));
        Ok((scope, wake))
    }

    /// The scope's session while its lock is valid.
    pub(crate) fn held(&mut self, scope: &Scope) -> Result<&mut Session, Error> {
        let (id, token) = scope.session.as_ref().ok_or(Error::LockLost)?;
        let is_valid = |holder: &Holder| holder.token == *token && holder.ended.is_none() && holder.until > self.now;
        let session = self.entities[scope.at.entity].sessions.get_mut(id);
        session.filter(|session| session.holder.as_deref().is_some_and(is_valid)).ok_or(Error::LockLost)
    }

    fn valid_holder(&mut self, scope: &Scope) -> Result<&mut Holder, Error> {
        self.held(scope)?.holder.as_deref_mut().ok_or(Error::LockLost)
    }

    /// The scope's holder, also after its lock has ended.
    fn holder(&mut self, scope: &Scope) -> Option<&mut Holder> {
        let (id, token) = scope.session.as_ref()?;
        self.entities[scope.at.entity].sessions.get_mut(id)?.holder.as_deref_mut().filter(|it| it.token == *token)
    }

    /// The end of a valid lock: the session's, or else that of the message with token `lock`.
    pub(crate) fn lock_end(&mut self, scope: &Scope, lock: u64) -> Result<&mut Instant, Error> {
        if scope.session.is_some() {
            return Ok(&mut self.valid_holder(scope)?.until);
        }
        let now = self.now;
        let until = self.queue(scope.at).locked.get_mut(&lock).map(|(until, _)| until);
        until.filter(|until| **until > now).ok_or(Error::LockLost)
    }

    /// Extends the lock with token `lock`, and returns its duration.
    pub(crate) fn renew(&mut self, scope: &Scope, lock: u64) -> Result<Duration, Error> {
        let duration = self.entities[scope.at.entity].entity.spec.lock_duration;
        let until = self.now + duration;
        let old = std::mem::replace(self.lock_end(scope, lock)?, until);
        if let Some(deadline) = self.deadlines.remove(&(old, lock)) {
            self.deadlines.insert((until, lock), deadline);
        }
        Ok(duration)
    }

    /// Makes the next [`Self::lock_next`] of a session end before the message that would exceed `bytes`.
    pub(crate) fn bound_next_fetch(&mut self, scope: &Scope, bytes: u64) -> Result<(), Error> {
        self.valid_holder(scope)?.fetch_bound = Some(bytes);
        Ok(())
    }

    /// Locks the next messages in order, and discards those that have expired or used all their deliveries.
    pub(crate) fn lock_next(&mut self, scope: &Scope, demand: Demand) -> Result<Vec<Locked>, Error> {
        let (max, mut bytes_left, counted) = match demand {
            Demand::Next | Demand::Parked => (1, u64::MAX, Counted::Oldest),
            Demand::Prefetch(max) | Demand::MoreParked(max) => (max, PREFETCH_BYTES, Counted::Oldest),
            Demand::Credit(max) | Demand::Claims(max, _) => (max.max(1), PAGE_BYTES as u64, Counted::All),
        };
        let mut room = u64::MAX;
        if let Some(id) = scope.session_id() {
            let holder = self.valid_holder(scope)?;
            room = holder.fetch_bound.take().unwrap_or(room);
            let mut unsettled = holder.unsettled.iter().map(|message| message.place);
            match demand {
                Demand::Next if unsettled.any(|place| place == Place::Active) => return Ok(Vec::new()),
                Demand::Parked if unsettled.any(Place::is_parked) => {
                    return Err(Error::Refused(format!("a parked message of session {id} is still unsettled")));
                }
                Demand::Parked => {}
                Demand::MoreParked(_) => room = PREFETCH_BYTES,
                _ => holder.counted = counted,
            }
        }
        let mut locked = Vec::new();
        while locked.len() < max && bytes_left > 0 {
            let fits = |slot: &Slot| u64::from(slot.size) <= room;
            let next = match (&scope.session, demand) {
                (None, Demand::Claims(_, selection)) => {
                    self.pop_message(scope.at, selection).map(|slot| (Place::waiting(scope.at.part), slot))
                }
                (None, _) => self.queue(scope.at).available.pop_first().map(|it| (Place::waiting(scope.at.part), it.1)),
                (_, Demand::Parked | Demand::MoreParked(_)) => {
                    self.held(scope)?.parked.pop_front_if(|it| fits(&it.1)).map(|it| (Place::Parked(it.0), it.1))
                }
                _ => self.held(scope)?.active.pop_front_if(|it| fits(it)).map(|slot| (Place::Active, slot)),
            };
            let Some((place, slot)) = next else { break };
            if slot.expires_at <= self.wall {
                let session = scope.session_id().cloned();
                self.discard_expired(Detached { entity: scope.at.entity, session, slot, place });
            } else if !self.discard_if_exhausted(scope, slot, place) {
                bytes_left = bytes_left.saturating_sub(slot.size.into());
                room -= u64::from(slot.size);
                locked.push(self.lock(scope, slot, place)?);
            }
        }
        Ok(locked)
    }

    /// Locks all of these deferred messages, or none.
    pub(crate) fn lock_deferred(&mut self, scope: &Scope, sequences: &[SequenceNumber]) -> Result<Vec<Locked>, Stop> {
        let deferred: &mut BTreeMap<_, _> = match scope.session {
            Some(_) => &mut self.held(scope)?.deferred,
            None => &mut self.queue(scope.at).deferred,
        };
        let mut seen = HashSet::new();
        if let Some(missing) = sequences.iter().find(|it| !deferred.contains_key(&it.0) || !seen.insert(it.0)) {
            return Err(Stop::NotDeferred(*missing));
        }
        let slots: Vec<_> = sequences.iter().filter_map(|sequence| deferred.remove(&sequence.0)).collect();
        slots.into_iter().map(|slot| Ok(self.lock(scope, slot, Place::deferred(scope.at.part))?)).collect()
    }

    fn lock(&mut self, scope: &Scope, mut slot: Slot, place: Place) -> Result<Locked, Error> {
        slot.deliveries += 1;
        let lock = self.token();
        let spec = &self.entities[scope.at.entity].entity.spec;
        let max_deliveries = if scope.at.is_dead() || place.is_parked() { u32::MAX } else { spec.max_delivery_count };
        let mut until = self.now + spec.lock_duration;
        let message = Unsettled { lock, slot, place, is_pinned: false, is_parked: false, is_erased: false };
        if scope.session.is_some() {
            let holder = self.valid_holder(scope)?;
            holder.unsettled.push_back(message);
            until = holder.until;
        } else {
            self.queue(scope.at).locked.insert(lock, (until, message));
            self.deadlines.insert((until, lock), Deadline::Lock(scope.clone()));
        }
        Ok(Locked { lock, until, slot, place, max_deliveries })
    }

    /// A delivery, also after its lock has ended.
    pub(super) fn unsettled(&mut self, scope: &Scope, lock: u64) -> Option<&mut Unsettled> {
        match scope.session {
            Some(_) => self.holder(scope)?.get(lock),
            None => self.queue(scope.at).locked.get_mut(&lock).map(|(_, message)| message),
        }
    }

    /// A delivery that its receiver may settle now.
    fn settleable(&mut self, scope: &Scope, lock: u64) -> Result<&mut Unsettled, Error> {
        self.lock_end(scope, lock)?;
        self.unsettled(scope, lock).filter(|message| !message.is_pinned).ok_or(Error::LockLost)
    }

    /// Ends a delivery. The caller puts its message somewhere.
    pub(super) fn unlock(&mut self, scope: &Scope, lock: u64) -> Option<Unsettled> {
        if scope.session.is_some() {
            return self.holder(scope)?.remove(lock);
        }
        let (until, message) = self.queue(scope.at).locked.remove(&lock)?;
        self.deadlines.remove(&(until, lock));
        Some(message)
    }

    /// Returns a message to where it was received from. `counts` is whether this uses up a delivery.
    pub(crate) fn abandon(&mut self, scope: &Scope, lock: u64, counts: bool) -> Result<(), Error> {
        self.settleable(scope, lock)?;
        let message = self.unlock(scope, lock).ok_or(Error::LockLost)?;
        self.put_back(scope, message, counts);
        Ok(())
    }

    pub(super) fn put_back(&mut self, scope: &Scope, message: Unsettled, counts: bool) {
        let (Unsettled { mut slot, place, .. }, entity) = (message, scope.at.entity);
        if message.is_erased && !message.is_parked {
            self.forget_expiry(slot);
            let message = Detached { entity, session: scope.session_id().cloned(), slot, place };
            let (reason, description) = Default::default();
            return self.maintenance.push(Maintenance::Discard { message, dead_letter: false, reason, description });
        }
        if message.is_parked || (counts && self.discard_if_exhausted(scope, slot, place)) {
            return;
        }
        if !counts {
            slot.deliveries -= 1;
        } else if matches!(place, Place::Active | Place::Deferred) {
            self.maintenance.push(Maintenance::Count { seq: slot.seq, deliveries: slot.deliveries });
        }
        if scope.session.is_none() && self.entities[entity].forwards(place) {
            return self.forward(Detached { entity, session: None, slot, place });
        }
        self.put(entity, scope.session_id(), slot, place);
    }

    /// Pins a session's lock.
    pub(crate) fn pin_session(&mut self, scope: &Scope) -> Result<Pin, Error> {
        self.valid_holder(scope)?.pins += 1;
        Ok(Pin { scope: scope.clone(), lock: None })
    }

    /// Pins a delivery, and with it the lock of its session.
    pub(crate) fn pin(&mut self, scope: &Scope, lock: u64) -> Result<Pinned, Error> {
        let message = self.settleable(scope, lock)?;
        message.is_pinned = true;
        let Unsettled { slot, is_parked, .. } = *message;
        if let Some(holder) = self.holder(scope) {
            holder.pins += 1;
        }
        Ok(Pinned { pin: Pin { scope: scope.clone(), lock: Some(lock) }, slot, is_parked })
    }

    /// Removes a pin, and frees a lock that has ended meanwhile.
    pub(crate) fn unpin(&mut self, Pin { scope, lock }: &Pin) {
        if let Some(message) = lock.and_then(|lock| self.unsettled(scope, lock)) {
            message.is_pinned = false;
        }
        if let Some(holder) = self.holder(scope) {
            holder.pins -= 1;
            self.free_if_ended(scope);
        } else if let (None, Some(lock)) = (&scope.session, *lock)
            && self.lock_end(scope, lock).is_err()
        {
            self.expire_lock(scope, lock);
        }
    }

    /// Ends a session's lock. Its unsettled messages return uncounted, and it is not offered during `pause`.
    pub(crate) fn release(&mut self, scope: &Scope, pause: Duration) -> Result<(), Error> {
        let until = self.now + pause;
        let holder = self.valid_holder(scope)?;
        (holder.ended, holder.counted) = (Some(until), Counted::None);
        self.free_if_ended(scope);
        Ok(())
    }

    pub(super) fn expire_lock(&mut self, scope: &Scope, lock: u64) {
        let now = self.now;
        if let Some(holder) = self.holder(scope) {
            holder.ended.get_or_insert(now);
            holder.wake.notify_one();
            self.free_if_ended(scope);
        } else if self.unsettled(scope, lock).is_some_and(|message| !message.is_pinned)
            && let Some(message) = self.unlock(scope, lock)
        {
            self.put_back(scope, message, true);
        }
    }

    /// Frees a session whose lock has ended and is not pinned.
    fn free_if_ended(&mut self, scope: &Scope) {
        let (entity, Some(id)) = (scope.at.entity, scope.session_id()) else { return };
        let Some(session) = self.entities[entity].sessions.get_mut(id) else { return };
        let Some(holder) = session.holder.take_if(|holder| holder.pins == 0 && holder.ended.is_some()) else { return };
        self.deadlines.remove(&(holder.until, holder.token));
        session.waiters.iter().for_each(|waiters| waiters.notify_one());
        let mut counted = holder.counted;
        for message in holder.unsettled {
            let counts = !message.place.is_parked() && counted != Counted::None;
            if counts && counted == Counted::Oldest {
                counted = Counted::None;
            }
            self.put_back(scope, message, counts);
        }
        let token = self.token();
        if let Some(until) = holder.ended.filter(|until| *until > self.now)
            && let Some(session) = self.entities[entity].sessions.get_mut(id).filter(|it| !it.active.is_empty())
        {
            session.pause = Some((until, token));
            self.deadlines.insert((until, token), Deadline::Pause(entity, id.clone()));
        }
        self.offer(entity, id);
    }
}

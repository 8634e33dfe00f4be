//! What the timer does: it ends locks and pauses, and finds messages that are due or have expired.

use std::time::Duration;

use sprag_clock::Instant;
use sprag_core::ids::SessionId;
use sprag_entities::{Address, EntityIndex};
use sprag_transport::Error;

use super::{
    model::{ACTIVATING, Detached, Maintenance, Place, Scope},
    placement::{Deadline, Index},
};

/// The longest sleep while a wall time is awaited, so that the timer notices when the system's clock is set forward.
const WALL_CHECK: Duration = Duration::from_secs(5);
/// The most messages that one tick activates, and the most that it expires. All receivers wait for a tick.
const TICK_BATCH: usize = 256;
/// The most due messages that a search for one session examines.
const MAX_EXAMINED: usize = 4_096;

impl Index {
    /// Returns whether messages are left for another tick.
    pub(crate) fn tick(&mut self) -> bool {
        while let Some(entry) = self.deadlines.first_entry().filter(|entry| entry.key().0 <= self.now) {
            match entry.remove_entry() {
                ((_, token), Deadline::Lock(scope)) => self.expire_lock(&scope, token),
                (key, Deadline::Pause(entity, id)) => {
                    if let Some(session) = self.entities[entity].sessions.get_mut(&id) {
                        session.pause.take_if(|pause| *pause == key);
                    }
                    self.offer(entity, &id);
                }
                (_, Deadline::Delay(entity, seq)) => self.end_delay(entity, seq),
            }
        }
        self.activate_due();
        for _ in 0..TICK_BATCH {
            let Some(entry) = self.expiry.first_entry().filter(|entry| entry.key().0 <= self.wall) else { break };
            let ((_, seq), (entity, session)) = entry.remove_entry();
            self.expire_message(entity, session, seq);
        }
        self.next_due().is_some_and(|at| at <= self.wall)
    }

    /// The wall time at which the next message is due or expires.
    pub(crate) fn next_due(&self) -> Option<i64> {
        let first_due = self.scheduled.first_key_value().map(|(key, _)| key.0).filter(|due| *due < ACTIVATING);
        first_due.into_iter().chain(self.expiry.first_key_value().map(|(key, _)| key.0)).min()
    }

    /// Whether one of `entities` may have a scheduled message of the session that was due by `until`. Behind more than
    /// [`MAX_EXAMINED`] due messages, it is assumed to have one, unless that would delay a caller.
    pub(crate) fn has_overdue(&self, entities: &[EntityIndex], session: &SessionId, until: i64) -> bool {
        let activating = self.scheduled.range((ACTIVATING, i64::MIN)..=(ACTIVATING, i64::MAX));
        let waiting = self.scheduled.range(..=(until.max(self.activation_retry_at), i64::MAX));
        let mut messages = activating.chain(waiting).map(|(_, message)| message);
        let limit = if self.is_awaited(Some(session)) { usize::MAX } else { MAX_EXAMINED };
        let is_found = messages.by_ref().take(limit).any(|message| {
            message.due <= until && message.session.as_ref() == Some(session) && entities.contains(&message.entity)
        });
        is_found || messages.next().is_some()
    }

    pub(crate) fn next_tick(&self) -> Option<Instant> {
        let wall_wait = self.next_due().map(|at| u64::try_from(at.saturating_sub(self.wall)).unwrap_or(0));
        let wall_tick = wall_wait.map(|wait| self.now + Duration::from_millis(wait).min(WALL_CHECK));
        self.deadlines.first_key_value().map(|(key, _)| key.0).into_iter().chain(wall_tick).min()
    }

    /// Returns an active message without a session to its place, uncounted. It is not offered during `delay`.
    pub(crate) fn delay(&mut self, scope: &Scope, lock: u64, delay: Duration) -> Result<(), Error> {
        let seq = self.unsettled(scope, lock).ok_or(Error::LockLost)?.slot.seq;
        self.abandon(scope, lock, false)?;
        let (deadline, queue) = ((self.now + delay, self.token()), self.queue(scope.at));
        if let Some(slot) = queue.available.remove(&seq) {
            queue.delayed.insert(seq, slot);
            self.deadlines.insert(deadline, Deadline::Delay(scope.at.entity, seq));
        }
        Ok(())
    }

    fn end_delay(&mut self, entity: EntityIndex, seq: i64) {
        let Some(slot) = self.queue(Address::own(entity)).delayed.remove(&seq) else { return };
        if self.entities[entity].forwards(Place::Active) {
            self.forward(Detached { entity, session: None, slot, place: Place::Active });
        } else {
            self.put(entity, None, slot, Place::Active);
        }
    }

    fn activate_due(&mut self) {
        let later = self.awaited_timers.split_off(&(self.wall, i64::MAX));
        let awaited = std::mem::replace(&mut self.awaited_timers, later);
        let mut backlog = self.scheduled.range(..=(self.wall, i64::MAX));
        let mut due: Vec<_> = backlog.by_ref().take(TICK_BATCH).map(|(key, it)| (key.1, it.entity)).collect();
        if awaited.iter().filter_map(|key| self.scheduled.get(key)).any(|it| self.is_awaited(it.session.as_ref())) {
            // All due messages of these sessions, so that each session keeps its order.
            let overtaking = backlog.filter(|(_, it)| self.is_awaited(it.session.as_ref()));
            due.extend(overtaking.take(MAX_EXAMINED).map(|(key, it)| (key.1, it.entity)));
        }
        for batch in due.chunk_by(|a, b| a.1 == b.1) {
            let seqs: Vec<_> = batch.iter().map(|(seq, _)| *seq).collect();
            // They count as scheduled until the writer has moved them, but the next tick must not find them.
            self.reschedule(&seqs, ACTIVATING);
            self.maintenance.push(Maintenance::Activate { entity: batch[0].1, seqs });
        }
    }

    pub(super) fn reschedule(&mut self, seqs: &[i64], to: i64) {
        for seq in seqs {
            if let Some(due) = self.due_of.get_mut(seq)
                && let Some(scheduled) = self.scheduled.remove(&(std::mem::replace(due, to), *seq))
            {
                self.scheduled.insert((to, *seq), scheduled);
            }
        }
    }

    fn expire_message(&mut self, entity: EntityIndex, session: Option<SessionId>, seq: i64) {
        let session = session.filter(|_| self.entities[entity].entity.spec.requires_session);
        let (waiting, is_locked) = if let Some(id) = &session {
            let Some(session) = self.entities[entity].sessions.get_mut(id) else { return };
            (session.remove(seq), session.unsettled().any(|message| message.slot.seq == seq))
        } else {
            let queue = self.queue(Address::own(entity));
            let available = queue.take(seq).map(|slot| (slot, Place::Active));
            let waiting = available.or_else(|| queue.deferred.remove(&seq).map(|slot| (slot, Place::Deferred)));
            (waiting, waiting.is_none() && queue.locked.values().any(|(_, message)| message.slot.seq == seq))
        };
        if let Some((slot, place)) = waiting {
            self.discard_expired(Detached { entity, session, slot, place });
        } else if is_locked {
            // Its receiver may still complete it. If it returns instead, a later tick finds it.
            self.expiry.insert((self.wall + 1_000, seq), (entity, session));
        }
    }
}

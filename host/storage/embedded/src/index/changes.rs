//! Applies the results of the writer's commands.

use std::sync::Arc;

use sprag_entities::{EntityIndex, Letters, Topology};

use super::{
    model::{Change, Detached, NEVER, Place, Scope, Settled, Slot},
    placement::{Deadline, EntityState, Index},
};

/// Milliseconds after which a failed activation is repeated.
const ACTIVATION_RETRY: i64 = 5_000;

impl Index {
    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            // The entity was removed while the command was queued.
            Change::Insert { entity, .. }
            | Change::State { entity, .. }
            | Change::Moved { message: Detached { entity, .. }, .. }
            | Change::PutBack { message: Detached { entity, .. } }
                if self.entities[entity].is_gone => {}
            Change::Insert { entity, session, slot, place } => {
                self.entities[entity].counts.bytes += u64::from(slot.size);
                self.insert(entity, session, slot, place);
            }
            Change::Settled { pin, how } => pin.lock.into_iter().for_each(|lock| self.settle(&pin.scope, lock, how)),
            Change::State { entity, session: id, state, at } => {
                let session = self.entities[entity].sessions.entry(id.clone()).or_default();
                (session.state, session.state_at) = (state, at);
                self.offer(entity, &id);
            }
            // A dead letter that stays must not be forwarded again, or a failed forwarding would repeat forever.
            Change::Moved { message, to } if to == Some(message.place) => {
                self.put(message.entity, None, message.slot, message.place);
            }
            Change::Moved { message: Detached { entity, slot, place, .. }, to } => {
                let counts = &mut self.entities[entity].counts;
                *counts.of(place) -= 1;
                match to {
                    Some(to) => self.insert(entity, None, Slot { expires_at: NEVER, ..slot }, to),
                    None => counts.bytes -= u64::from(slot.size),
                }
            }
            Change::PutBack { message: Detached { entity, session, slot, place } } => {
                *self.entities[entity].counts.of(place) -= 1;
                self.insert(entity, session, slot, place);
            }
            Change::Unscheduled { seq, active } => {
                let Some(it) = self.due_of.remove(&seq).and_then(|due| self.scheduled.remove(&(due, seq))) else {
                    return;
                };
                let counts = &mut self.entities[it.entity].counts;
                counts.scheduled -= 1;
                match active {
                    Some(slot) => self.insert(it.entity, it.session, slot, Place::Active),
                    None => counts.bytes -= u64::from(it.size),
                }
            }
            Change::NotActivated { seqs } => {
                self.activation_retry_at = self.wall + ACTIVATION_RETRY;
                self.reschedule(&seqs, self.activation_retry_at);
            }
            Change::Declared { topology } => self.declare(&topology),
        }
    }

    fn settle(&mut self, scope: &Scope, lock: u64, how: Settled) {
        let (entity, session) = (scope.at.entity, scope.session_id());
        let Some(unsettled) = self.unsettled(scope, lock) else { return };
        let (message, slot) = (*unsettled, unsettled.slot);
        if matches!(how, Settled::Parked(_)) {
            unsettled.is_parked = true;
        } else {
            self.unlock(scope, lock);
        }
        let to = match how {
            _ if message.is_parked => return,
            Settled::Abandoned => return self.put_back(scope, message, true),
            Settled::Gone => None,
            Settled::Parked(number) | Settled::ParkedAndCompleted(number) => Some(Place::Parked(number)),
            Settled::Deferred => Some(Place::deferred(scope.at.part)),
            // A transfer dead letter stays one, with another reason.
            Settled::Dead if scope.at.part == Letters::Transfer => Some(Place::Transfer),
            Settled::Dead => Some(Place::Dead),
        };
        if matches!(how, Settled::Gone | Settled::Dead) {
            self.forget_expiry(slot);
        }
        let counts = &mut self.entities[entity].counts;
        *counts.of(message.place) -= 1;
        let Some(to) = to else { return counts.bytes -= u64::from(slot.size) };
        let slot = if how == Settled::Dead { Slot { expires_at: NEVER, ..slot } } else { slot };
        if how == Settled::Dead && session.is_some() {
            return self.insert(entity, None, slot, to);
        }
        *counts.of(to) += 1;
        self.put(entity, session, slot, to);
    }

    fn declare(&mut self, topology: &Topology) {
        for (position, entity) in topology.entities.iter().enumerate() {
            if position == self.entities.len() {
                self.entities.push(EntityState::new(Arc::clone(entity)));
            }
            let state = &mut self.entities[position];
            let previous = std::mem::replace(&mut state.entity, Arc::clone(entity));
            let closes = previous.spec.status.receives() && !entity.spec.status.receives();
            let is_removed = entity.is_gone() && !state.is_gone;
            if is_removed || closes || state.forwards(Place::Active) {
                wake_receivers(state);
            }
            if is_removed {
                self.clear(position);
            }
            // Forwarding may have been turned on while messages were waiting.
            for place in [Place::Active, Place::Dead] {
                let state = &mut self.entities[position];
                if state.forwards(place) {
                    for slot in std::mem::take(&mut state.queues[place.part() as usize].available).into_values() {
                        self.forward(Detached { entity: position, session: None, slot, place });
                    }
                }
            }
        }
    }

    /// Forgets the messages and locks of a removed entity.
    fn clear(&mut self, entity: EntityIndex) {
        let state = &mut self.entities[entity];
        *state = EntityState { is_gone: true, ..EntityState::new(Arc::clone(&state.entity)) };
        for ((_, seq), _) in self.scheduled.extract_if(.., |_, scheduled| scheduled.entity == entity) {
            self.due_of.remove(&seq);
        }
        self.expiry.retain(|_, (of, _)| *of != entity);
        self.deadlines.retain(|_, deadline| match deadline {
            Deadline::Lock(scope) => scope.at.entity != entity,
            Deadline::Pause(of, _) | Deadline::Delay(of, _) => *of != entity,
        });
    }
}

/// Makes every receiver that waits on the entity check it again.
fn wake_receivers(state: &EntityState) {
    state.session_ready.notify_waiters();
    state.queues.iter().for_each(|queue| queue.wake.notify_waiters());
    for session in state.sessions.values() {
        session.holder.iter().for_each(|holder| holder.wake.notify_one());
        session.waiters.iter().for_each(|waiters| waiters.notify_waiters());
    }
}

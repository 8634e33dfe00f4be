//! Reads the index without changing it.

use sprag_core::{
    ids::{SequenceNumber, SessionId},
    message::Origin,
};
use sprag_entities::{EntityIndex, Letters};
use sprag_transport::{Head, HeadState};

use super::{
    locks::PREFETCH_BYTES,
    model::{NEVER, Place, Slot},
    placement::{Deadline, Index},
};

impl Index {
    /// Lists up to `max` messages in the `wanted` places, locked or not, in sequence order and starting at `from`.
    ///
    /// The index does not know the sessions of dead letters or of an entity without sessions. If `session` is given it
    /// lists all of those, and the caller filters their rows.
    pub(crate) fn browse(
        &self,
        entity: EntityIndex,
        session: Option<&SessionId>,
        from: i64,
        mut max: usize,
        wanted: impl Fn(Place) -> bool,
    ) -> Vec<(Slot, Place)> {
        let state = &self.entities[entity];
        let mut found = Vec::new();
        // `limit` is `max` if `slots` are in sequence order, so that the cost does not depend on the backlog.
        let mut add = |slots: &mut dyn Iterator<Item = &Slot>, place, limit| {
            if wanted(place) {
                found.extend(slots.filter(|slot| slot.seq >= from).take(limit).map(|slot| (*slot, place)));
            }
        };
        for part in [Letters::Own, Letters::Dead, Letters::Transfer] {
            let queue = &state.queues[part as usize];
            let is_unordered = part != Letters::Own || !state.entity.spec.requires_session;
            if session.is_some() && is_unordered && wanted(Place::waiting(part)) {
                max = usize::MAX;
            }
            add(&mut queue.available.range(from..).map(|(_, slot)| slot), Place::waiting(part), max);
            add(&mut queue.delayed.range(from..).map(|(_, slot)| slot), Place::waiting(part), max);
            add(&mut queue.deferred.range(from..).map(|(_, slot)| slot), Place::deferred(part), max);
            queue.locked.values().for_each(|(_, it)| add(&mut [&it.slot].into_iter(), it.place, 1));
        }
        let scans_all = session.is_none() && [Place::Active, Place::Parked(0)].into_iter().any(&wanted);
        let all = scans_all.then(|| state.sessions.values()).into_iter().flatten();
        for session in all.chain(session.and_then(|id| state.sessions.get(id))) {
            let start = session.active.partition_point(|slot| slot.seq < from);
            add(&mut session.active.range(start..), Place::Active, max);
            add(&mut session.deferred.range(from..).map(|(_, slot)| slot), Place::Deferred, max);
            session.parked.iter().for_each(|(number, slot)| add(&mut [slot].into_iter(), Place::Parked(*number), 1));
            session.unsettled().for_each(|it| add(&mut [&it.slot].into_iter(), it.place, 1));
        }
        for ((due, seq), it) in self.scheduled.iter().take_while(|((due, _), _)| wanted(Place::Scheduled(*due))) {
            if it.entity == entity && (session.is_none() || it.session.as_ref() == session) {
                let slot = Slot { seq: *seq, expires_at: NEVER, deliveries: 0, size: it.size };
                add(&mut [&slot].into_iter(), Place::Scheduled(*due), 1);
            }
        }
        found.sort_unstable_by_key(|(slot, _)| slot.seq);
        found.truncate(max);
        found
    }

    /// The most bytes that a worker's next fetch from the session reads.
    pub(crate) fn next_fetch_size(&self, entity: EntityIndex, session: &SessionId, origin: Origin) -> u64 {
        let Some(session) = self.entities[entity].sessions.get(session) else { return 0 };
        if origin == Origin::Parked {
            return session.parked.front().map_or(0, |(_, slot)| slot.size.into());
        }
        let mut bytes = 0;
        for slot in &session.active {
            bytes += u64::from(slot.size);
            if bytes >= PREFETCH_BYTES {
                break;
            }
        }
        bytes
    }

    /// Samples the messages that are next in line. The cost depends on the locks held, not on the backlog.
    pub(crate) fn heads(&self, at: EntityIndex) -> Vec<Head> {
        let entity = &self.entities[at];
        let queue = &entity.queues[Letters::Own as usize];
        let single =
            |slot: &Slot, state| Head { session: None, sequence: SequenceNumber(slot.seq), parked: None, state };
        let of_session = |id: &SessionId, state| {
            let session = entity.sessions.get(id)?;
            let parked = session.all_parked().next().map(|slot| SequenceNumber(slot.seq));
            Some(Head { session: Some(id.clone()), parked, ..single(session.all_active().next()?, state) })
        };
        let held = self.deadlines.values().filter_map(|deadline| match deadline {
            Deadline::Lock(scope) if scope.at.entity == at => of_session(scope.session_id()?, HeadState::Held),
            _ => None,
        });
        let delayed = self.deadlines.values().filter_map(|deadline| match deadline {
            Deadline::Pause(entity, session) if *entity == at => of_session(session, HeadState::Delayed),
            _ => None,
        });
        let held = held.chain(queue.locked.values().map(|(_, message)| single(&message.slot, HeadState::Held)));
        let delayed = delayed.chain(queue.delayed.values().map(|slot| single(slot, HeadState::Delayed)));
        let is_free = |id: &&SessionId| entity.sessions.get(*id).is_some_and(|session| session.is_ready(self.now));
        let ready = entity.ready.iter().filter(is_free).filter_map(|id| of_session(id, HeadState::Ready));
        let ready = ready.chain(queue.available.values().map(|slot| single(slot, HeadState::Ready)));
        held.take(Head::MAX_TAKEN).chain(delayed.take(Head::MAX_TAKEN)).chain(ready.take(Head::MAX_READY)).collect()
    }
}

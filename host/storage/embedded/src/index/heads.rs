//! Samples the messages that are next in line. The cost depends on the locks held, not on the backlog.

use sprag_core::ids::{SequenceNumber, SessionId};
use sprag_transport::{Head, HeadState};

use super::{CameFrom, Deadline, Index, Slot};
use crate::entity::EntityIndex;

impl Index {
    pub(crate) fn heads(&self, at: EntityIndex) -> Vec<Head> {
        let entity = &self.entities[at];
        let of_session = |id: &SessionId, state| {
            let session = entity.sessions.get(id)?;
            let unsettled = |from| session.in_hand(from).next().map(|current| current.slot);
            let active = unsettled(CameFrom::Active).or(session.active.front().copied())?;
            let parked = unsettled(CameFrom::Parked).or(session.parked.front().map(|(_, slot)| *slot));
            Some(Head {
                session: Some(id.clone()),
                parked: parked.map(|it| SequenceNumber(it.seq)),
                ..single(active, state)
            })
        };
        let held = self.deadlines.values().filter_map(|deadline| match deadline {
            Deadline::SessionLock { entity, session } if *entity == at => of_session(session, HeadState::Held),
            _ => None,
        });
        let delayed = self.deadlines.values().filter_map(|deadline| match deadline {
            Deadline::Pause { entity, session } if *entity == at => of_session(session, HeadState::Delayed),
            _ => None,
        });
        let held = held.chain(entity.plain.locked.values().map(|locked| single(locked.slot, HeadState::Held)));
        let is_free = |id: &&SessionId| entity.sessions.get(*id).is_some_and(|session| session.holder.is_none());
        let ready = entity.ready.iter().filter(is_free).filter_map(|id| of_session(id, HeadState::Ready));
        let ready = ready.chain(entity.plain.available.values().map(|slot| single(*slot, HeadState::Ready)));
        held.take(Head::MAX_TAKEN).chain(delayed.take(Head::MAX_TAKEN)).chain(ready.take(Head::MAX_READY)).collect()
    }
}

fn single(slot: Slot, state: HeadState) -> Head {
    Head { session: None, sequence: SequenceNumber(slot.seq), parked: None, state }
}

//! Takes the messages of an erased session out of their queues.

use sprag_core::ids::SessionId;
use sprag_entities::{Address, EntityIndex, Letters};
use sprag_transport::Error;

use super::{
    model::{Detached, Place, Scope, Unsettled},
    placement::Index,
};

impl Index {
    /// Detaches a message that is not scheduled. `None`: it is being settled or moved, or a worker holds it.
    ///
    /// A network client loses its lock on the message, because it might hold it forever. If the entity `is_source` of
    /// an endpoint, the holder keeps its lock but fails [`Self::confirm`], and the message is dropped when it returns.
    pub(crate) fn detach_for_erasure(
        &mut self,
        entity: EntityIndex,
        session: Option<&SessionId>,
        seq: i64,
        is_source: bool,
    ) -> Option<Detached> {
        let message = self.take_waiting(entity, session, seq).or_else(|| {
            let (scope, lock) = self.find_lock(entity, session, seq)?;
            let unsettled = self.unsettled(&scope, lock)?;
            unsettled.is_erased = true;
            if unsettled.is_pinned || (is_source && scope.at.part == Letters::Own) {
                return None;
            }
            let Unsettled { slot, place, .. } = self.unlock(&scope, lock)?;
            Some(Detached { entity, session: scope.session_id().cloned(), slot, place })
        })?;
        self.forget_expiry(message.slot);
        if let Some(id) = &message.session {
            // A delay was for the erased messages, and must not hold up later ones.
            let emptied = self.entities[entity].sessions.get_mut(id).filter(|session| session.active.is_empty());
            if let Some(pause) = emptied.and_then(|session| session.pause.take()) {
                self.deadlines.remove(&pause);
            }
            self.offer(entity, id);
        }
        Some(message)
    }

    /// Fails unless the delivery is still locked and has not been erased.
    pub(crate) fn confirm(&mut self, scope: &Scope, lock: u64) -> Result<(), Error> {
        self.lock_end(scope, lock)?;
        self.unsettled(scope, lock).filter(|message| !message.is_erased).map(drop).ok_or(Error::LockLost)
    }

    /// Whether the message is erased and still locked, and no write is changing its row. The row can then be deleted.
    pub(crate) fn is_held_erased(&mut self, entity: EntityIndex, session: Option<&SessionId>, seq: i64) -> bool {
        let Some((scope, lock)) = self.find_lock(entity, session, seq) else { return false };
        self.unsettled(&scope, lock).is_some_and(|it| it.is_erased && !it.is_pinned && !it.is_parked)
    }

    /// The erased messages that workers still hold without a session lock.
    pub(crate) fn count_held_erased(&self, entity: EntityIndex) -> usize {
        let locked = &self.entities[entity].queues[Letters::Own as usize].locked;
        locked.values().filter(|(_, message)| message.is_erased).count()
    }

    /// Whether a receiver holds the session, or the writes of its last holder are outstanding.
    pub(crate) fn has_holder(&self, entity: EntityIndex, session: &SessionId) -> bool {
        self.entities[entity].sessions.get(session).is_some_and(|session| session.holder.is_some())
    }

    fn take_waiting(&mut self, entity: EntityIndex, session: Option<&SessionId>, seq: i64) -> Option<Detached> {
        if let Some(id) = session
            && let Some((slot, place)) = self.entities[entity].sessions.get_mut(id).and_then(|it| it.remove(seq))
        {
            return Some(Detached { entity, session: Some(id.clone()), slot, place });
        }
        PARTS.into_iter().find_map(|part| {
            let queue = self.queue(Address { entity, part });
            let available = queue.take(seq).map(|slot| (slot, Place::waiting(part)));
            let (slot, place) = available.or_else(|| Some((queue.deferred.remove(&seq)?, Place::deferred(part))))?;
            Some(Detached { entity, session: None, slot, place })
        })
    }

    /// The scope and the token of the lock on a message.
    fn find_lock(&self, entity: EntityIndex, session: Option<&SessionId>, seq: i64) -> Option<(Scope, u64)> {
        let state = &self.entities[entity];
        let in_session = session.and_then(|id| {
            let session = state.sessions.get(id)?;
            let lock = session.unsettled().find(|message| message.slot.seq == seq)?.lock;
            let token = session.holder.as_ref()?.token;
            Some((Scope { at: Address::own(entity), session: Some((id.clone(), token)) }, lock))
        });
        in_session.or_else(|| {
            PARTS.into_iter().find_map(|part| {
                let (_, message) = state.queues[part as usize].locked.values().find(|(_, it)| it.slot.seq == seq)?;
                Some((Scope { at: Address { entity, part }, session: None }, message.lock))
            })
        })
    }
}

const PARTS: [Letters; 3] = [Letters::Own, Letters::Dead, Letters::Transfer];

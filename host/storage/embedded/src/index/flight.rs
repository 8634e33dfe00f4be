//! A session's unsettled messages: delivering, returning and settling them.

use std::collections::HashSet;

use sprag_clock::Instant;
use sprag_core::{ids::SessionId, message::Origin};
use sprag_transport::{Error, PAGE_BYTES};

use super::{
    CameFrom, EntityIndex, Handed, Index, NEVER, Place, Post, SessionPin, Settled, Slot,
    session::{Counted, Current},
};

/// A worker's fetch ends at this size, so that many sessions of large messages do not exhaust memory.
const PREFETCH_BYTES: u64 = 256 << 10;

/// How many of a session's messages a receiver wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    /// One, after its predecessors are settled.
    Next,
    /// A worker's batch.
    Prefetch(usize),
    /// A network client's link credit.
    Credit(usize),
}

impl Index {
    /// The session's next messages, in order.
    pub(crate) fn next_several(
        &mut self,
        entity: EntityIndex,
        session: &SessionId,
        token: u64,
        demand: Demand,
        now: Instant,
        wall: i64,
    ) -> Result<Vec<Handed>, Error> {
        let holder = self.held_holder(entity, session, token, now)?;
        let (max, mut bytes_left, counted) = match demand {
            Demand::Next if holder.in_hand().any(|it| it.from == CameFrom::Active) => return Ok(Vec::new()),
            Demand::Next => (1, u64::MAX, Counted::Oldest),
            Demand::Prefetch(max) => (max, PREFETCH_BYTES, Counted::Oldest),
            Demand::Credit(max) => (max, PAGE_BYTES as u64, Counted::All),
        };
        holder.counted = counted;
        let mut handed = Vec::new();
        while handed.len() < max && bytes_left > 0 {
            let Some(slot) = self.held(entity, session, token, now)?.active.pop_front() else { break };
            if self.bury_if_over(entity, Some(session), slot, Place::Active, wall) {
                continue;
            }
            bytes_left = bytes_left.saturating_sub(slot.size.into());
            let lock = self.token();
            handed.push(self.held_holder(entity, session, token, now)?.deliver(lock, slot, CameFrom::Active, 0));
        }
        Ok(handed)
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

    /// The deferred messages of these numbers, all or none; the first that is not there is answered.
    pub(crate) fn take_deferred(
        &mut self,
        entity: EntityIndex,
        session: &SessionId,
        token: u64,
        seqs: &[i64],
        now: Instant,
    ) -> Result<Result<Vec<Handed>, i64>, Error> {
        let deferred = &self.held(entity, session, token, now)?.deferred;
        let place = |seq: &i64| deferred.binary_search_by_key(seq, |slot| slot.seq);
        let mut asked = HashSet::new();
        if let Some(missing) = seqs.iter().find(|seq| place(seq).is_err() || !asked.insert(**seq)) {
            return Ok(Err(*missing));
        }
        let mut handed = Vec::with_capacity(seqs.len());
        for seq in seqs {
            let deferred = &mut self.held(entity, session, token, now)?.deferred;
            let at = deferred.binary_search_by_key(seq, |slot| slot.seq).expect("just seen");
            let slot = deferred.remove(at);
            let lock = self.token();
            handed.push(self.held_holder(entity, session, token, now)?.deliver(lock, slot, CameFrom::Deferred, 0));
        }
        Ok(Ok(handed))
    }

    /// Abandons a delivery of a held session, or gives it back uncounted.
    pub(crate) fn unhand(
        &mut self,
        entity: EntityIndex,
        session: &SessionId,
        token: u64,
        lock: u64,
        counts: bool,
        now: Instant,
    ) -> Result<(), Error> {
        let holder = self.held_holder(entity, session, token, now)?;
        if holder.current(lock).is_none_or(|current| current.settling) {
            return Err(Error::LockLost);
        }
        let current = holder.take(lock).expect("just found");
        holder.wake.notify_one();
        if !current.aside {
            self.put_back(entity, session, current, counts);
        }
        Ok(())
    }

    /// Where it came from. A delivery that counts may have been the last one allowed.
    pub(super) fn put_back(&mut self, entity: EntityIndex, session: &SessionId, current: Current, counts: bool) {
        let mut slot = current.slot;
        match (current.from, counts) {
            (CameFrom::Active | CameFrom::Deferred, true) => {
                if self.bury_if_over(entity, Some(session), slot, current.from.place(0), i64::MIN) {
                    return;
                }
                self.posts.push(Post::Deliveries { seq: slot.seq, count: slot.deliveries });
            }
            (CameFrom::Parked, true) => {}
            (_, false) => slot.deliveries -= 1,
        }
        let Some(sess) = self.entities[entity].sessions.get_mut(session) else { return };
        match current.from {
            CameFrom::Active => sess.put_active(slot),
            CameFrom::Deferred => sess.put_deferred(slot),
            CameFrom::Parked => sess.put_parked(current.number, slot),
        }
    }

    pub(super) fn settled_in_session(&mut self, pin: &SessionPin, how: Settled, now: Instant) {
        let Some(lock) = pin.lock else { return };
        let state = &mut self.entities[pin.entity];
        let Some(sess) = state.sessions.get_mut(&pin.session) else { return };
        let Some(holder) = sess.holder.as_mut().filter(|holder| holder.token == pin.token) else { return };
        let Some(current) = holder.current(lock) else { return };
        let number = match how {
            Settled::Aside(number) | Settled::AsideAndDone(number) => Some(number),
            Settled::Gone | Settled::Dead | Settled::Deferred | Settled::Back => None,
        };
        let ended = *current;
        if matches!(how, Settled::Aside(_)) {
            current.aside = true;
        } else {
            holder.wake.notify_one();
            holder.take(lock);
        }
        if ended.aside {
            return;
        }
        if how == Settled::Back {
            return self.put_back(pin.entity, &pin.session, ended, true);
        }
        let slot = ended.slot;
        *state.counts.of(ended.from.place(ended.number)) -= 1;
        match (how, number) {
            (_, Some(number)) => {
                state.counts.parked += 1;
                sess.put_parked(number, slot);
            }
            (Settled::Deferred, _) => {
                state.counts.deferred += 1;
                sess.put_deferred(slot);
            }
            (Settled::Dead, _) => {
                self.forget_expiry(slot);
                self.insert(pin.entity, None, Slot { expires_at: NEVER, ..slot }, Place::Dead, now);
            }
            _ => {
                state.counts.bytes -= u64::from(slot.size);
                self.forget_expiry(slot);
            }
        }
    }
}

//! A session in a receiver's hands.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use sprag_clock::Instant;
use sprag_core::{
    ids::SessionId,
    message::{Delivery, LockToken, Message, Origin},
};
use sprag_transport::{Error, Parked, Session, Settlement};
use tokio::sync::Notify;

use crate::{
    broker::look_until,
    entity::EntityIndex,
    idle::InUse,
    index::{Demand, Index, Pin, Pinned, Settled},
    messages,
    shared::Shared,
};

/// Dropped without a word, it keeps the session until its lock lapses: whoever dropped it may have panicked over a message, and an immediate
/// second try would burn the message's deliveries in a moment.
pub(crate) struct Handle {
    shared: Arc<Shared>,
    entity: EntityIndex,
    id: SessionId,
    token: u64,
    max_delivery_count: u32,
    wake: Arc<Notify>,
    _in_use: InUse,
}

impl Handle {
    pub(crate) fn new(shared: &Arc<Shared>, entity: EntityIndex, id: SessionId, token: u64, wake: Arc<Notify>) -> Self {
        let max_delivery_count = shared.topology().entities[entity].spec.max_delivery_count;
        let in_use = shared.using(entity);
        Self { shared: Arc::clone(shared), entity, id, token, max_delivery_count, wake, _in_use: in_use }
    }

    pub(crate) fn pin(&self, index: &mut Index, lock: LockToken, now: Instant) -> Result<Pinned, Error> {
        index.pin_delivery(self.entity, &self.id, self.token, lock.0, now)
    }

    /// Stops before an unreadable message, and fails once that is the first.
    fn take(&self, demand: Demand) -> Result<Vec<Delivery>, Error> {
        self.shared.refuse_when_closed()?;
        let (now, wall) = (Instant::now(), sprag_clock::now().0);
        let handed =
            self.shared.with_index(|index| index.next_several(self.entity, &self.id, self.token, demand, now, wall))?;
        let (mut snapshot, mut deliveries) = (self.shared.snapshot(), Vec::with_capacity(handed.len()));
        for next in &handed {
            match self.shared.delivery(&mut snapshot, *next, Origin::Main, self.max_delivery_count) {
                Ok(delivery) => deliveries.push(delivery),
                Err(error) => {
                    tracing::error!(session = %self.id, sequence = next.slot.seq, %error, "a message cannot be read");
                    handed[deliveries.len()..].iter().for_each(|rest| self.give_up(rest.lock));
                    return if deliveries.is_empty() { Err(error) } else { Ok(deliveries) };
                }
            }
        }
        Ok(deliveries)
    }

    fn give_up(&self, lock: u64) {
        // The lock may have lapsed in the meantime, and then it is where it belongs.
        let _ = self
            .shared
            .with_index(|index| index.unhand(self.entity, &self.id, self.token, lock, false, Instant::now()));
    }
}

#[async_trait]
impl Session for Handle {
    fn id(&self) -> &SessionId {
        &self.id
    }

    fn lock(&self) -> LockToken {
        LockToken(self.token)
    }

    fn remaining(&self) -> Duration {
        self.shared.with_index(|index| index.remaining(self.entity, &self.id, self.token, Instant::now()))
    }

    async fn renew(&self) -> Result<Duration, Error> {
        self.shared.with_index(|index| index.renew(self.entity, &self.id, self.token, Instant::now()))
    }

    async fn state(&self) -> Result<Option<Bytes>, Error> {
        self.shared.with_index(|index| index.state(self.entity, &self.id, self.token, Instant::now()))
    }

    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        let state = state.filter(|state| !state.is_empty());
        let now = Instant::now();
        let unchanged = self.shared.with_index(|index| index.state(self.entity, &self.id, self.token, now))? == state;
        if unchanged {
            return Ok(());
        }
        let pin = self.shared.with_index(|index| index.pin(self.entity, &self.id, self.token, now))?;
        let (entity, id) = (self.entity, self.id.clone());
        let bytes = state.as_ref().map_or(64, Bytes::len);
        let written = self.shared.write_pinned(vec![Pin::Session(pin)], bytes, move |tx| {
            messages::set_session_state(tx, entity, &id, state.as_ref())
        });
        Ok(written.await?)
    }

    async fn receive(&self, wait: Duration) -> Result<Option<Delivery>, Error> {
        look_until(&self.wake, wait, || Ok(self.take(Demand::Next)?.pop())).await
    }

    async fn receive_many(&self, limit: usize) -> Result<Vec<Delivery>, Error> {
        self.take(Demand::Prefetch(limit))
    }

    fn prefetch(&self, _count: usize) -> bool {
        true
    }

    async fn receive_parked(&self) -> Result<Parked, Error> {
        self.shared.refuse_when_closed()?;
        let wall = sprag_clock::now().0;
        let handed = self
            .shared
            .with_index(|index| index.next_parked(self.entity, &self.id, self.token, Instant::now(), wall))?;
        let Some((handed, number)) = handed else { return Ok(Parked::Empty { certain: true }) };
        // Parked messages are never given up for their count (P19).
        match self.shared.delivery(&mut self.shared.snapshot(), handed, Origin::Parked, u32::MAX) {
            Ok(delivery) => Ok(Parked::Copy(Delivery { parked_as: Some(number), ..delivery })),
            Err(error) => {
                self.give_up(handed.lock);
                Err(error)
            }
        }
    }

    /// A change of place: the copy is not needed.
    async fn park(&self, delivery: &Delivery, sequence: u32, _copy: &Message) -> Result<(), Error> {
        let pinned = self.shared.with_index(|index| self.pin(index, delivery.lock, Instant::now()))?;
        let written = self.shared.write_pinned(vec![pinned.pin.clone()], 128, move |tx| {
            messages::park(tx, pinned.slot.seq, sequence)?;
            tx.changes.push(pinned.settled(Settled::Aside(sequence)));
            Ok(())
        });
        Ok(written.await?)
    }

    async fn settle(&self, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        let now = Instant::now();
        if matches!(settlement, Settlement::Abandon | Settlement::Release) {
            let counts = settlement == Settlement::Abandon;
            let put_back = |index: &mut Index| index.unhand(self.entity, &self.id, self.token, lock.0, counts, now);
            return self.shared.with_index_flushed(put_back).await;
        }
        let pinned = self.shared.with_index(|index| self.pin(index, lock, now))?;
        Ok(self.shared.settle(pinned, settlement.into()).await?)
    }

    async fn release(&self, pause: Duration) -> Result<(), Error> {
        self.shared
            .with_index_flushed(|index| index.release(self.entity, &self.id, self.token, pause, Instant::now()))
            .await
    }
}

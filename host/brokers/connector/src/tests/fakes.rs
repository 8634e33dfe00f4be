//! A fake broker and a fake engine that write to one journal, so that a test can assert the order of their effects.

use std::{collections::VecDeque, mem, sync::Arc, time::Duration};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use sprag_core::{ids::EntityName, message::Message, time::Timestamp};
use sprag_engine::{Error as EngineError, Feed, Inbound, Ingress, PositionWrite};
use sprag_macros::async_trait;
use tokio::time::sleep;

use crate::{BrokerConnection, BrokerProbe, BrokerSource, BrokerSubscription, ConnectorStatus, SourceBatch};

pub(super) const LEASE: Duration = Duration::from_secs(3);
const BATCH_SIZE: usize = 2;
const DELIVERY_POLL: Duration = Duration::from_millis(10);

/// Messages are numbers.
#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Connected,
    Acquired,
    TookOver,
    Subscribed,
    Stored(Vec<u32>),
    Acknowledged(Vec<u32>),
    Paused,
    /// The subscription was dropped with unacknowledged messages.
    Requeued(Vec<u32>),
    Closed,
    Released,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct FakeError(&'static str);

#[derive(Default)]
pub(super) struct FakeBroker {
    pub(super) ready: VecDeque<u32>,
    /// How many unacknowledged messages a subscription can have.
    pub(super) prefetch: usize,
    pub(super) is_down: bool,
    pub(super) is_source_missing: bool,
    /// Makes `take_over` wait.
    pub(super) has_predecessor: bool,
    /// Returned for the next receipt.
    pub(super) follow_up: Option<u32>,
    /// Returned as the next withheld batch.
    pub(super) withheld: Option<u32>,
    pub(super) last_published: Option<u32>,
    pub(super) refuses_probes: bool,
}

#[derive(Default)]
pub(super) struct FakeEngine {
    pub(super) backlog: u64,
    /// Another host has the lease.
    pub(super) is_leased: bool,
    /// Fails every call.
    pub(super) is_down: bool,
    pub(super) is_disk_full: bool,
    pub(super) store_time: Duration,
    pub(super) watermark: Option<Timestamp>,
    pub(super) lacks_workflows: bool,
    last_stored: Option<u32>,
}

#[derive(Default)]
struct FakeState {
    broker: FakeBroker,
    engine: FakeEngine,
    journal: Vec<Effect>,
}

/// Is the source, its connection, the engine and its feed.
#[derive(Clone, Default)]
pub(super) struct Fakes(Arc<Mutex<FakeState>>);

impl Fakes {
    pub(super) fn broker(&self) -> MappedMutexGuard<'_, FakeBroker> {
        MutexGuard::map(self.0.lock(), |state| &mut state.broker)
    }

    pub(super) fn engine(&self) -> MappedMutexGuard<'_, FakeEngine> {
        MutexGuard::map(self.0.lock(), |state| &mut state.engine)
    }

    pub(super) fn take_journal(&self) -> Vec<Effect> {
        mem::take(&mut self.0.lock().journal)
    }

    fn record(&self, effect: Effect) {
        self.0.lock().journal.push(effect);
    }

    fn check_lease(&self) -> Result<(), EngineError> {
        let engine = self.engine();
        if engine.is_down {
            return Err(EngineError::Unavailable("no database".to_owned()));
        }
        if engine.is_leased {
            return Err(EngineError::LockLost);
        }
        Ok(())
    }
}

impl BrokerSource for Fakes {
    type Error = FakeError;
    type Connection = Self;

    fn name(&self) -> &str {
        "orders"
    }

    async fn connect(&self, _status: &ConnectorStatus) -> Result<Self, FakeError> {
        self.ensure_connected()?;
        self.record(Effect::Connected);
        Ok(self.clone())
    }
}

impl BrokerConnection for Fakes {
    type Error = FakeError;
    type Subscription = FakeSubscription;
    type Probe = Self;

    async fn check_source(&self) -> Result<(), FakeError> {
        if self.broker().is_source_missing { Err(FakeError("no such source")) } else { Ok(()) }
    }

    fn ensure_connected(&self) -> Result<(), FakeError> {
        if self.broker().is_down { Err(FakeError("the broker is down")) } else { Ok(()) }
    }

    async fn take_over(&mut self) -> Result<(), FakeError> {
        while self.broker().has_predecessor {
            sleep(DELIVERY_POLL).await;
        }
        self.record(Effect::TookOver);
        Ok(())
    }

    fn probe(&self) -> Self {
        self.clone()
    }

    async fn wait_until_ready(&mut self) -> Result<(), FakeError> {
        Ok(())
    }

    async fn subscribe(&self) -> Result<FakeSubscription, FakeError> {
        self.record(Effect::Subscribed);
        Ok(FakeSubscription { fakes: self.clone(), unacknowledged: Vec::new() })
    }

    async fn close(&self) {
        self.record(Effect::Closed);
    }
}

impl BrokerProbe for Fakes {
    type Error = FakeError;

    async fn wait_until_caught_up(&mut self) -> Result<(), FakeError> {
        if self.broker().refuses_probes {
            return Err(FakeError("the probe is refused"));
        }
        let end = self.broker().last_published;
        while self.engine().last_stored < end {
            sleep(DELIVERY_POLL).await;
        }
        Ok(())
    }
}

/// Acknowledges everything that it has delivered, stored or not, so only the connector can keep the two in order.
pub(super) struct FakeSubscription {
    fakes: Fakes,
    unacknowledged: Vec<u32>,
}

impl FakeSubscription {
    fn deliver(&mut self, numbers: Vec<u32>) -> SourceBatch<()> {
        let inbound = |number: &u32| Inbound {
            message: Message { subject: Some(number.to_string().into()), ..Message::default() }.into(),
            rejection: None,
        };
        self.unacknowledged.extend(&numbers);
        SourceBatch {
            messages: numbers.iter().map(inbound).collect(),
            received: numbers.len() as u64,
            position: None,
            receipt: (),
        }
    }

    fn take_ready(&mut self) -> Result<Option<SourceBatch<()>>, FakeError> {
        self.fakes.ensure_connected()?;
        let mut broker = self.fakes.broker();
        let credit = broker.prefetch.saturating_sub(self.unacknowledged.len());
        let count = BATCH_SIZE.min(credit).min(broker.ready.len());
        let numbers = broker.ready.drain(..count).collect();
        drop(broker);
        Ok((count > 0).then(|| self.deliver(numbers)))
    }
}

impl BrokerSubscription for FakeSubscription {
    type Error = FakeError;
    type Receipt = ();

    const DRAIN_LIMIT: Duration = Duration::from_secs(10);

    async fn next_batch(&mut self) -> Result<SourceBatch<()>, FakeError> {
        loop {
            if let Some(batch) = self.take_ready()? {
                return Ok(batch);
            }
            sleep(DELIVERY_POLL).await;
        }
    }

    async fn mark_stored(&mut self, (): ()) -> Result<Option<SourceBatch<()>>, FakeError> {
        let follow_up = self.fakes.broker().follow_up.take();
        Ok(follow_up.map(|number| self.deliver(vec![number])))
    }

    async fn acknowledge(&mut self) -> Result<(), FakeError> {
        self.fakes.ensure_connected()?;
        if !self.unacknowledged.is_empty() {
            self.fakes.record(Effect::Acknowledged(mem::take(&mut self.unacknowledged)));
        }
        Ok(())
    }

    async fn withheld_batch(&mut self) -> Result<Option<SourceBatch<()>>, FakeError> {
        let withheld = self.fakes.broker().withheld.take();
        Ok(withheld.map(|number| self.deliver(vec![number])))
    }

    async fn remaining_batch(&mut self) -> Result<Option<SourceBatch<()>>, FakeError> {
        self.take_ready()
    }

    async fn pause(mut self) -> Result<(), FakeError> {
        self.fakes.record(Effect::Paused);
        self.acknowledge().await
    }
}

impl Drop for FakeSubscription {
    fn drop(&mut self) {
        if self.unacknowledged.is_empty() {
            return;
        }
        for number in self.unacknowledged.iter().rev() {
            self.fakes.broker().ready.push_front(*number);
        }
        self.fakes.record(Effect::Requeued(mem::take(&mut self.unacknowledged)));
    }
}

#[async_trait]
impl Ingress for Fakes {
    async fn acquire(&self, _queue: &EntityName) -> Result<Option<Arc<dyn Feed>>, EngineError> {
        match self.check_lease() {
            Ok(()) => {
                self.record(Effect::Acquired);
                Ok(Some(Arc::new(self.clone())))
            }
            Err(EngineError::LockLost) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl Feed for Fakes {
    async fn store(&self, batch: Vec<Inbound>) -> Result<(), EngineError> {
        let store_time = self.engine().store_time;
        sleep(store_time).await;
        self.check_lease()?;
        if self.engine().is_disk_full {
            return Err(EngineError::Full("the disk is full".to_owned()));
        }
        self.engine().backlog += batch.len() as u64;
        let number = |inbound: &Inbound| inbound.message.subject.as_ref().unwrap().parse().unwrap();
        self.engine().last_stored = batch.last().map(number);
        self.record(Effect::Stored(batch.iter().map(number).collect()));
        Ok(())
    }

    async fn store_with_position(&self, _: Vec<Inbound>, _: PositionWrite) -> Result<bool, EngineError> {
        unreachable!("the fake broker is a queue; the simulation of sprag-kafka reads a log")
    }

    async fn set_watermark(&self, age: Duration) -> Result<(), EngineError> {
        self.check_lease()?;
        self.engine().watermark = Some(sprag_clock::now().before(age));
        Ok(())
    }

    fn watermark(&self) -> Option<Timestamp> {
        self.engine().watermark
    }

    async fn backlog(&self) -> Result<u64, EngineError> {
        self.check_lease()?;
        Ok(self.engine().backlog)
    }

    async fn renew(&self) -> Result<Duration, EngineError> {
        self.check_lease()?;
        Ok(LEASE)
    }

    async fn release(&self) -> Result<(), EngineError> {
        self.record(Effect::Released);
        Ok(())
    }
}

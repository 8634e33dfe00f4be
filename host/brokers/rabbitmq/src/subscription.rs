//! Gives a consumer's deliveries to the connector, and withholds oversized ones while they move to the side queue.
//!
//! At most one message moves at a time, while the messages after it are stored. A placeholder keeps those of its
//! session from running. It stays unacknowledged until its dead letter is stored.

use std::{
    collections::VecDeque,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use sprag_connector::{BrokerSubscription, ConnectorStatus, SourceBatch, push_in_order};
use sprag_engine::Inbound;
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
};
use tracing::warn;

use crate::{
    Broker, Error, SourceOptions,
    connection::Connection,
    consumer::{OrderedConsumer, SizedDelivery},
    converter::DeliveryConverter,
    oversized,
    probe::ConsumerProgress,
    starvation,
};

/// An oversized message, and the result of copying it to the side queue.
type OversizedCopy = (SizedDelivery, Result<(), Error>);

type QueueBatch = SourceBatch<QueueReceipt>;

/// What remains to be done once a batch is stored. The consumer tracks the delivery tags itself.
pub struct QueueReceipt {
    /// The batch is the dead letter of the delivery that the consumer holds.
    ends_hold: bool,
    /// Messages that have yet to start moving.
    oversized: VecDeque<SizedDelivery>,
}

pub struct QueueSubscription {
    /// Polled only while the connector waits for a batch.
    starvation: BoxFuture<'static, Infallible>,
    /// Completes when an ordered queue gets another consumer. Polled like `starvation`.
    other_consumer: BoxFuture<'static, ()>,
    has_other_consumer: bool,
    has_received: Arc<AtomicBool>,
    consumer: OrderedConsumer,
    progress: watch::Sender<ConsumerProgress>,
    /// Has at most one task, which is aborted with the subscription.
    moving: JoinSet<OversizedCopy>,
    broker: Broker,
    options: Arc<SourceOptions>,
    converter: Arc<DeliveryConverter>,
}

impl QueueSubscription {
    pub(crate) async fn open(
        broker: &Broker,
        connection: &Arc<Connection>,
        options: &Arc<SourceOptions>,
        converter: &Arc<DeliveryConverter>,
        status: &ConnectorStatus,
        progress: watch::Sender<ConsumerProgress>,
        other_consumer: BoxFuture<'static, ()>,
    ) -> Result<Self, Error> {
        let consumer = OrderedConsumer::open(Arc::clone(connection), &options.queue, options.prefetch).await?;
        progress.send_modify(|progress| progress.channel = Some(consumer.channel().clone()));
        let has_received = Arc::new(AtomicBool::new(false));
        let starvation =
            starvation::watch(Arc::clone(connection), Arc::clone(options), status.clone(), Arc::clone(&has_received));
        Ok(Self {
            starvation: Box::pin(starvation),
            other_consumer,
            has_other_consumer: false,
            has_received,
            consumer,
            progress,
            moving: JoinSet::new(),
            broker: broker.clone(),
            options: Arc::clone(options),
            converter: Arc::clone(converter),
        })
    }

    /// Converts the deliveries that are within the size limit, and leaves the others in the receipt.
    fn batch(&self, deliveries: Vec<SizedDelivery>) -> QueueBatch {
        let received = deliveries.len() as u64;
        let unprioritised = deliveries.iter().filter(|it| it.delivery.properties.priority().unwrap_or(0) == 0);
        self.progress.send_modify(|progress| {
            progress.taken.all += received;
            progress.taken.unprioritised += unprioritised.count() as u64;
        });
        let mut messages = Vec::with_capacity(deliveries.len());
        let mut oversized = VecDeque::new();
        for message in deliveries {
            if message.size <= self.options.max_message_size {
                push_in_order(&mut messages, self.converter.convert(message.delivery), self.options.max_message_size);
            } else {
                messages.extend(self.converter.placeholder(&message));
                oversized.push_back(message);
            }
        }
        SourceBatch { messages, received, position: None, receipt: QueueReceipt { ends_hold: false, oversized } }
    }

    fn start_move(&mut self, message: SizedDelivery) {
        self.consumer.hold(message.delivery.delivery_tag);
        let broker = self.broker.clone();
        let options = Arc::clone(&self.options);
        self.moving.spawn(async move {
            let result = oversized::copy(&broker, &options, &message.delivery).await;
            (message, result)
        });
    }

    /// The dead letter for an oversized message. If the message could not be moved, that is the whole message.
    fn dead_letter(&self, moved: Result<OversizedCopy, JoinError>) -> Result<QueueBatch, Error> {
        let (SizedDelivery { delivery, size }, result) =
            moved.map_err(|error| Error::Unavailable(format!("cannot move an oversized message: {error}")))?;
        let side_queue = oversized::side_queue(&self.options);
        let outcome = match &result {
            Ok(()) => format!("it was moved to the RabbitMQ queue {side_queue:?}"),
            Err(error) => format!("it is stored here because it could not be moved to {side_queue:?}: {error}"),
        };
        let rejection = oversized::rejection(size, &self.options, &outcome);
        warn!(queue = self.options.queue, "{}", rejection.description);
        let dead_letter = match result {
            Ok(()) => oversized::notice(delivery, rejection),
            Err(_) => Inbound { rejection: Some(rejection), ..self.converter.convert(delivery) },
        };
        let receipt = QueueReceipt { ends_hold: true, oversized: VecDeque::new() };
        Ok(SourceBatch { messages: vec![dead_letter], received: 0, position: None, receipt })
    }
}

impl BrokerSubscription for QueueSubscription {
    type Error = Error;
    type Receipt = QueueReceipt;

    /// Stays below one minute, the shortest `consumer_timeout` that RabbitMQ supports.
    const DRAIN_LIMIT: Duration = Duration::from_secs(30);

    async fn next_batch(&mut self) -> Result<QueueBatch, Error> {
        tokio::select! {
            biased;
            Some(moved) = self.moving.join_next() => self.dead_letter(moved),
            () = &mut self.other_consumer => {
                self.has_other_consumer = true;
                Ok(self.batch(Vec::new()))
            }
            never = &mut self.starvation => match never {},
            deliveries = self.consumer.next_batch() => {
                let deliveries = deliveries?;
                self.has_received.store(true, Relaxed);
                Ok(self.batch(deliveries))
            }
        }
    }

    async fn mark_stored(&mut self, receipt: QueueReceipt) -> Result<Option<QueueBatch>, Error> {
        let QueueReceipt { ends_hold, mut oversized } = receipt;
        self.progress.send_modify(|progress| progress.stored = progress.taken);
        if ends_hold {
            self.consumer.end_hold().await?;
        }
        while let Some(message) = oversized.pop_front() {
            // The previous move's dead letter is stored first. Its receipt brings the waiting messages back here.
            if let Some(mut dead_letter) = self.withheld_batch().await? {
                oversized.push_front(message);
                dead_letter.receipt.oversized = oversized;
                return Ok(Some(dead_letter));
            }
            self.start_move(message);
        }
        Ok(None)
    }

    fn must_pause(&self) -> bool {
        self.has_other_consumer
    }

    async fn acknowledge(&mut self) -> Result<(), Error> {
        self.consumer.acknowledge().await
    }

    async fn withheld_batch(&mut self) -> Result<Option<QueueBatch>, Error> {
        match self.moving.join_next().await {
            Some(moved) => self.dead_letter(moved).map(Some),
            None => Ok(None),
        }
    }

    /// Holding prefetched messages during a pause would trip `consumer_timeout`, and requeueing them would count
    /// against a quorum queue's delivery limit. They are requeued only for another consumer, which needs them next.
    async fn remaining_batch(&mut self) -> Result<Option<QueueBatch>, Error> {
        if self.has_other_consumer {
            return Ok(None);
        }
        let deliveries = self.consumer.remaining_batch().await?;
        Ok(deliveries.map(|deliveries| self.batch(deliveries)))
    }

    async fn pause(self) -> Result<(), Error> {
        self.progress.send_modify(|progress| progress.channel = None);
        self.consumer.close().await
    }
}

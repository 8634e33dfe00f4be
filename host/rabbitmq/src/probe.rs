//! Waits until the messages that a queue had at one moment are stored.
//!
//! A queue has no offsets, so its end is a number of deliveries: those taken, those in transit and those still ready.

use std::{sync::Arc, time::Duration};

use lapin::{Channel, options::BasicQosOptions};
use sprag_connector::BrokerProbe;
use sprag_core::time::Timestamp;
use tokio::{sync::watch, time::timeout};

use crate::{
    Error, SourceOptions,
    connection::{Connection, request},
    topology,
};

/// More than twice the silence after which a draining consumer stops, because the replies interrupt that silence.
const RECOUNT_AFTER: Duration = Duration::from_millis(500);

/// The deliveries of all subscriptions on one connection.
#[derive(Default)]
pub(crate) struct ConsumerProgress {
    /// The consumer's channel. `None` during a pause.
    pub(crate) channel: Option<Channel>,
    pub(crate) taken: u64,
    /// Includes oversized messages, which never reach a handler.
    pub(crate) stored: u64,
    /// Every message from before this time is stored. Zero until the probe has first seen that.
    pub(crate) caught_up_at: Timestamp,
}

pub struct QueueProbe {
    connection: Arc<Connection>,
    options: Arc<SourceOptions>,
    progress: watch::Sender<ConsumerProgress>,
    /// Separate from the consumer's, because a refused request closes its channel.
    channel: Option<Channel>,
}

impl QueueProbe {
    pub(crate) fn new(
        connection: Arc<Connection>,
        options: Arc<SourceOptions>,
        progress: watch::Sender<ConsumerProgress>,
    ) -> Self {
        Self { connection, options, progress, channel: None }
    }

    async fn count_ready(&mut self) -> Result<u64, Error> {
        let channel = match self.channel.take().filter(|channel| channel.status().connected()) {
            Some(channel) => channel,
            None => self.connection.channel().await?,
        };
        let counts = topology::count_queue(self.channel.insert(channel), &self.options.queue).await?;
        Ok(counts.messages.into())
    }

    /// An upper bound, which is exact for an idle queue with an open consumer.
    async fn estimate_end(&mut self) -> Result<u64, Error> {
        let prefetch = self.options.prefetch;
        let consumer = self.progress.borrow().channel.clone();
        let ready = self.count_ready().await?;
        let mut in_transit: Option<u64> = None;
        if let Some(channel) = consumer.filter(|channel| channel.status().connected()) {
            // This changes nothing, but its reply follows the deliveries that had left the queue before the count.
            request(channel.basic_qos(prefetch, BasicQosOptions::default())).await?;
            in_transit = self.connection.socket().messages_ahead();
        }
        let taken = self.progress.borrow().taken;
        Ok(taken + in_transit.unwrap_or(prefetch.into()) + ready)
    }
}

impl BrokerProbe for QueueProbe {
    type Error = Error;

    async fn wait_until_caught_up(&mut self) -> Result<(), Error> {
        let began = sprag_clock::now();
        let mut changes = self.progress.subscribe();
        let mut end = u64::MAX;
        loop {
            // Counted messages may never arrive: they can expire, or be purged.
            end = end.min(self.estimate_end().await?);
            if timeout(RECOUNT_AFTER, changes.wait_for(|progress| progress.stored >= end)).await.is_ok() {
                self.progress.send_modify(|progress| progress.caught_up_at = began);
                return Ok(());
            }
        }
    }
}

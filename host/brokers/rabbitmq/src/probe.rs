//! Waits until the messages that a queue had at one moment are stored.
//!
//! A queue has no offsets, so its end is a number of deliveries: those taken, those in transit and those still ready.
//! A newer message with a priority can overtake the ready ones, so it does not count towards an end that includes them.

use std::{sync::Arc, time::Duration};

use lapin::{Channel, options::BasicQosOptions};
use sprag_connector::BrokerProbe;
use tokio::{sync::watch, time::timeout};

use crate::{
    Error, SourceOptions,
    connection::{Connection, request},
    topology,
};

/// More than twice the silence after which a draining consumer stops, because the replies interrupt that silence.
const RECOUNT_AFTER: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Default)]
pub(crate) struct DeliveryCounts {
    pub(crate) all: u64,
    pub(crate) unprioritised: u64,
}

/// Upper bounds of the queue's end. Reaching either is enough.
struct QueueEnd(DeliveryCounts);

impl QueueEnd {
    const UNKNOWN: Self = Self(DeliveryCounts { all: u64::MAX, unprioritised: u64::MAX });

    fn narrow(&mut self, taken: DeliveryCounts, in_transit: u64, ready: u64) {
        if ready == 0 {
            self.0.all = self.0.all.min(taken.all + in_transit);
        } else {
            self.0.unprioritised = self.0.unprioritised.min(taken.unprioritised + in_transit + ready);
        }
    }

    fn is_reached(&self, stored: DeliveryCounts) -> bool {
        stored.all >= self.0.all || stored.unprioritised >= self.0.unprioritised
    }
}

/// The deliveries of all subscriptions on one connection.
#[derive(Default)]
pub(crate) struct ConsumerProgress {
    /// The consumer's channel. `None` during a pause.
    pub(crate) channel: Option<Channel>,
    pub(crate) taken: DeliveryCounts,
    /// Includes oversized messages, which never reach a handler.
    pub(crate) stored: DeliveryCounts,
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

    /// The result is exact for an idle queue with an open consumer.
    async fn estimate_end(&mut self, end: &mut QueueEnd) -> Result<(), Error> {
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
        match in_transit {
            Some(in_transit) => end.narrow(taken, in_transit, ready),
            // A closed consumer's deliveries can still be on their way back to the queue.
            None => end.narrow(taken, 0, ready + u64::from(prefetch)),
        }
        Ok(())
    }
}

impl BrokerProbe for QueueProbe {
    type Error = Error;

    async fn wait_until_caught_up(&mut self) -> Result<(), Error> {
        let mut changes = self.progress.subscribe();
        let mut end = QueueEnd::UNKNOWN;
        loop {
            // Counted messages may never arrive: they can expire, or be purged.
            self.estimate_end(&mut end).await?;
            if timeout(RECOUNT_AFTER, changes.wait_for(|progress| end.is_reached(progress.stored))).await.is_ok() {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliveries_with_a_priority_count_only_once_no_message_is_ready() {
        let counts = |all, unprioritised| DeliveryCounts { all, unprioritised };
        let mut end = QueueEnd::UNKNOWN;
        end.narrow(counts(0, 0), 1, 2);
        assert!(end.is_reached(counts(3, 3)));
        assert!(!end.is_reached(counts(50, 2)));
        end.narrow(counts(50, 2), 1, 0);
        assert!(!end.is_reached(counts(50, 2)));
        assert!(end.is_reached(counts(51, 2)));
    }
}

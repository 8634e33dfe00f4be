//! What the holder of the lease does: store a batch, acknowledge it, and pause while the queue is full.

use std::time::Duration;

use sprag_clock::Backoff;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use crate::{
    BrokerConnection, BrokerSubscription, ConnectorStatus, SourceBatch, error::ConnectorError, queue::TargetQueue,
    shutdown::StopSignal, watermark,
};

const BACKLOG_POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// Replaces the broker's drain limit at shutdown.
const SHUTDOWN_DRAIN: Duration = Duration::from_secs(1);

pub(crate) struct SourceIntake<'a> {
    pub(crate) source_name: &'a str,
    pub(crate) target: TargetQueue<'a>,
    pub(crate) status: &'a ConnectorStatus,
    pub(crate) shutdown: &'a StopSignal,
    pub(crate) has_workflows: &'a (dyn Fn() -> bool + Sync),
}

impl SourceIntake<'_> {
    /// Returns `Ok` at shutdown, which interrupts waiting but never storing or acknowledging.
    pub(crate) async fn run<C: BrokerConnection>(&self, connection: &mut C) -> Result<(), ConnectorError<C::Error>> {
        match self.shutdown.interrupt(connection.take_over()).await {
            Some(result) => result?,
            None => return Ok(()),
        }
        info!(queue = self.source_name, "{} is active on this host", self.status.name());
        let probe = connection.probe();
        tokio::select! {
            biased;
            result = self.read(connection) => result,
            never = watermark::report(probe, self.target.feed, self.has_workflows) => match never {},
        }
    }

    async fn read<C: BrokerConnection>(&self, connection: &mut C) -> Result<(), ConnectorError<C::Error>> {
        loop {
            let room = match self.shutdown.interrupt(self.wait_for_room(connection)).await {
                Some(room) => room?,
                None => return Ok(()),
            };
            let mut subscription = connection.subscribe().await?;
            self.status.set_healthy();
            self.fill(&mut subscription, room).await?;
            self.drain(&mut subscription).await?;
            subscription.pause().await?;
        }
    }

    /// Returns how many messages may be stored, once this host can subscribe.
    async fn wait_for_room<C: BrokerConnection>(&self, connection: &mut C) -> Result<u64, C::Error> {
        let mut backoff = BACKLOG_POLL;
        loop {
            connection.ensure_connected()?;
            let room = self.target.room().await;
            if room > 0 {
                connection.wait_until_ready().await?;
                return Ok(room);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Stores and acknowledges batches until shutdown, the queue is full, or the subscription must pause. The backlog
    /// is read again only when `room` is used up.
    async fn fill<S: BrokerSubscription>(
        &self,
        subscription: &mut S,
        mut room: u64,
    ) -> Result<(), ConnectorError<S::Error>> {
        while let Some(batch) = self.shutdown.interrupt(subscription.next_batch()).await {
            let batch = batch?;
            room = room.saturating_sub(batch.received);
            self.store(subscription, batch).await?;
            if subscription.must_pause() {
                break;
            }
            if room == 0 {
                room = self.target.room().await;
            }
            if room == 0 {
                // The pause acknowledges this batch. Doing so now would let the broker send more.
                debug!(queue = self.source_name, "the backlog has reached max_backlog; consuming is paused");
                break;
            }
            subscription.acknowledge().await?;
        }
        Ok(())
    }

    /// Stores what the broker has already sent, even beyond the backlog limit.
    async fn drain<S: BrokerSubscription>(&self, subscription: &mut S) -> Result<(), ConnectorError<S::Error>> {
        self.store_withheld(subscription).await?;
        let began = Instant::now();
        loop {
            let limit = if self.shutdown.has_begun() { SHUTDOWN_DRAIN } else { S::DRAIN_LIMIT };
            if began.elapsed() >= limit {
                return Ok(());
            }
            let Some(batch) = subscription.remaining_batch().await? else {
                return Ok(());
            };
            self.store(subscription, batch).await?;
            self.store_withheld(subscription).await?;
        }
    }

    async fn store_withheld<S: BrokerSubscription>(
        &self,
        subscription: &mut S,
    ) -> Result<(), ConnectorError<S::Error>> {
        let Some(batch) = subscription.withheld_batch().await? else {
            return Ok(());
        };
        self.store(subscription, batch).await
    }

    /// Stores `batch`, and any batches that the subscription returns for its receipt.
    async fn store<S: BrokerSubscription>(
        &self,
        subscription: &mut S,
        batch: SourceBatch<S::Receipt>,
    ) -> Result<(), ConnectorError<S::Error>> {
        let mut next = Some(batch);
        while let Some(SourceBatch { mut messages, position, receipt, .. }) = next {
            watermark::limit_backdating(&mut messages, self.target.feed);
            if !messages.is_empty() || position.is_some() {
                self.target.store(messages, position).await.map_err(ConnectorError::Feed)?;
            }
            next = subscription.mark_stored(receipt).await?;
        }
        Ok(())
    }
}

//! The engine's queue that a connector fills.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use sprag_clock::Backoff;
use sprag_engine::{Feed, Inbound, PositionWrite};
use tokio::time::sleep;

use crate::{ConnectorStatus, error::FeedError};

const STORE_RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The most that is stored for an endpoint that needs more than its `max_backlog`.
const MAX_EXTENDED_MESSAGES: u64 = 1_000_000;
const MAX_EXTENDED_BYTES: u64 = 1 << 30;
/// The endpoint is asked again after this many further messages.
const EXTENSION: u64 = 1_000;

pub(crate) struct TargetQueue<'a> {
    pub(crate) feed: &'a dyn Feed,
    max_backlog: u64,
    needs_more: &'a (dyn Fn() -> bool + Sync),
    status: &'a ConnectorStatus,
    /// A moving average of the bodies' sizes. The engine does not know the size of its backlog.
    average_size: AtomicU64,
}

impl<'a> TargetQueue<'a> {
    pub(crate) fn new(
        feed: &'a dyn Feed,
        max_backlog: u64,
        needs_more: &'a (dyn Fn() -> bool + Sync),
        status: &'a ConnectorStatus,
    ) -> Self {
        Self { feed, max_backlog, needs_more, status, average_size: AtomicU64::new(0) }
    }

    /// How many more messages fit. An engine that fails has no room. A full one is healthy.
    pub(crate) async fn room(&self) -> u64 {
        let ceiling = MAX_EXTENDED_MESSAGES.min(MAX_EXTENDED_BYTES / self.average_size.load(Relaxed).max(1));
        match self.feed.backlog().await {
            Ok(backlog) if backlog < self.max_backlog => return self.max_backlog - backlog,
            Ok(backlog) if backlog < ceiling && (self.needs_more)() => return EXTENSION.min(ceiling - backlog),
            Ok(_) => self.status.set_healthy(),
            Err(error) => self.status.set_problem(FeedError::from(error)),
        }
        0
    }

    /// Retries for as long as the lease lasts. Reconnecting instead would count against a broker's delivery limit.
    pub(crate) async fn store(&self, messages: Vec<Inbound>, position: Option<PositionWrite>) -> Result<(), FeedError> {
        let sizes = messages.iter().map(|inbound| inbound.message.body.len() as u64);
        let average = sizes.fold(self.average_size.load(Relaxed), |average, size| match average {
            0 => size,
            _ => (average * (EXTENSION - 1) + size) / EXTENSION,
        });
        self.average_size.store(average, Relaxed);
        let mut backoff = STORE_RETRY;
        loop {
            let stored = match &position {
                Some(position) => self.feed.store_with_position(messages.clone(), position.clone()).await,
                None => self.feed.store(messages.clone()).await.map(|()| true),
            };
            match stored.map_err(FeedError::from) {
                Ok(true) => break,
                Ok(false) => return Err(FeedError::PositionChanged),
                Err(error @ FeedError::LeaseExpired) => return Err(error),
                Err(error) => self.status.set_problem(error),
            }
            sleep(backoff.next_delay()).await;
        }
        self.status.set_healthy();
        Ok(())
    }
}

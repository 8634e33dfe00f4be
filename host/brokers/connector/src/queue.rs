//! The engine's queue that a connector fills.

use std::time::Duration;

use sprag_clock::Backoff;
use sprag_engine::{Feed, Inbound, PositionWrite};
use tokio::time::sleep;

use crate::{ConnectorStatus, error::FeedError};

const STORE_RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

pub(crate) struct TargetQueue<'a> {
    pub(crate) feed: &'a dyn Feed,
    pub(crate) max_backlog: u64,
    pub(crate) status: &'a ConnectorStatus,
}

impl TargetQueue<'_> {
    /// How many more messages fit. An engine that fails has no room. A full one is healthy.
    pub(crate) async fn room(&self) -> u64 {
        match self.feed.backlog().await {
            Ok(backlog) if backlog < self.max_backlog => return self.max_backlog - backlog,
            Ok(_) => self.status.set_healthy(),
            Err(error) => self.status.set_problem(FeedError::from(error)),
        }
        0
    }

    /// Retries for as long as the lease lasts. Reconnecting instead would count against a broker's delivery limit.
    pub(crate) async fn store(&self, messages: Vec<Inbound>, position: Option<PositionWrite>) -> Result<(), FeedError> {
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

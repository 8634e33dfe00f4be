//! Moves the messages of a RabbitMQ queue into an engine: store a batch, then acknowledge it.
//!
//! The engine's lease selects the consuming host and fences its predecessor's writes. That alone does not preserve
//! order, because a frozen predecessor still holds the oldest messages. The successor therefore also waits until
//! RabbitMQ has disconnected the predecessor and requeued them.

use std::{sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use lapin::message::Delivery;
use sprag_core::backoff::Backoff;
use sprag_engine::{Feed, Inbound, Ingress, Rejection};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, info, warn};

use crate::{
    Broker, Error, SourceOptions, Status,
    connection::{Connection, RECONNECT},
    frames, mapping,
    starvation::next_batch,
    subscription::Subscription,
    topology,
};

/// Polling for the lease, the predecessor's departure and the backlog, and retries of the engine.
const POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The longest drain before a pause. It stays below one minute, the shortest `consumer_timeout` that RabbitMQ supports.
const PAUSE_DRAIN: Duration = Duration::from_secs(30);
const SHUTDOWN_DRAIN: Duration = Duration::from_secs(1);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

type Shutdown = Shared<BoxFuture<'static, ()>>;

pub struct Source {
    pub broker: Broker,
    pub options: SourceOptions,
    pub status: Status,
}

impl Source {
    /// Runs until `shutdown` completes, and reconnects after every error.
    pub async fn run(self, ingress: Arc<dyn Ingress>, shutdown: BoxFuture<'static, ()>) {
        let (shutdown, mut backoff) = (shutdown.shared(), RECONNECT);
        while let Err(error) = self.run_connection(&*ingress, &shutdown).await {
            if self.status.problem().is_none() {
                backoff.reset();
            }
            self.status.set_problem(error);
            if until(&shutdown, sleep(backoff.next_delay())).await.is_none() {
                return;
            }
        }
    }

    /// Connects first, so that a host that cannot reach RabbitMQ leaves the lease to the others.
    async fn run_connection(&self, ingress: &dyn Ingress, shutdown: &Shutdown) -> Result<(), Error> {
        let Some(connection) = until(shutdown, self.broker.connect(self.status.name())).await.transpose()? else {
            return Ok(());
        };
        let feed = match until(shutdown, self.acquire(ingress, &connection)).await.transpose() {
            Ok(Some(feed)) => feed,
            other => {
                connection.shut_down().await;
                return other.map(drop);
            }
        };
        let result = tokio::select! {
            biased;
            error = keep_lease(&*feed) => Err(error.into()),
            result = self.consume(&connection, &*feed, shutdown) => result,
        };
        connection.shut_down().await;
        let released = timeout(RELEASE_TIMEOUT, feed.release()).await;
        if !matches!(released, Ok(Ok(()))) {
            debug!(?released, "cannot release the connector's lease; it will expire");
        }
        result
    }

    async fn acquire(&self, ingress: &dyn Ingress, connection: &Connection) -> Result<Arc<dyn Feed>, Error> {
        // A standby host also reports a missing queue.
        topology::inspect_queue(connection, &self.options.queue).await?;
        let mut backoff = POLL;
        loop {
            connection.ensure_connected()?;
            match ingress.acquire(&self.options.target).await {
                Ok(Some(feed)) => return Ok(feed),
                Ok(None) => self.status.set_healthy(),
                Err(error) => self.status.set_problem(Error::from(error)),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn consume(&self, connection: &Connection, feed: &dyn Feed, shutdown: &Shutdown) -> Result<(), Error> {
        let SourceOptions { queue, prefetch, .. } = &self.options;
        if until(shutdown, self.lock_queue(connection)).await.transpose()?.is_none() {
            return Ok(());
        }
        info!(queue, "{} is active on this host", self.status.name());
        while let Some(mut room) = until(shutdown, self.wait_for_room(connection, feed)).await.transpose()? {
            let mut subscription = Subscription::open(connection, queue, *prefetch).await?;
            self.status.set_healthy();
            while let Some(batch) =
                until(shutdown, next_batch(&mut subscription, connection, queue, &self.status)).await.transpose()?
            {
                room = room.saturating_sub(batch.len() as u64);
                self.store(feed, batch).await?;
                if room == 0 {
                    room = self.room(feed).await;
                }
                if room == 0 {
                    debug!(queue, "the backlog has reached max_backlog; consuming is paused");
                    break;
                }
                subscription.acknowledge().await?;
            }
            // Prefetched messages are stored too. Holding them would trip `consumer_timeout`, and requeueing them would
            // count against a quorum queue's delivery limit.
            let began = Instant::now();
            while began.elapsed() < if shutdown.clone().now_or_never().is_some() { SHUTDOWN_DRAIN } else { PAUSE_DRAIN }
                && let Some(batch) = subscription.remaining_batch().await?
            {
                self.store(feed, batch).await?;
            }
            subscription.close().await?;
        }
        Ok(())
    }

    /// Excludes a predecessor that froze just before it subscribed, which the consumer count cannot reveal.
    async fn lock_queue(&self, connection: &Connection) -> Result<(), Error> {
        if self.options.session_from.is_none() {
            return Ok(());
        }
        let (queue, mut backoff) = (&self.options.queue, POLL);
        loop {
            self.wait_for_other_consumers(connection).await?;
            match topology::lock(connection, queue).await {
                Err(Error::Locked(_)) => self.report_other_consumer(),
                Err(Error::Refused(error)) => {
                    warn!(queue, error, "cannot create the lock queue; see `sprag explain SPR0506`");
                    return Ok(());
                }
                result => return result,
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn wait_for_other_consumers(&self, connection: &Connection) -> Result<(), Error> {
        let (began, mut backoff) = (Instant::now(), POLL);
        while self.options.session_from.is_some()
            && topology::inspect_queue(connection, &self.options.queue).await?.consumers > 0
        {
            // RabbitMQ briefly counts a consumer whose channel has closed, including this host's own.
            if began.elapsed() > Duration::from_millis(500) {
                self.report_other_consumer();
            }
            sleep(backoff.next_delay()).await;
        }
        Ok(())
    }

    fn report_other_consumer(&self) {
        let queue = &self.options.queue;
        self.status.set_problem(format!(
            "queue {queue:?} has another consumer; to preserve order, waiting until it disconnects"
        ));
    }

    /// Returns how many messages may be stored, once this host can subscribe.
    async fn wait_for_room(&self, connection: &Connection, feed: &dyn Feed) -> Result<u64, Error> {
        let mut backoff = POLL;
        loop {
            connection.ensure_connected()?;
            let room = self.room(feed).await;
            if room > 0 {
                self.wait_for_other_consumers(connection).await?;
                return Ok(room);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// An engine that fails has no room. A full one is healthy.
    async fn room(&self, feed: &dyn Feed) -> u64 {
        match feed.backlog().await {
            Ok(backlog) if backlog < self.options.max_backlog => return self.options.max_backlog - backlog,
            Ok(_) => self.status.set_healthy(),
            Err(error) => self.status.set_problem(Error::from(error)),
        }
        0
    }

    /// Retries for as long as the lease lasts. Reconnecting instead would use up the messages' delivery limit.
    async fn store(&self, feed: &dyn Feed, batch: Vec<Delivery>) -> Result<(), Error> {
        let batch: Vec<Inbound> = batch.into_iter().map(|delivery| self.convert(delivery)).collect();
        let mut backoff = POLL;
        loop {
            match feed.store(batch.clone()).await {
                Ok(()) => break,
                Err(error @ sprag_engine::Error::LockLost) => return Err(error.into()),
                Err(error) => self.status.set_problem(Error::from(error)),
            }
            sleep(backoff.next_delay()).await;
        }
        self.status.set_healthy();
        Ok(())
    }

    fn convert(&self, Delivery { exchange, routing_key, properties, data, .. }: Delivery) -> Inbound {
        let SourceOptions { session_from, formats, .. } = &self.options;
        let mut inbound = mapping::inbound(
            exchange.as_str(),
            routing_key.as_str(),
            &properties,
            data,
            session_from.as_ref(),
            formats,
        );
        if properties.headers().as_ref().is_some_and(|headers| headers.contains_key(frames::UNREADABLE)) {
            let description = format!(
                "cannot parse the AMQP properties; ids and header names must be UTF-8. Their bytes are in `{}`",
                frames::UNREADABLE
            );
            inbound.rejection = Some(Rejection { reason: "UnreadableProperties".to_owned(), description });
        }
        inbound
    }
}

/// Returns when the lease is lost, or has expired while the engine was unreachable.
async fn keep_lease(feed: &dyn Feed) -> sprag_engine::Error {
    // The first renewal reveals the length of the lease.
    let (mut expiry, mut backoff) = (Instant::now() + Duration::from_secs(5), POLL);
    loop {
        let began = Instant::now();
        let delay = match timeout_at(expiry, feed.renew()).await {
            Ok(Ok(remaining)) => {
                expiry = began + remaining;
                backoff.reset();
                remaining / 3
            }
            Err(_) | Ok(Err(sprag_engine::Error::LockLost)) => return sprag_engine::Error::LockLost,
            Ok(Err(error)) if Instant::now() >= expiry => return error,
            Ok(Err(_)) => backoff.next_delay(),
        };
        tokio::time::sleep_until(began + delay).await;
    }
}

/// Cancels `work` at shutdown.
async fn until<T>(shutdown: &Shutdown, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = shutdown.clone() => None,
        result = work => Some(result),
    }
}

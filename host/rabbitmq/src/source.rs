//! Moves the messages of a RabbitMQ queue into an engine: store a batch, then acknowledge it.

use std::{
    pin::pin,
    sync::{
        Arc, Once, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use lapin::message::Delivery;
use sprag_clock::Backoff;
use sprag_engine::{Feed, Inbound, Ingress, Rejection};
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::{debug, info, warn};

use crate::{
    Broker, Error, SourceOptions, Status,
    connection::{Connection, RECONNECT},
    exclusion::Exclusion,
    frames, mapping, oversized, starvation,
    subscription::{Received, Subscription},
    topology,
};

/// Polling for the lease, which is a part of the time that a takeover takes.
const LEASE_POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
/// Polling for the predecessor's departure and the backlog, and retries of the engine.
pub(crate) const POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The longest drain before a pause. It stays below one minute, the shortest `consumer_timeout` that RabbitMQ supports.
const PAUSE_DRAIN: Duration = Duration::from_secs(30);
const SHUTDOWN_DRAIN: Duration = Duration::from_secs(1);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

type Shutdown = Shared<BoxFuture<'static, ()>>;

/// An oversized message, and the result of copying it to the side queue.
type Moved = (Received, Result<(), Error>);

pub struct Source {
    pub(crate) broker: Broker,
    pub(crate) options: SourceOptions,
    pub(crate) status: Status,
    first_priority: OnceLock<u8>,
    priority_warning: Once,
}

impl Source {
    pub fn new(broker: Broker, options: SourceOptions, status: Status) -> Self {
        Self { broker, options, status, first_priority: OnceLock::new(), priority_warning: Once::new() }
    }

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
        let mut backoff = LEASE_POLL;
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
        let Some(mut exclusion) = until(shutdown, Exclusion::acquire(self, connection)).await.transpose()? else {
            return Ok(());
        };
        info!(queue, "{} is active on this host", self.status.name());
        // At most one oversized message moves at a time, while the messages after it are stored.
        let mut moves = JoinSet::new();
        while let Some(mut room) =
            until(shutdown, self.wait_for_room(connection, feed, &mut exclusion)).await.transpose()?
        {
            let mut subscription = Subscription::open(connection, queue, *prefetch).await?;
            self.status.set_healthy();
            let has_received = AtomicBool::new(false);
            let mut starvation = pin!(starvation::watch(connection, queue, &self.status, &has_received));
            loop {
                let batch = tokio::select! {
                    biased;
                    () = shutdown.clone() => break,
                    Some(moved) = moves.join_next() => {
                        self.record_move(feed, moved, &mut subscription).await?;
                        continue;
                    }
                    never = &mut starvation => match never {},
                    batch = subscription.next_batch() => batch?,
                };
                has_received.store(true, Relaxed);
                room = room.saturating_sub(batch.len() as u64);
                self.accept(feed, batch, &mut subscription, &mut moves).await?;
                if room == 0 {
                    room = self.room(feed).await;
                }
                if room == 0 {
                    debug!(queue, "the backlog has reached max_backlog; consuming is paused");
                    break;
                }
                subscription.acknowledge().await?;
            }
            self.finish_move(feed, &mut subscription, &mut moves).await?;
            // Prefetched messages are stored too. Holding them would trip `consumer_timeout`, and requeueing them would
            // count against a quorum queue's delivery limit.
            let began = Instant::now();
            while began.elapsed() < if shutdown.clone().now_or_never().is_some() { SHUTDOWN_DRAIN } else { PAUSE_DRAIN }
                && let Some(batch) = subscription.remaining_batch().await?
            {
                self.accept(feed, batch, &mut subscription, &mut moves).await?;
                self.finish_move(feed, &mut subscription, &mut moves).await?;
            }
            subscription.close().await?;
        }
        Ok(())
    }

    /// Stores the messages that are within the size limit, and starts to move the others.
    async fn accept(
        &self,
        feed: &dyn Feed,
        batch: Vec<Received>,
        subscription: &mut Subscription<'_>,
        moves: &mut JoinSet<Moved>,
    ) -> Result<(), Error> {
        let (fitting, oversized): (Vec<_>, _) =
            batch.into_iter().partition(|it| it.size <= self.options.max_message_size);
        if !fitting.is_empty() {
            self.store(feed, fitting.into_iter().map(|it| self.convert(it.delivery)).collect()).await?;
        }
        for received in oversized {
            self.finish_move(feed, subscription, moves).await?;
            subscription.hold(received.delivery.delivery_tag);
            let (broker, options) = (self.broker.clone(), self.options.clone());
            moves.spawn(async move {
                let result = oversized::copy(&broker, &options, &received.delivery).await;
                (received, result)
            });
        }
        Ok(())
    }

    async fn finish_move(
        &self,
        feed: &dyn Feed,
        subscription: &mut Subscription<'_>,
        moves: &mut JoinSet<Moved>,
    ) -> Result<(), Error> {
        match moves.join_next().await {
            Some(moved) => self.record_move(feed, moved, subscription).await,
            None => Ok(()),
        }
    }

    /// Stores the dead letter for an oversized message. If the message could not be moved, that is the whole message.
    async fn record_move(
        &self,
        feed: &dyn Feed,
        moved: Result<Moved, JoinError>,
        subscription: &mut Subscription<'_>,
    ) -> Result<(), Error> {
        let (Received { delivery, size }, result) =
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
            Err(_) => Inbound { rejection: Some(rejection), ..self.convert(delivery) },
        };
        self.store(feed, vec![dead_letter]).await?;
        subscription.end_hold().await
    }

    /// Returns how many messages may be stored, once this host can subscribe.
    async fn wait_for_room(
        &self,
        connection: &Connection,
        feed: &dyn Feed,
        exclusion: &mut Exclusion<'_>,
    ) -> Result<u64, Error> {
        let mut backoff = POLL;
        loop {
            connection.ensure_connected()?;
            let room = self.room(feed).await;
            if room > 0 {
                exclusion.wait_for_other_consumers().await?;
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
    async fn store(&self, feed: &dyn Feed, batch: Vec<Inbound>) -> Result<(), Error> {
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
        let priority = properties.priority().unwrap_or(0);
        if session_from.is_some() && *self.first_priority.get_or_init(|| priority) != priority {
            self.priority_warning.call_once(|| {
                let advice = "RabbitMQ can reorder a session unless all its messages have the same priority";
                warn!(queue = self.options.queue, "the queue has messages with different priorities; {advice}");
            });
        }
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

//! Publishes messages and waits for their confirms.
//!
//! A channel carries one message at a time. lapin attaches a returned message to whichever confirm arrives next, and
//! RabbitMQ closes the channel for a missing exchange, so sharing one would fail the wrong messages.
//!
//! RabbitMQ slows a publisher by not reading from its connection, and a message that waits there still arrives. So a
//! send waits for its confirm while heartbeats show that the connection is alive.

use std::{
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use lapin::{
    Channel, Confirmation,
    options::{BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions},
    protocol::basic::gen_properties,
};
use parking_lot::Mutex;
use sprag_connector::{ConnectorStatus, RECONNECT};
use sprag_core::message::Message;
use sprag_transport::Error as SendError;
use tokio::{
    sync::{Semaphore, SemaphorePermit, watch},
    time::{Instant, sleep, timeout},
};
use tracing::warn;

use crate::{
    Broker, DestinationOptions, Error,
    connection::{Connection, request, short},
    mapping::{self, Outbound, RoutingKey},
};

/// Unconfirmed messages per destination.
const MAX_IN_FLIGHT: usize = 64;
/// Stalled messages per destination that do not count as in flight, so that one stuck queue does not block the others.
const MAX_STALLED: usize = 128;
/// A queue without a quorum may never confirm. An alarm restarts this time.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(300);
/// While a message has been unconfirmed this long, others with its routing key fail without being sent.
const STALLED: Duration = Duration::from_secs(2);
const STATUS_POLL: Duration = Duration::from_millis(200);
/// The bytes of a content header frame other than the properties.
const HEADER_OVERHEAD: u64 = 20;
/// RabbitMQ can return a direct reply as unroutable although it has delivered it.
const DIRECT_REPLY_PREFIX: &str = "amq.rabbitmq.reply-to.";
pub(crate) const BLOCKED: &str = "RabbitMQ has blocked publishing because of a memory or disk alarm";

struct ChannelPool {
    connection: Connection,
    idle: Mutex<Vec<Channel>>,
}

impl ChannelPool {
    async fn take(&self) -> Result<Channel, Error> {
        if let Some(channel) = self.idle.lock().pop() {
            return Ok(channel);
        }
        let channel = self.connection.create_channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        Ok(channel)
    }
}

/// `None` until the first connection attempt has ended.
type ConnectionState = Option<Result<Arc<ChannelPool>, Error>>;

/// The publishing connection to one broker.
pub struct Publisher {
    broker: Broker,
    status: ConnectorStatus,
    state: watch::Sender<ConnectionState>,
}

impl Publisher {
    pub fn new(broker: Broker, status: ConnectorStatus) -> Self {
        Self { broker, status, state: watch::Sender::new(None) }
    }

    pub fn destination(&self, options: DestinationOptions) -> Destination {
        let permits = Semaphore::new(MAX_IN_FLIGHT);
        Destination { options, state: self.state.subscribe(), permits, stalled: Mutex::default() }
    }

    /// Stays connected until `shutdown` completes.
    #[inline(never)]
    pub fn run(self, shutdown: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.run_until(shutdown))
    }

    async fn run_until(self, shutdown: BoxFuture<'static, ()>) {
        tokio::select! {
            () = self.stay_connected() => {}
            () = shutdown => {}
        }
        if let Some(Ok(pool)) = self.state.send_replace(Some(Err(Error::connection_lost()))) {
            pool.connection.shut_down().await;
        }
    }

    async fn stay_connected(&self) {
        let mut backoff = RECONNECT;
        loop {
            let error = match self.broker.connect("publisher").await {
                Ok(connection) => {
                    backoff.reset();
                    let pool = Arc::new(ChannelPool { connection, idle: Mutex::default() });
                    self.state.send_replace(Some(Ok(Arc::clone(&pool))));
                    while pool.connection.status().connected() {
                        match pool.connection.status().blocked() {
                            true => self.status.set_problem(BLOCKED),
                            false => self.status.set_healthy(),
                        }
                        sleep(STATUS_POLL).await;
                    }
                    Error::connection_lost()
                }
                Err(error) => error,
            };
            self.status.set_problem(&error);
            self.state.send_replace(Some(Err(error)));
            sleep(backoff.next_delay()).await;
        }
    }
}

/// An exchange that handlers publish to.
pub struct Destination {
    options: DestinationOptions,
    state: watch::Receiver<ConnectionState>,
    permits: Semaphore,
    /// The routing key of each stalled send, which owns it.
    stalled: Mutex<Vec<Weak<str>>>,
}

impl Destination {
    /// Returns once RabbitMQ has confirmed the message. After `Unavailable`, the message may have arrived anyway.
    #[inline(never)]
    pub fn send<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Result<(), SendError>> {
        Box::pin(self.send_and_confirm(message))
    }

    async fn send_and_confirm(&self, message: &Message) -> Result<(), SendError> {
        if message.scheduled_for.is_some() {
            return Err(SendError::Refused("RabbitMQ does not support scheduled messages".to_owned()));
        }
        let outbound = mapping::outbound(message, &self.options.routing_key)
            .map_err(|error| SendError::Refused(error.to_string()))?;
        self.publish(outbound).await.map_err(|error| match error {
            Error::Unavailable(text) => SendError::Unavailable(text),
            error => SendError::Refused(error.to_string()),
        })
    }

    /// Fails the sends that wait for their turn, and later ones.
    pub fn begin_shutdown(&self) {
        self.permits.close();
    }

    /// Makes a round trip on the publishing connection. Every error is `Unavailable`.
    pub async fn probe(&self) -> Result<(), SendError> {
        let round_trip = async {
            let pool = self.pool().await?;
            if self.is_blocked() {
                return Err(Error::Unavailable(BLOCKED.to_owned()));
            }
            let channel = pool.take().await?;
            channel.basic_qos(0, BasicQosOptions::default()).await?;
            pool.idle.lock().push(channel);
            Ok(())
        };
        request(round_trip).await.map_err(|error| SendError::Unavailable(error.to_string()))
    }

    fn is_blocked(&self) -> bool {
        matches!(&*self.state.borrow(), Some(Ok(pool)) if pool.connection.status().blocked())
    }

    /// A failure to connect is temporary whatever its cause, because the message is not at fault.
    async fn pool(&self) -> Result<Arc<ChannelPool>, Error> {
        let state = self.state.clone().wait_for(Option::is_some).await.ok().and_then(|state| (*state).clone());
        state.ok_or_else(Error::connection_lost)?.map_err(|error| Error::Unavailable(error.to_string()))
    }

    async fn publish(&self, outbound: Outbound) -> Result<(), Error> {
        let permit = self.permits.acquire().await.map_err(|_| Error::Unavailable("the host is stopping".to_owned()))?;
        let pool = self.pool().await?;
        if self.is_blocked() {
            return Err(Error::Unavailable(BLOCKED.to_owned()));
        }
        let key = Arc::<str>::from(outbound.routing_key.as_str());
        if self.stalled.lock().iter().any(|stalled| stalled.upgrade().is_some_and(|stalled| stalled == key)) {
            return Err(Error::Unavailable("RabbitMQ has yet to confirm earlier messages".to_owned()));
        }
        let mut confirm = pin!(self.publish_on(&pool, outbound));
        if let Ok(result) = timeout(STALLED, &mut confirm).await {
            return result;
        }
        let _permit = self.mark_stalled(&key, permit);
        let mut since = Instant::now();
        while since.elapsed() < CONFIRM_TIMEOUT {
            if let Ok(result) = timeout(STATUS_POLL, &mut confirm).await {
                return result;
            }
            pool.connection.ensure_connected()?;
            if self.is_blocked() {
                since = Instant::now();
            }
        }
        Err(Error::Unavailable(format!(
            "RabbitMQ has not confirmed the message for {CONFIRM_TIMEOUT:?}, so it may arrive twice; check its queues"
        )))
    }

    /// Returns the permit if the send must keep it.
    fn mark_stalled<'a>(&self, key: &Arc<str>, permit: SemaphorePermit<'a>) -> Option<SemaphorePermit<'a>> {
        let mut stalled = self.stalled.lock();
        stalled.retain(|key| key.strong_count() > 0);
        stalled.push(Arc::downgrade(key));
        (stalled.len() > MAX_STALLED).then_some(permit)
    }

    async fn publish_on(&self, pool: &ChannelPool, outbound: Outbound) -> Result<(), Error> {
        let Outbound { routing_key, properties, body } = outbound;
        // Properties that exceed one frame would close the connection for all destinations.
        let limit = u64::from(pool.connection.configuration().frame_max()) - HEADER_OVERHEAD;
        let size = gen_properties(&properties)(Vec::new().into())
            .map_err(|error| Error::Refused(format!("cannot encode the message's properties: {error}")))?
            .position;
        if size > limit {
            return Err(Error::Refused(format!("the properties have {size} bytes; RabbitMQ's limit is {limit}")));
        }
        let DestinationOptions { exchange, mandatory, .. } = &self.options;
        let options = BasicPublishOptions { mandatory: *mandatory, immediate: false };
        let channel = pool.take().await.map_err(|error| Error::Unavailable(error.to_string()))?;
        let confirm = channel.basic_publish(short(exchange)?, routing_key, options, &body, properties).await?;
        let confirmation = confirm.await?;
        pool.idle.lock().push(channel);
        match confirmation {
            Confirmation::Ack(None) => Ok(()),
            // A temporary queue does not come back, and its reply would hold up the session's later replies forever.
            Confirmation::Ack(Some(returned)) if self.options.routing_key == RoutingKey::reply_queue() => {
                let queue = returned.delivery.routing_key.as_str();
                if !queue.starts_with(DIRECT_REPLY_PREFIX) {
                    warn!(queue, "a reply is discarded, because the requester's queue does not exist");
                }
                Ok(())
            }
            Confirmation::Ack(Some(returned)) => Err(Error::Refused(format!(
                "{}: exchange {exchange:?} has no queue for routing key {:?}",
                returned.reply_text,
                returned.delivery.routing_key.as_str()
            ))),
            Confirmation::Nack(_) | Confirmation::NotRequested => Err(Error::Unavailable(format!(
                "RabbitMQ rejected the message: a queue of exchange {exchange:?} is full or unavailable"
            ))),
        }
    }
}

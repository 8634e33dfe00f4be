//! An AMQP connection and its AMQP sessions. A dead connection is replaced, never repaired.
//!
//! Each link has its own AMQP session, as in the .NET SDK. So an unsettled delivery cannot block another link's window,
//! and a failed link affects no other.
//!
//! An AMQP session is ended by dropping it together with its links. While a handle or link exists, the library's task
//! busy-loops until the broker confirms the end, which wastes a core and stops virtual time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use fe2o3_amqp::{
    Sendable, Sender, Session,
    connection::{ConnectionHandle, OpenError},
    link::{SendError, delivery::DeliveryFut},
    sasl_profile::SaslProfile,
    session::SessionHandle,
};
use fe2o3_amqp_types::messaging::{Outcome, SerializableBody};
use parking_lot::Mutex;
use tokio::{
    task::unconstrained,
    time::{Instant, timeout},
};

use super::{
    interceptor::{InterceptedStream, Interceptor},
    socket::Dialer,
};
use crate::{
    config::{BuildError, Config},
    fault::{Fault, within},
};

/// The incoming window of an AMQP session, in transfers. The library replenishes it when half is used.
const WINDOW: u32 = 1_024;
/// How long an AMQP session without a link is kept for reuse.
const SPARE_FOR: Duration = Duration::from_secs(5);
/// The highest channel number that the client offers. The broker's limit applies if it is lower.
const CHANNEL_MAX: u16 = 4_999;
/// A waiting message arrives within this many round trips of its credit.
const ROUND_TRIPS: u32 = 2;
/// How often a link's first transfer checks for credit whose wake-up was lost.
const CREDIT_CHECK: Duration = Duration::from_millis(100);

pub(crate) type AmqpSession = SessionHandle<()>;

/// Generates the names of a client's containers and links.
pub(crate) struct Names {
    /// Random, because another host may have the same process id, and the broker identifies a link by its name.
    prefix: u64,
    next: AtomicU64,
}

impl Names {
    pub(crate) fn new() -> Result<Self, BuildError> {
        Ok(Self { prefix: getrandom::u64().map_err(BuildError::Random)?, next: AtomicU64::new(1) })
    }

    pub(crate) fn unique(&self, suffix: &str) -> String {
        format!("sprag-{:016x}-{}-{suffix}", self.prefix, self.next.fetch_add(1, Relaxed))
    }
}

pub(crate) struct Connection {
    pub(crate) names: Arc<Names>,
    pub(crate) interceptor: Arc<Interceptor>,
    /// The limit on one operation.
    pub(crate) timeout: Duration,
    handle: tokio::sync::Mutex<ConnectionHandle<()>>,
    /// AMQP sessions whose links have closed, and since when.
    spare: Mutex<Vec<(AmqpSession, Instant)>>,
    begins: AtomicU64,
    timed_out: AtomicBool,
    /// The fastest response to a `begin`. That costs the broker nothing, so it measures the network and not the load.
    round_trip: Mutex<Duration>,
}

impl Connection {
    pub(crate) async fn open(dialer: &Dialer, config: &Config, names: &Arc<Names>) -> Result<Self, Fault> {
        let interceptor = Arc::<Interceptor>::default();
        let stream = InterceptedStream::new(dialer.connect().await?, Arc::clone(&interceptor));
        let builder = fe2o3_amqp::Connection::builder()
            .container_id(names.unique("host"))
            .hostname(config.connection.host.as_str())
            .scheme("amqp")
            .sasl_profile(SaslProfile::Anonymous)
            .max_frame_size(64 * 1024_u32)
            .channel_max(CHANNEL_MAX)
            .idle_time_out(u32::try_from(config.idle_timeout.as_millis()).unwrap_or(u32::MAX));
        let handle = builder.open_with_stream(stream).await.map_err(|error| match error {
            OpenError::SaslError { .. } => Fault::Unauthorized(error.to_string()),
            other => dialer.failed("the AMQP handshake with", explain_handshake(&interceptor, &other)),
        })?;
        Ok(Self {
            names: Arc::clone(names),
            interceptor,
            timeout: config.operation_timeout,
            handle: tokio::sync::Mutex::new(handle),
            spare: Mutex::default(),
            begins: AtomicU64::new(0),
            timed_out: AtomicBool::new(false),
            round_trip: Mutex::new(config.operation_timeout),
        })
    }

    pub(crate) fn is_dead(&self) -> bool {
        // The handle is locked only during a `begin`, which finds out by itself.
        self.timed_out.load(Relaxed) || self.handle.try_lock().is_ok_and(|handle| handle.is_closed())
    }

    /// How many AMQP sessions were begun.
    pub(crate) fn begins(&self) -> u64 {
        self.begins.load(Relaxed)
    }

    /// How long a message that waits at the broker may take to arrive after credit is issued for it.
    pub(crate) fn delivery_time(&self) -> Duration {
        *self.round_trip.lock() * ROUND_TRIPS
    }

    /// Keeps an AMQP session for the next link. The library begins only one per round trip on a connection.
    pub(crate) fn recycle(&self, session: AmqpSession) {
        self.spare.lock().push((session, Instant::now()));
    }

    pub(crate) fn end_unused_sessions(&self) {
        self.spare.lock().retain(|(_, since)| since.elapsed() < SPARE_FOR);
    }

    fn take_spare(&self) -> Option<AmqpSession> {
        self.spare.lock().pop().map(|(session, _)| session).filter(|session| !session.is_ended())
    }

    /// Returns an AMQP session without links.
    pub(crate) async fn begin(&self) -> Result<AmqpSession, Fault> {
        if let Some(session) = self.take_spare() {
            return Ok(session);
        }
        let mut handle = self.handle.lock().await;
        if let Some(session) = self.take_spare() {
            return Ok(session);
        }
        self.begins.fetch_add(1, Relaxed);
        let start = Instant::now();
        let begin = Session::builder().incoming_window(WINDOW).begin(&mut handle);
        let Ok(begun) = timeout(self.timeout, begin).await else {
            self.timed_out.store(true, Relaxed);
            return Err(Fault::Timeout(self.timeout));
        };
        let session = begun?;
        let mut round_trip = self.round_trip.lock();
        *round_trip = start.elapsed().min(*round_trip);
        Ok(session)
    }

    /// Runs `attach` on its own AMQP session. After a refused attach the session is ended and not reused: see
    /// [`Interceptor::attach`].
    pub(crate) async fn attach<T>(
        &self,
        attach: impl AsyncFnOnce(&mut AmqpSession) -> Result<T, Fault>,
    ) -> Result<(T, AmqpSession), Fault> {
        let mut session = self.begin().await?;
        let attached = within(self.timeout, Box::pin(attach(&mut session))).await?;
        Ok((attached, session))
    }

    pub(crate) async fn attach_sender(&self, session: &mut AmqpSession, name: &str, to: &str) -> Result<Sender, Fault> {
        self.interceptor.attach(name, Box::pin(Sender::builder().name(name).target(to).attach(session))).await
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.interceptor.abandon();
    }
}

fn explain_handshake(interceptor: &Interceptor, error: &OpenError) -> String {
    let Some(offered) = interceptor.sasl_mechanisms() else { return error.to_string() };
    let names = Vec::from_iter(offered.iter().map(|mechanism| mechanism.as_str()));
    if names.contains(&"ANONYMOUS") {
        return error.to_string();
    }
    format!(
        "the server offers the SASL mechanisms {names:?}, but Sprag needs ANONYMOUS, after which it sends a token; \
         enable ANONYMOUS on the server, or use Azure Service Bus or Sprag's own broker"
    )
}

/// Queues a transfer, and returns the future of its outcome.
///
/// The library misses credit that arrives on another thread just as it starts to wait, and then waits forever. A link's
/// first transfer races with the initial credit, so it starts over periodically. That is safe, because the queue of a
/// new AMQP session is empty and credit is all that the transfer can wait for.
pub(crate) async fn start_transfer<T: SerializableBody>(
    sender: &mut Sender,
    transfer: &Sendable<T>,
    is_first: bool,
) -> Result<DeliveryFut<Result<Outcome, SendError>>, SendError> {
    if !is_first {
        return sender.send_batchable_ref(transfer).await;
    }
    loop {
        if let Ok(queued) = timeout(CREDIT_CHECK, unconstrained(sender.send_batchable_ref(transfer))).await {
            return queued;
        }
    }
}

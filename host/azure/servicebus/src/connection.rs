//! Connections to a namespace: made, found broken, made again.
//!
//! Each link has an AMQP session of its own, as the .NET SDK does it, so that no delivery of one holds the window of another (A28) and a link that
//! goes wrong takes nothing with it. A connection has room for so many of them ([`LINKS`]); who needs more gets one more connection. What sends
//! and what asks goes over the first one that lives.
//!
//! *Invariant:* a [`Connection`] is never repaired. Who finds it dead asks [`Client`] for the next one, which is made once, after a pause that
//! grows with every failure.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use fe2o3_amqp::{
    Session,
    connection::{ConnectionHandle, OpenError},
    sasl_profile::SaslProfile,
    session::SessionHandle,
};
use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_core::time::Timestamp;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tracing::{debug, info, warn};

use crate::{
    config::Config,
    connection_string::Credential,
    ear::{Heard, Listening},
    fault::{Fault, condition},
    requests::Requests,
    rotation::Rotation,
    sender::Sender,
    socket::Dialer,
    throttle::{PeekBudget, Throttle},
    token::TokenSource,
};

/// Makes connections, one after another.
pub(crate) struct Client {
    pub(crate) config: Config,
    tokens: Arc<dyn TokenSource>,
    rotation: Option<Rotation>,
    dialer: Dialer,
    pub(crate) throttle: Throttle,
    pub(crate) peek_budget: PeekBudget,
    /// Counts sends and settlements, which outdate cached counts.
    pub(crate) changes: AtomicU64,
    state: tokio::sync::Mutex<Dialling>,
    /// Before every name: another host may have the same process id, and a link of the same name would be taken for ours.
    process: String,
    names: AtomicU64,
    /// Sent to entities, since the beginning.
    pub(crate) requests: AtomicU64,
    pub(crate) begins: AtomicU64,
}

struct Dialling {
    /// In the order in which they were made.
    open: Vec<Arc<Connection>>,
    backoff: Backoff,
    not_before: Instant,
}

pub(crate) struct Connection {
    client: Arc<Client>,
    handle: tokio::sync::Mutex<ConnectionHandle<()>>,
    /// AMQP sessions whose links have closed, and since when.
    spare: Mutex<Vec<(SessionHandle<()>, Instant)>>,
    dead: AtomicBool,
    heard: Arc<Heard>,
    cbs: tokio::sync::Mutex<Option<Arc<Requests>>>,
    requests: tokio::sync::Mutex<HashMap<String, Arc<Requests>>>,
    senders: tokio::sync::Mutex<HashMap<String, Arc<Sender>>>,
    /// Room for links that receive.
    links: Arc<Semaphore>,
    /// Addresses for which a token was shown: when it ends, and when it is to be shown anew.
    shown: Mutex<HashMap<String, Shown>>,
    /// A token was shown for the first time, or anew.
    was_shown: Notify,
    /// How long the broker took at least to answer to something that costs it nothing: how far it is, whatever it has to do.
    round_trip: Mutex<Duration>,
}

/// A link's room on a connection. Dropped when its AMQP session has ended, it is another one's.
pub(crate) type Room = OwnedSemaphorePermit;

/// Links for receiving on one connection. The embedded broker takes 256 AMQP sessions on a connection and the service takes more; the rest is for
/// what sends and asks, up to three on an entity.
const LINKS: usize = 128;
/// The incoming window of an AMQP session, in transfers. The library replenishes it when half is used.
const WINDOW: u32 = 1_024;
/// How long an AMQP session without a link is kept for reuse.
const SPARE_FOR: Duration = Duration::from_secs(5);
/// AMQP sessions that we would have on a connection. What counts is the lower number, ours or the broker's.
const CHANNELS: u16 = 4_999;

#[derive(Clone, Copy)]
struct Shown {
    expires_at: Timestamp,
    renew_at: Instant,
}

/// A token is shown anew when a fifth of its life is left, at the latest so long before its end. There is no jitter: whoever makes tokens may count
/// on being asked then (A16).
const REFRESH_BEFORE: Duration = Duration::from_secs(300);
/// Between two tries of a refresh that fails: half of what is left, within these.
const REFRESH_AGAIN: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// How often a connection without anything due is looked at.
const LOOK: Duration = Duration::from_secs(1);

impl Client {
    pub(crate) fn new(config: Config) -> Result<Self, crate::BuildError> {
        let tokens = config.tokens.clone().unwrap_or_else(|| Arc::new(config.connection.credential.clone()));
        let source = config.connection_source.clone().filter(|_| config.tokens.is_none());
        let rotation = source.map(|source| Rotation::new(source, config.connection.clone()));
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(crate::BuildError::Random)?;
        let process = random.iter().map(|byte| format!("{byte:02x}")).collect();
        let state = Dialling {
            open: Vec::new(),
            backoff: Backoff::new(config.backoff.0, config.backoff.1),
            not_before: Instant::now(),
        };
        Ok(Self {
            dialer: Dialer::new(&config)?,
            throttle: Throttle::new(&config),
            peek_budget: PeekBudget::new(config.peek_rate),
            changes: AtomicU64::new(0),
            config,
            tokens,
            rotation,
            state: tokio::sync::Mutex::new(state),
            process,
            names: AtomicU64::new(1),
            requests: AtomicU64::new(0),
            begins: AtomicU64::new(0),
        })
    }

    /// The key or signature in use, which rotation may replace.
    pub(crate) fn credential(&self) -> Credential {
        self.rotation.as_ref().map_or_else(|| self.config.connection.credential.clone(), Rotation::accepted)
    }

    /// A name that no other link has.
    pub(crate) fn unique_name(&self, what: &str) -> String {
        format!("sprag-{}-{}-{what}", self.process, self.names.fetch_add(1, Relaxed))
    }

    /// A connection, a new one if need be. Waits out the pause after a failure.
    pub(crate) async fn connected(self: &Arc<Self>) -> Result<Arc<Connection>, Fault> {
        let client = Arc::clone(self);
        to_its_end(async move { client.connect(|connection| Some(Arc::clone(connection))).await }).await
    }

    /// A connection with room for one more link, a new one if need be.
    pub(crate) async fn with_room(self: &Arc<Self>) -> Result<(Arc<Connection>, Room), Fault> {
        let client = Arc::clone(self);
        to_its_end(async move { client.connect(Connection::room).await }).await
    }

    /// Connections that are not known to be broken.
    pub(crate) async fn connections(&self) -> usize {
        self.state.lock().await.open.iter().filter(|open| !open.is_dead()).count()
    }

    async fn connect<T>(self: &Arc<Self>, take: impl Fn(&Arc<Connection>) -> Option<T>) -> Result<T, Fault> {
        let mut state = self.state.lock().await;
        state.open.retain(|open| !open.is_dead());
        if let Some(taken) = state.open.iter().find_map(&take) {
            return Ok(taken);
        }
        tokio::time::sleep_until(state.not_before).await;
        match self.dial().await {
            Ok(connection) => {
                state.backoff.reset();
                // One that breaks at once is not made again at once.
                state.not_before = Instant::now() + self.config.backoff.0;
                state.open.push(Arc::clone(&connection));
                take(&connection).ok_or_else(|| Fault::Gone("the new connection has reached its link limit".to_owned()))
            }
            Err(fault) => {
                let pause = state.backoff.next_delay();
                state.not_before = Instant::now() + pause;
                warn!(host = %self.config.connection.host, %fault, ?pause, "no connection to Service Bus");
                Err(fault)
            }
        }
    }

    async fn dial(self: &Arc<Self>) -> Result<Arc<Connection>, Fault> {
        let limit = self.config.operation_timeout;
        let heard = Arc::new(Heard::default());
        let opened = tokio::time::timeout(limit, self.open(&heard)).await.map_err(|_| Fault::Timeout(limit))??;
        let connection = Arc::new(Connection {
            client: Arc::clone(self),
            handle: tokio::sync::Mutex::new(opened),
            spare: Mutex::default(),
            dead: AtomicBool::new(false),
            heard,
            cbs: tokio::sync::Mutex::default(),
            requests: tokio::sync::Mutex::default(),
            senders: tokio::sync::Mutex::default(),
            links: Arc::new(Semaphore::new(LINKS)),
            shown: Mutex::default(),
            was_shown: Notify::new(),
            round_trip: Mutex::new(limit),
        });
        tokio::spawn(refresh(Arc::downgrade(&connection)));
        info!(host = %self.config.connection.host, "connected to Service Bus");
        Ok(connection)
    }

    async fn open(&self, heard: &Arc<Heard>) -> Result<ConnectionHandle<()>, Fault> {
        let host = &self.config.connection.host;
        let stream = self.dialer.connect().await?;
        let container = self.unique_name("host");
        let idle = u32::try_from(self.config.idle_timeout.as_millis()).unwrap_or(u32::MAX);
        let builder = fe2o3_amqp::Connection::builder()
            .container_id(container)
            .hostname(host.as_str())
            .scheme("amqp")
            .sasl_profile(SaslProfile::Anonymous)
            .max_frame_size(64 * 1024_u32)
            .channel_max(CHANNELS)
            .idle_time_out(idle);
        let opened = builder.open_with_stream(Listening::new(stream, Arc::clone(heard))).await;
        opened.map_err(|error| match error {
            OpenError::SaslError { .. } => Fault::Unauthorized(error.to_string()),
            other => self.dialer.failed("the AMQP handshake with", other),
        })
    }
}

impl Connection {
    fn room(connection: &Arc<Self>) -> Option<(Arc<Self>, Room)> {
        let room = Arc::clone(&connection.links).try_acquire_owned().ok()?;
        Some((Arc::clone(connection), room))
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    pub(crate) fn is_dead(&self) -> bool {
        // Locked while a session begins: then it lives.
        self.dead.load(Relaxed) || self.handle.try_lock().is_ok_and(|handle| handle.is_closed())
    }

    /// It did not answer in time: nobody waits for it any more.
    fn give_up(&self) {
        self.dead.store(true, Relaxed);
    }

    pub(crate) fn limit(&self) -> Duration {
        self.client.config.operation_timeout
    }

    /// Why a link could not be attached.
    pub(crate) async fn why(&self, link: &str, library: Fault) -> Fault {
        self.heard.why(link, library).await
    }

    pub(crate) fn heard(&self) -> &Arc<Heard> {
        &self.heard
    }

    pub(crate) fn round_trip(&self) -> Duration {
        *self.round_trip.lock()
    }

    /// Keeps an AMQP session for the next link. The library begins only one per round trip on a connection.
    pub(crate) fn recycle(&self, session: SessionHandle<()>) {
        self.spare.lock().push((session, Instant::now()));
    }

    fn take_spare(&self) -> Option<SessionHandle<()>> {
        self.spare.lock().pop().map(|(session, _)| session).filter(|session| !session.is_ended())
    }

    /// An AMQP session without links.
    pub(crate) async fn begin(&self) -> Result<SessionHandle<()>, Fault> {
        if let Some(session) = self.take_spare() {
            return Ok(session);
        }
        let mut handle = self.handle.lock().await;
        if let Some(session) = self.take_spare() {
            return Ok(session);
        }
        self.client.begins.fetch_add(1, Relaxed);
        let asked = Instant::now();
        match tokio::time::timeout(self.limit(), Session::builder().incoming_window(WINDOW).begin(&mut handle)).await {
            Ok(begun) => {
                let begun = begun?;
                let mut shortest = self.round_trip.lock();
                *shortest = asked.elapsed().min(*shortest);
                Ok(begun)
            }
            Err(_) => {
                self.give_up();
                Err(Fault::Timeout(self.limit()))
            }
        }
    }

    /// Attaches what needs a session of its own. One on which an attach was refused is not used again: the library and the broker both say
    /// goodbye to such a link, and what is attached next would be taken for it.
    pub(crate) async fn attach<T>(
        &self,
        work: impl AsyncFnOnce(&mut SessionHandle<()>) -> Result<T, Fault>,
    ) -> Result<(T, SessionHandle<()>), Fault> {
        let mut session = self.begin().await?;
        let limit = self.limit();
        let attached = tokio::time::timeout(limit, work(&mut session)).await.unwrap_or(Err(Fault::Timeout(limit)));
        match attached {
            Ok(attached) => Ok((attached, session)),
            Err(fault) => {
                if let Ok(Err(error)) = tokio::time::timeout(limit, session.end()).await {
                    debug!(%error, "an AMQP session did not close cleanly");
                }
                Err(fault)
            }
        }
    }

    /// Where requests about an entity go.
    pub(crate) async fn management(self: &Arc<Self>, path: &str) -> Result<Arc<Requests>, Fault> {
        let (connection, path) = (Arc::clone(self), path.to_owned());
        to_its_end(async move { connection.open_management(&path).await }).await
    }

    async fn open_management(self: &Arc<Self>, path: &str) -> Result<Arc<Requests>, Fault> {
        let address = format!("{path}/$management");
        let mut all = self.requests.lock().await;
        if let Some(open) = all.get(&address).filter(|open| open.is_open()) {
            return Ok(Arc::clone(open));
        }
        self.authorize(&address).await?;
        let opened = Arc::new(Requests::open(self, &address).await?);
        all.insert(address, Arc::clone(&opened));
        Ok(opened)
    }

    pub(crate) async fn sender(self: &Arc<Self>, path: &str) -> Result<Arc<Sender>, Fault> {
        let (connection, path) = (Arc::clone(self), path.to_owned());
        to_its_end(async move { connection.open_sender(&path).await }).await
    }

    async fn open_sender(self: &Arc<Self>, path: &str) -> Result<Arc<Sender>, Fault> {
        let mut all = self.senders.lock().await;
        if let Some(open) = all.get(path).filter(|open| open.is_open()) {
            return Ok(Arc::clone(open));
        }
        self.authorize(path).await?;
        let opened = Arc::new(Sender::open(self, path).await?);
        all.insert(path.to_owned(), Arc::clone(&opened));
        Ok(opened)
    }

    /// Shows a token for an address, unless one is good that was shown before.
    pub(crate) async fn authorize(self: &Arc<Self>, path: &str) -> Result<(), Fault> {
        let shown = self.shown.lock().get(path).copied();
        match shown {
            Some(shown) if shown.expires_at > sprag_clock::now() => Ok(()),
            _ => {
                let (connection, path) = (Arc::clone(self), path.to_owned());
                to_its_end(async move { connection.show(&path).await }).await
            }
        }
    }

    async fn show(self: &Arc<Self>, path: &str) -> Result<(), Fault> {
        let Some(rotation) = &self.client.rotation else { return self.put_token(path, &*self.client.tokens).await };
        let latest = rotation.latest().await;
        if latest != rotation.accepted() {
            match self.put_token(path, &latest).await {
                Ok(()) => {
                    rotation.accept(latest);
                    return Ok(());
                }
                Err(fault) if fault.is(condition::NOT_FOUND) => return Err(fault),
                Err(fault) => rotation.report(fault.to_string()),
            }
            self.put_token(path, &rotation.accepted()).await?;
            // The broker may get the new key later than the file did.
            self.show_again_later(path);
            return Ok(());
        }
        self.put_token(path, &latest).await
    }

    async fn put_token(self: &Arc<Self>, path: &str, tokens: &dyn TokenSource) -> Result<(), Fault> {
        let audience = format!("sb://{}/{path}", self.client.config.connection.host);
        let token = tokens.token(&audience).await?;
        let mut cbs = self.cbs.lock().await;
        let open = match cbs.as_ref().filter(|open| open.is_open()) {
            Some(open) => Arc::clone(open),
            None => {
                let opened = Arc::new(Requests::open(self, "$cbs").await?);
                *cbs = Some(Arc::clone(&opened));
                opened
            }
        };
        drop(cbs);
        open.put_token(&audience, &token).await?;
        let left = token.expires_at.since(sprag_clock::now());
        let margin = (left / 5).min(REFRESH_BEFORE);
        let shown = Shown { expires_at: token.expires_at, renew_at: Instant::now() + (left - margin) };
        self.shown.lock().insert(path.to_owned(), shown);
        self.was_shown.notify_one();
        Ok(())
    }

    /// Addresses whose tokens are to be shown anew, or else when the next one is.
    fn due(&self) -> Result<Vec<String>, Option<Instant>> {
        let shown = self.shown.lock();
        let now = Instant::now();
        let due: Vec<_> =
            shown.iter().filter(|(_, shown)| shown.renew_at <= now).map(|(path, _)| path.clone()).collect();
        match due.is_empty() {
            true => Err(shown.values().map(|shown| shown.renew_at).min()),
            false => Ok(due),
        }
    }

    /// A token could not be shown anew.
    fn show_again_later(&self, path: &str) {
        if let Some(shown) = self.shown.lock().get_mut(path) {
            let left = shown.expires_at.since(sprag_clock::now());
            shown.renew_at = Instant::now() + (left / 2).clamp(REFRESH_AGAIN.0, REFRESH_AGAIN.1);
        }
    }
}

/// Opening goes on when the one who asked does not wait any more: half an attach would be answered to whoever comes next, and what was opened
/// serves the next one.
async fn to_its_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, Fault>> + Send + 'static,
) -> Result<T, Fault> {
    match tokio::spawn(work).await {
        Ok(result) => result,
        Err(error) => Err(Fault::Gone(format!("the connection task failed: {error}"))),
    }
}

/// Shows every token of a connection anew before it ends (A16), for as long as the connection lives.
async fn refresh(connection: Weak<Connection>) {
    let mut credential = None;
    loop {
        let Some(connection) = connection.upgrade() else { return };
        if connection.is_dead() {
            return;
        }
        connection.spare.lock().retain(|(_, since)| since.elapsed() < SPARE_FOR);
        if let Some(rotation) = &connection.client.rotation {
            let previous = credential.take().unwrap_or_else(|| rotation.accepted());
            if *credential.insert(rotation.latest().await) != previous {
                // Revoking a key can invalidate its tokens before they expire.
                connection.shown.lock().values_mut().for_each(|shown| shown.renew_at = Instant::now());
            }
        }
        let due = match connection.due() {
            Ok(due) => due,
            Err(next) => {
                // Looked at again now and then, so that a connection that nobody needs is let go.
                let until = next.unwrap_or_else(|| Instant::now() + LOOK).min(Instant::now() + LOOK);
                let was_shown = connection.was_shown.notified();
                tokio::select! {
                    () = was_shown => {}
                    () = tokio::time::sleep_until(until) => {}
                }
                continue;
            }
        };
        for path in due {
            match connection.show(&path).await {
                Ok(()) => {}
                // The entity was deleted. Its next use reports that.
                Err(fault) if fault.is(condition::NOT_FOUND) => drop(connection.shown.lock().remove(&path)),
                Err(fault) => {
                    warn!(path, %fault, "cannot renew a Service Bus token; retrying");
                    connection.show_again_later(&path);
                }
            }
        }
    }
}

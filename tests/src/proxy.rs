//! A bad network between a host and what it needs: slow, silent for a while, or with connections that are there and carry nothing any more.

mod cut;

use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    sync::watch,
};

use cut::Scanner;
pub use cut::{Cut, Message};

/// How slow it is, each way.
#[derive(Debug, Clone, Copy, Default)]
pub struct Slowness {
    /// Added to every piece that is carried.
    pub delay: Duration,
    /// Bytes in a second at most; 0: as fast as it goes.
    pub bytes_per_second: u64,
}

/// Carries connections to a server. They end with the runtime that it was started on.
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    to: Mutex<SocketAddr>,
    slowness: Slowness,
    /// Connections that began before the last freeze carry no answers any more.
    era: AtomicU64,
    /// Of those, how many stand in the middle of an answer, and how many of them the client has given up.
    stuck: AtomicUsize,
    given_up: AtomicUsize,
    accepted: AtomicUsize,
    silent: watch::Sender<bool>,
    /// Silence begins when a client sends this text.
    trigger: Mutex<Option<&'static str>>,
    /// Whether clients' PostgreSQL messages are scanned for `cut`.
    is_postgres: AtomicBool,
    cut: Mutex<Option<Cut>>,
    /// A change closes the server's side of every connection.
    severed: watch::Sender<()>,
}

impl Proxy {
    pub fn start(runtime: &Runtime, to: SocketAddr, slowness: Slowness) -> Self {
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("there is a free port");
        let address = listener.local_addr().expect("it is bound");
        let shared = Arc::new(Shared {
            to: Mutex::new(to),
            slowness,
            era: AtomicU64::default(),
            stuck: AtomicUsize::default(),
            given_up: AtomicUsize::default(),
            accepted: AtomicUsize::default(),
            silent: watch::Sender::new(false),
            trigger: Mutex::default(),
            is_postgres: AtomicBool::default(),
            cut: Mutex::default(),
            severed: watch::Sender::new(()),
        });
        let accepting = Arc::clone(&shared);
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                accepting.accepted.fetch_add(1, SeqCst);
                tokio::spawn(Arc::clone(&accepting).carry(client));
            }
        });
        Self { address, shared }
    }

    /// Starts a proxy for the server of a database URL, and returns it with the URL that leads through it.
    pub fn for_database(runtime: &Runtime, url: &str, slowness: Slowness) -> (Self, String) {
        let server = url.rsplit('@').next().and_then(|rest| rest.split('/').next()).expect("a server in the URL");
        let to = server.to_socket_addrs().expect("a host and a port").next().expect("an address");
        let proxy = Self::start(runtime, to, slowness);
        let url = url.replace(server, &proxy.address.to_string());
        (proxy, url)
    }

    /// Starts a proxy for a PostgreSQL server without TLS. It supports [`Proxy::silence_after`].
    pub fn for_postgres(runtime: &Runtime, to: SocketAddr) -> Self {
        Self::start(runtime, to, Slowness::default()).scanning()
    }

    /// Like [`Proxy::for_postgres`], and also returns the URL that leads through the proxy.
    pub fn for_postgres_url(runtime: &Runtime, url: &str) -> (Self, String) {
        let (proxy, url) = Self::for_database(runtime, url, Slowness::default());
        (proxy.scanning(), url.replace("sslmode=prefer", "sslmode=disable"))
    }

    fn scanning(self) -> Self {
        self.shared.is_postgres.store(true, SeqCst);
        self
    }

    /// Sends new connections to another server.
    pub fn redirect(&self, to: SocketAddr) {
        *self.shared.to.lock() = to;
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// From now on, every connection that is there gets half of its next answer, and then nothing more; both its ends stay open.
    pub fn freeze(&self) {
        self.shared.era.fetch_add(1, SeqCst);
    }

    /// Nothing gets through, on new connections neither, and nothing is closed. What was said meanwhile arrives when that is over.
    pub fn silence(&self, silent: bool) {
        let mut trigger = self.shared.trigger.lock();
        (*trigger, *self.shared.cut.lock()) = (None, None);
        self.shared.silent.send_replace(silent);
    }

    /// Starts a silence when a client next sends this text, before the server receives it. [`Proxy::silence`] cancels this.
    pub fn silence_at(&self, text: &'static str) {
        *self.shared.trigger.lock() = Some(text);
    }

    /// Starts a silence once the server has received a client's messages up to the cut. [`Proxy::silence`] cancels this.
    pub fn silence_after(&self, cut: Cut) {
        assert!(self.shared.is_postgres.load(SeqCst), "the proxy was not started for PostgreSQL");
        *self.shared.cut.lock() = Some(cut);
    }

    pub fn is_silent(&self) -> bool {
        *self.shared.silent.borrow()
    }

    /// Starts a silence and closes the server's side of every connection. Clients notice when the silence ends.
    pub fn sever(&self) {
        self.silence(true);
        self.shared.severed.send_replace(());
    }

    /// Connections that stopped in the middle of an answer.
    pub fn stuck(&self) -> usize {
        self.shared.stuck.load(SeqCst)
    }

    /// Those of them that the client has closed.
    pub fn given_up(&self) -> usize {
        self.shared.given_up.load(SeqCst)
    }

    pub fn accepted(&self) -> usize {
        self.shared.accepted.load(SeqCst)
    }
}

impl Shared {
    async fn carry(self: Arc<Self>, client: TcpStream) {
        let to = *self.to.lock();
        let Ok(server) = TcpStream::connect(to).await else { return };
        // Small pieces at once: what is slow here is slow on purpose.
        _ = client.set_nodelay(true);
        _ = server.set_nodelay(true);
        let era = self.era.load(SeqCst);
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let (mut severed, ask) = (self.severed.subscribe(), Arc::clone(&self).ask(from_client, to_server));
        let asking = tokio::spawn(async move {
            tokio::select! {
                () = ask => {}
                _ = severed.changed() => {}
            }
        });
        let stuck = self.answer(from_server, to_client, era).await;
        if stuck.is_some() {
            self.stuck.fetch_add(1, SeqCst);
        }
        // A stuck connection stays until its client goes; its questions are still carried, and their answers are not.
        _ = asking.await;
        if stuck.is_some() {
            self.given_up.fetch_add(1, SeqCst);
        }
    }

    async fn ask(self: Arc<Self>, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let (mut piece, mut scanner) = (vec![0; 16 << 10], Scanner::default());
        while let Ok(length @ 1..) = from.read(&mut piece).await {
            self.check_trigger(&piece[..length]);
            let (before_cut, rest) = piece[..length].split_at(self.check_cut(&mut scanner, &piece[..length]));
            if to.write_all(before_cut).await.is_err() {
                return;
            }
            self.slow(length).await;
            if to.write_all(rest).await.is_err() {
                return;
            }
        }
    }

    /// Starts the silence if the cut is in `sent`, and returns the number of bytes that still pass.
    fn check_cut(&self, scanner: &mut Scanner, sent: &[u8]) -> usize {
        let mut cut = self.cut.lock();
        let position = if self.is_postgres.load(SeqCst) { scanner.scan(sent, *cut) } else { None };
        if position.is_some() {
            *cut = None;
            self.silent.send_replace(true);
        }
        position.unwrap_or(0)
    }

    fn check_trigger(&self, sent: &[u8]) {
        let mut trigger = self.trigger.lock();
        if trigger.take_if(|text| sent.windows(text.len()).any(|it| it == text.as_bytes())).is_some() {
            self.silent.send_replace(true);
        }
    }

    /// None: the connection ended. Some: it is stuck, with its two halves.
    async fn answer<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
        &self,
        mut from: R,
        mut to: W,
        era: u64,
    ) -> Option<(R, W)> {
        let mut piece = vec![0; 16 << 10];
        while let Ok(length @ 1..) = from.read(&mut piece).await {
            self.slow(length).await;
            let is_frozen = self.era.load(SeqCst) > era;
            let carried = if is_frozen { length / 2 } else { length };
            if to.write_all(&piece[..carried]).await.is_err() {
                return None;
            }
            if is_frozen {
                return Some((from, to));
            }
        }
        // Silence also hides the end of the connection.
        self.slow(0).await;
        None
    }

    async fn slow(&self, length: usize) {
        let Slowness { delay, bytes_per_second } = self.slowness;
        let sending = (length as u64 * 1_000).checked_div(bytes_per_second).unwrap_or(0);
        let pause = delay + Duration::from_millis(sending);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        // Its sender is in the same place.
        _ = self.silent.subscribe().wait_for(|silent| !silent).await;
    }
}

//! A proxy that counts statements and consecutive round trips to PostgreSQL.
//!
//! It holds all responses until the server has answered every request and the host is idle, and then releases them as
//! one round. The host must run on the test's thread with a stopped clock, so that only responses make it continue.
//! Logins and the preparation of statements pass freely, because they depend on which connection the pool lends.

use std::{io, path::Path, pin::pin, time::Duration};

use bytes::BytesMut;
use futures_util::FutureExt as _;
use sprag_testkit::wait::guarded;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixListener, UnixStream},
    sync::watch,
    task::yield_now,
};

/// The host is idle after this many turns of the scheduler without traffic. A turn polls the sockets and runs the ready
/// tasks, and a write to a Unix socket is readable at once, so the machine's speed does not matter.
const IDLE_TURNS: usize = 200;

#[derive(Clone, Default)]
pub(crate) struct RoundProxy {
    /// A change releases the held responses. While it is false, none are held.
    holding: watch::Sender<bool>,
    connections: watch::Sender<Vec<Traffic>>,
    statements: watch::Sender<usize>,
}

#[derive(Clone, Copy, Default)]
struct Traffic {
    /// The ReadyForQuery messages that the server has yet to send.
    unanswered: usize,
    is_held: bool,
}

impl RoundProxy {
    /// Returns the URL that leads through a socket in `directory`.
    pub(crate) fn listen(&self, url: &str, directory: &Path) -> String {
        let (user, rest) = url.rsplit_once('@').expect("the URL has a user");
        let (server, path) = rest.split_once('/').expect("the URL has a database");
        let database = path.split_once('?').map_or(path, |(database, _)| database);
        let listener = UnixListener::bind(directory.join(".s.PGSQL.5432")).expect("the directory is new");
        tokio::spawn(self.clone().accept(listener, server.to_owned()));
        format!("{user}@{}:5432/{database}?sslmode=disable", directory.display().to_string().replace('/', "%2F"))
    }

    /// The round trips that `work` waits for. Later responses stay held.
    pub(crate) async fn count(&self, work: impl Future<Output = ()>) -> usize {
        self.holding.send_if_modified(|holding| !std::mem::replace(holding, true));
        let mut work = pin!(work);
        let mut rounds = 0;
        loop {
            tokio::select! {
                biased;
                () = &mut work => return rounds,
                () = self.until_idle() => {}
            }
            assert!(self.has_responses(), "after {rounds} round trips, the host waits for a timer");
            self.holding.send_replace(true);
            rounds += 1;
        }
    }

    /// The statements of `work` and of everything that it causes, including BEGIN and COMMIT.
    pub(crate) async fn count_statements(&self, work: impl Future<Output = ()>) -> usize {
        self.drain().await;
        self.statements.send_replace(0);
        self.count(work).await;
        self.until_idle().await;
        while self.has_responses() {
            self.holding.send_replace(true);
            self.until_idle().await;
        }
        // The host collects its notifications for 10 ms.
        tokio::time::advance(Duration::from_millis(20)).await;
        self.drain().await;
        *self.statements.borrow()
    }

    fn has_responses(&self) -> bool {
        self.connections.borrow().iter().any(|traffic| traffic.is_held)
    }

    /// Stops holding responses, and waits until the host is idle.
    pub(crate) async fn drain(&self) {
        self.holding.send_replace(false);
        self.until_idle().await;
    }

    async fn until_idle(&self) {
        let mut connections = self.connections.subscribe();
        loop {
            let answered = connections.wait_for(|all| all.iter().all(|traffic| traffic.unanswered == 0));
            guarded("the server answers", answered.map(|all| drop(all.expect("the proxy has the sender")))).await;
            for _ in 0..IDLE_TURNS {
                yield_now().await;
            }
            if !connections.has_changed().expect("the proxy has the sender") {
                return;
            }
        }
    }

    async fn accept(self, listener: UnixListener, server: String) {
        for number in 0.. {
            let (client, _) = listener.accept().await.expect("the listener is open");
            let login = Traffic { unanswered: 1, is_held: false };
            self.connections.send_modify(|all| all.push(login));
            let server = TcpStream::connect(&server).await.expect("the server is running");
            let proxy = self.clone();
            tokio::spawn(async move {
                if let Err(error) = proxy.relay(number, login, client, server).await {
                    eprintln!("connection {number} has failed: {error}");
                }
                proxy.connections.send_modify(|all| all[number] = Traffic::default());
            });
        }
    }

    async fn relay(
        &self,
        number: usize,
        mut traffic: Traffic,
        mut client: UnixStream,
        mut server: TcpStream,
    ) -> io::Result<()> {
        server.set_nodelay(true)?;
        let mut holding = self.holding.subscribe();
        let mut requests = BytesMut::with_capacity(64 << 10);
        let mut responses = BytesMut::with_capacity(64 << 10);
        let mut held = Vec::new();
        loop {
            let read = tokio::select! {
                biased;
                _ = holding.changed() => None,
                read = client.read_buf(&mut requests) => Some(read?),
                read = server.read_buf(&mut responses) => Some(read?),
            };
            match read {
                Some(0) => return Ok(()),
                Some(_) => {}
                None => traffic.is_held = false,
            }
            while let Some(message) = next_message(&mut requests) {
                traffic.unanswered += usize::from(matches!(message[0], b'S' | b'Q'));
                traffic.is_held |= *holding.borrow() && is_statement(&message);
                self.statements.send_modify(|count| *count += statements_in(&message));
                server.write_all(&message).await?;
            }
            while let Some(message) = next_message(&mut responses) {
                traffic.unanswered -= usize::from(message[0] == b'Z');
                held.extend(message);
            }
            if !traffic.is_held {
                client.write_all(&std::mem::take(&mut held)).await?;
            }
            self.connections.send_modify(|all| all[number] = traffic);
        }
    }
}

/// A Bind, or a Query that begins or ends a transaction.
fn is_statement(message: &[u8]) -> bool {
    let is_command = |command: &&str| message[5..].starts_with(command.as_bytes());
    message[0] == b'B' || message[0] == b'Q' && ["BEGIN", "COMMIT", "ROLLBACK"].iter().any(is_command)
}

fn statements_in(message: &[u8]) -> usize {
    match message[0] {
        b'B' => 1,
        b'Q' => message[5..].split(|byte| b";\0".contains(byte)).filter(|text| !text.is_empty()).count(),
        _ => 0,
    }
}

/// A start-up message has no type byte. It begins with its length, whose first byte is 0.
fn next_message(buffer: &mut BytesMut) -> Option<BytesMut> {
    let start = usize::from(*buffer.first()? != 0);
    let end = start + u32::from_be_bytes(*buffer[start..].first_chunk()?) as usize;
    (buffer.len() >= end).then(|| buffer.split_to(end))
}

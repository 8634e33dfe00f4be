//! Opens an authenticated connection to the primary, with a password or an Entra ID token.
//!
//! The driver's own loop over hosts limits only the TCP handshake, so this module gives it one address at a time.

use std::{
    error::Error as _,
    io,
    ops::Deref,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use deadpool::managed::{Manager, Metrics, RecycleError, RecycleResult};
use deadpool_postgres::ClientWrapper;
use futures_util::{FutureExt as _, StreamExt as _};
use sprag_core::sql::Rows;
use sprag_sql::{
    TokenError, entra, pool,
    rotation::{Rotating, impl_connector},
};
use tokio::{
    net::lookup_host,
    sync::{Mutex, mpsc},
    task::AbortHandle,
    time::{Instant, timeout},
};
use tokio_postgres::{
    AsyncMessage, Client, Config, Notification, SimpleQueryMessage,
    config::{Host, LoadBalanceHosts, SslNegotiation},
    error::SqlState,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{
    address::{Address, Target, TlsMode},
    failover::{Failover, OpenConnection},
    fault::{Peer, chain},
    options::{OpenError, Options},
    pooler::{self, Probe, ProbeError, Verdict},
    tls,
    wire::{
        connect::{self, ConnectError, Connected},
        stream::Wire,
    },
};

/// `transaction_read_only` is also on for a standby. The named columns are the settings that drivers need, as they are
/// after the connection's setup.
const IDENTIFY: &str = "SELECT current_setting('transaction_read_only'), \
    extract(epoch FROM pg_postmaster_start_time()), pg_backend_pid(), \
    current_setting('server_version') AS server_version, current_setting('server_encoding') AS server_encoding, \
    current_setting('client_encoding') AS client_encoding, current_setting('DateStyle') AS \"DateStyle\", \
    current_setting('IntervalStyle') AS \"IntervalStyle\", current_setting('TimeZone') AS \"TimeZone\", \
    current_setting('integer_datetimes') AS integer_datetimes, 'on' AS standard_conforming_strings";
const FIRST_SETTING: usize = 3;

pub(super) struct ConnectedClient {
    driver: ClientWrapper,
    pub(super) wire: Wire,
    /// The connection has the prepared statements that accompany handlers' SQL.
    pub(super) is_prepared_for_handlers: AtomicBool,
    /// The settings at login, for handlers' drivers.
    pub(super) settings: Rows,
}

impl Deref for ConnectedClient {
    type Target = ClientWrapper;

    fn deref(&self) -> &ClientWrapper {
        &self.driver
    }
}

/// Dropping the client closes the connection.
pub(super) struct Session {
    pub(super) client: ConnectedClient,
    pub(super) notifications: mpsc::Receiver<Notification>,
}

#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub(super) struct LoginError {
    pub(super) error: OpenError,
    /// The server or its pooler has no free connection.
    pub(super) is_full: bool,
}

impl From<OpenError> for LoginError {
    fn from(error: OpenError) -> Self {
        Self { error, is_full: false }
    }
}

pub(super) struct Login {
    options: Options,
    address: Address,
    tls: MakeRustlsConnect,
    failover: Arc<Failover>,
    /// The address and the start of the latest pooler probe that passed. The lock lets one probe run at a time.
    last_probe: Mutex<Option<(Target, Instant)>>,
}

impl Login {
    pub(super) fn new(options: Options) -> Result<Self, OpenError> {
        let address = Address::read(&options)?;
        let failover = Failover::shared(format!("{:?}/{}", address.hosts(), address.database()));
        Ok(Self { tls: tls::connector(&address)?, address, options, failover, last_probe: Mutex::default() })
    }

    pub(super) fn peer(&self) -> Peer {
        let address = &self.address;
        Peer {
            at: address.at(),
            user: address.user(),
            database: address.database(),
            encrypted: address.mode != TlsMode::Disable,
        }
    }

    /// The limit for one DNS lookup, and for the login at one address.
    pub(super) fn timeout(&self) -> Duration {
        self.address.config.get_connect_timeout().copied().unwrap_or(self.options.connect_timeout)
    }

    async fn token(&self) -> Result<Option<String>, TokenError> {
        let Some(tokens) = &self.options.tokens else { return Ok(None) };
        let scope = format!("https://ossrdbms-aad.{}/.default", entra::cloud_domain(&self.address.at()));
        tokens.token(&scope).await.map(Some)
    }

    /// Tries each address until one accepts writes and is no transaction pooler, and runs `setup` there.
    async fn connect(&self, token: Option<&str>, setup: &str) -> Result<Session, LoginError> {
        let mut failures = Vec::new();
        for host in self.ordered(self.address.hosts()) {
            let targets = self.resolve(&host).await.unwrap_or_else(|error| {
                failures.push(error.into());
                Vec::new()
            });
            for target in self.ordered(targets) {
                match self.connect_to(&target, token, setup).boxed().await {
                    Ok(session) => return Ok(session),
                    Err(failure) => failures.push(failure),
                }
            }
        }
        Err(summarize(failures))
    }

    fn ordered(&self, mut targets: Vec<Target>) -> Vec<Target> {
        if self.address.config.get_load_balance_hosts() == LoadBalanceHosts::Random {
            targets.sort_by_cached_key(|_| sprag_clock::random().to_bits());
        }
        self.failover.sort(&mut targets);
        targets
    }

    async fn resolve(&self, host: &Target) -> Result<Vec<Target>, OpenError> {
        let Target { host: Host::Tcp(name), ip: None, port } = host else { return Ok(vec![host.clone()]) };
        let problem = match timeout(self.timeout(), lookup_host((name.as_str(), *port))).await {
            Ok(Ok(found)) => return Ok(found.map(|it| Target { ip: Some(it.ip()), ..host.clone() }).collect()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the DNS lookup timed out".to_owned(),
        };
        Err(OpenError::Unreachable { at: host.to_string(), problem })
    }

    async fn connect_to(&self, target: &Target, token: Option<&str>, setup: &str) -> Result<Session, LoginError> {
        let (began, mut config) = (Instant::now(), self.address.config_for(target));
        if let Some(token) = token {
            // Azure takes the token as the password.
            config.password(token);
        }
        let unreachable = |problem: &str| OpenError::Unreachable { at: target.to_string(), problem: problem.into() };
        let Ok(connected) = timeout(self.timeout(), self.open(&config)).await else {
            self.failover.record_silent(target);
            return Err(unreachable("the connection timed out").into());
        };
        let (mut session, driver) = connected.map_err(|error| match &error {
            ConnectError::Driver(error) => self.failure(target, error),
            ConnectError::UnixSocket(_) => unreachable(&chain(&error)).into(),
        })?;
        let client = &session.client;

        let left = self.timeout().saturating_sub(began.elapsed());
        let Ok(messages) = timeout(left, client.simple_query(IDENTIFY)).await else {
            // PgBouncer completes the login itself, and queues the first statement until a server connection is free.
            let error = unreachable("the first statement timed out; a connection pooler may have no free connection");
            return Err(LoginError { error, is_full: true });
        };
        let messages = messages.map_err(|error| self.failure(target, &error))?;
        let identity = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                Some((row.try_get(0).ok()??, row.try_get(1).ok()??, row.try_get(2).ok()??.parse::<i32>().ok()?))
            }
            _ => None,
        });
        let (read_only, server, pid) = identity.ok_or_else(|| unreachable("cannot read the server's response"))?;
        if read_only == "on" {
            self.failover.record_read_only(target, server);
            let text = format!("the server {target} is a standby or is read-only, and Sprag needs the primary");
            return Err(OpenError::Unavailable(text).into());
        }
        self.reject_transaction_pooler(target, &config, client, pid).await?;
        let prepared = timeout(self.timeout(), client.batch_execute(setup)).await;
        let prepared = prepared.map_err(|_| unreachable("setting up the session timed out"))?;
        prepared.map_err(|error| self.failure(target, &error))?;
        session.client.settings = read_settings(&messages);
        self.failover.record_login(OpenConnection { target: target.clone(), server: server.to_owned(), driver });
        Ok(session)
    }

    /// Logs in, and starts the task that drives the connection.
    async fn open(&self, config: &Config) -> Result<(Session, AbortHandle), ConnectError> {
        let time_zone = self.address.time_zone.clone();
        let Connected { client, wire, mut messages } = connect::connect(config, time_zone, self.tls.clone()).await?;
        let (sender, notifications) = mpsc::channel(64);
        let task = tokio::spawn(async move {
            while let Some(message) = messages.next().await {
                match message {
                    // Only the listener keeps the receiver.
                    Ok(AsyncMessage::Notification(notification)) => drop(sender.send(notification).await),
                    Ok(_) => {}
                    Err(error) => return tracing::debug!(%error, "a database connection ended"),
                }
            }
        });
        let driver = task.abort_handle();
        let client = ConnectedClient {
            driver: ClientWrapper::new(client, task),
            wire,
            is_prepared_for_handlers: false.into(),
            settings: Rows::default(),
        };
        Ok((Session { client, notifications }, driver))
    }

    /// Probes every login that a pooler has answered. Also probes the first login at each address, because a pooler
    /// could pass on a real backend's process id.
    async fn reject_transaction_pooler(
        &self,
        target: &Target,
        config: &Config,
        client: &Client,
        pid: i32,
    ) -> Result<(), LoginError> {
        let is_relayed = pooler::announced_pid(client).await != Some(pid);
        if !is_relayed && self.failover.has_passed_probe(target) {
            return Ok(());
        }
        let logged_in = Instant::now();
        let mut last_probe = self.last_probe.lock().await;
        // Logins that waited together share a probe, so that a burst needs one spare connection at the pooler.
        if last_probe.as_ref().is_some_and(|(probed, began)| probed == target && *began > logged_in) {
            return Ok(());
        }
        let began = Instant::now();
        let is_first = !self.failover.has_passed_probe(target);
        if !is_relayed && !is_first {
            return Ok(());
        }
        let open_witness = || async {
            let opened = timeout(self.timeout(), self.open(config)).await;
            let opened = opened.map_err(|_| ProbeError::ConnectTimeout)?;
            opened.map(|(session, _)| session.client.driver).map_err(ProbeError::Connect)
        };
        match (Probe { client, is_relayed, is_first, timeout: self.timeout() }).run(open_witness).await {
            Verdict::Shared => {
                *last_probe = None;
                self.failover.record_transaction_pooler(target);
                return Err(pooler::refusal(target).into());
            }
            Verdict::Unknown(cause) if is_relayed => {
                let text = format!(
                    "cannot check that the pooler {target} is in session mode, which needs a spare connection: {cause}"
                );
                return Err(LoginError { error: OpenError::Unavailable(text), is_full: true });
            }
            // The server may have had room for only one connection.
            Verdict::Unknown(cause) => tracing::debug!(%cause, "cannot probe for a pooler; the login was direct"),
            Verdict::Exclusive => {}
        }
        self.failover.record_passed_probe(target);
        *last_probe = Some((target.clone(), began));
        Ok(())
    }

    /// Explains the driver's error, and records an address that the network cannot reach.
    fn failure(&self, target: &Target, cause: &tokio_postgres::Error) -> LoginError {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        let kind = cause.source().and_then(|source| source.downcast_ref::<io::Error>()).map(io::Error::kind);
        if matches!(kind, Some(HostUnreachable | NetworkUnreachable | TimedOut)) {
            self.failover.record_silent(target);
        }
        let mut error = Peer { at: target.to_string(), ..self.peer() }.refused(cause);
        if let OpenError::Tls { problem, .. } | OpenError::Unreachable { problem, .. } = &mut error {
            if problem.contains("UnknownIssuer") {
                problem.push_str(": name a file with the issuer's certificate in `sslrootcert`");
            } else if self.address.config.get_ssl_negotiation() == SslNegotiation::Direct
                && problem.contains("TLS handshake")
                && !problem.contains("certificate")
            {
                problem.push_str(": `sslnegotiation=direct` needs PostgreSQL 17 or later");
            }
        }
        LoginError { error, is_full: cause.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) }
    }
}

impl_connector!(Login);

/// `messages` are the response to [`IDENTIFY`].
fn read_settings(messages: &[SimpleQueryMessage]) -> Rows {
    let mut settings = Vec::new();
    for message in messages {
        if let SimpleQueryMessage::Row(row) = message {
            let columns = row.columns().iter().enumerate().skip(FIRST_SETTING);
            settings.extend(columns.filter_map(|(index, column)| Some((column.name(), row.get(index)?))));
        }
    }
    Rows::settings(settings)
}

/// Reports the failure of every address, unless one needs the operator's attention, as a wrong password does.
fn summarize(mut failures: Vec<LoginError>) -> LoginError {
    let is_full = failures.iter().any(|failure| failure.is_full);
    let is_temporary = |it: &LoginError| matches!(it.error, OpenError::Unreachable { .. } | OpenError::Unavailable(_));
    match failures.iter().position(|failure| !is_temporary(failure)) {
        Some(index) if !is_full => failures.swap_remove(index),
        _ if failures.len() == 1 => failures.swap_remove(0),
        _ => {
            let texts: Vec<String> = failures.iter().map(ToString::to_string).collect();
            LoginError { error: OpenError::Unavailable(texts.join("; ")), is_full }
        }
    }
}

/// Connects for the pool, with the current credentials. Each step of a login has its own time limit, because a limit on
/// the whole would let one silent address use up the others' time.
pub(super) struct PoolLogin {
    pub(super) login: Rotating<Login>,
    /// The statements that prepare a pooled connection.
    pub(super) settings: String,
}

impl PoolLogin {
    /// The first token can take longer than a connection may.
    pub(super) async fn prefetch_token(&self) -> Result<(), TokenError> {
        self.login.current().connector.token().await.map(drop)
    }

    pub(super) async fn connect(&self, setup: &str) -> Result<Session, LoginError> {
        let current = self.login.current();
        let token = timeout(current.connector.options.connect_timeout, current.connector.token()).await;
        let token = token.map_err(|_| OpenError::Unavailable("the request for an Entra ID token timed out".into()))?;
        let token = token.map_err(OpenError::Token)?;
        let token = token.as_deref();
        self.login.connect(|version| async move { version.connector.connect(token, setup).await }).await
    }
}

impl pool::Manager for PoolLogin {
    fn is_full(error: &LoginError, _: bool) -> bool {
        error.is_full
    }

    fn unavailable(text: String) -> LoginError {
        OpenError::Unavailable(text).into()
    }
}

impl Manager for PoolLogin {
    type Type = ConnectedClient;
    type Error = LoginError;

    async fn create(&self) -> Result<ConnectedClient, LoginError> {
        // Boxing keeps the login's large future out of every call that takes a connection.
        Ok(self.connect(&self.settings).boxed().await?.client)
    }

    async fn recycle(&self, client: &mut ConnectedClient, _: &Metrics) -> RecycleResult<LoginError> {
        if client.is_closed() { Err(RecycleError::message("the connection is closed")) } else { Ok(()) }
    }
}

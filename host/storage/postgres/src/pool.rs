//! The pool of a store or engine: the settings of its connections, and the search for stalled ones.

use std::{sync::Arc, time::Duration};

use deadpool::managed::Manager as _;
use deadpool_postgres::ClientWrapper;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_sql::{
    pool::{ConnectionPool, Lender, Pooled, check_limits},
    rotation::Rotating,
};
use sprag_store::Error;
use tokio_postgres::error::SqlState;

use crate::{
    abandoned,
    connections::{Connection, OpenFault, Probe},
    driver::quoted,
    fault::{Fault, Peer, PostgresFault as _},
    login::{ConnectedClient, Login, LoginError, PoolLogin, Session},
    options::{OpenError, Options},
    outbox_floor::OutboxFloor,
    search_path,
    standby::{self, StandbyWait},
    time_zone::{self, SessionZone},
};

/// The shortest time between two probes.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Connections(Arc<Inner>);

struct Inner {
    pool: Arc<ConnectionPool<PoolLogin>>,
    peer: Peer,
    /// Random, and below 2^62. It marks the claims that are made through this pool.
    host_number: i64,
    basic_settings: String,
    time_zone: SessionZone,
    /// The longest wait for the response to one statement. The server's own timeout comes first.
    patience: Duration,
    /// How long a transaction may wait for this host.
    idle_limit: Duration,
    probe_delay: Duration,
    probing: Arc<tokio::sync::Mutex<()>>,
    standby: StandbyWait,
    outbox_floor: Mutex<OutboxFloor>,
}

impl Connections {
    pub(crate) fn new(options: &Options) -> Result<Self, OpenError> {
        let Options { pool_size, statement_timeout, connect_timeout, .. } = *options;
        check_limits(pool_size, [statement_timeout, connect_timeout]).map_err(OpenError::Options)?;
        let time_zone = SessionZone::of(options)?;
        let options = &Options { time_zone: time_zone.name().map(str::to_owned), ..options.clone() };
        let login = Login::new(options.clone())?;
        let (peer, probe_delay) = (login.peer(), login.timeout().min(statement_timeout) / 2);
        let idle_limit = options.idle_limit.unwrap_or(statement_timeout * 2);
        let login = Rotating::new(login, Some(options.url.reveal()), options.url_source.clone());
        let manager = PoolLogin { login, settings: settings(options, idle_limit) };
        let pool = ConnectionPool::new(manager, pool_size, statement_timeout);
        let patience = statement_timeout + connect_timeout;
        let random =
            getrandom::u64().map_err(|error| OpenError::Unavailable(format!("cannot generate an id: {error}")))?;
        let host_number = (random >> 2).cast_signed();
        let basic_settings = basic_settings(options);
        Ok(Self(Arc::new(Inner {
            pool,
            peer,
            host_number,
            basic_settings,
            time_zone,
            patience,
            idle_limit,
            probe_delay,
            probing: Arc::default(),
            standby: StandbyWait::of(options),
            outbox_floor: Mutex::default(),
        })))
    }

    /// For background tasks: returns the pool until its last user has dropped it.
    pub(crate) fn downgrade(&self) -> impl Fn() -> Option<Self> + Send + Sync + use<> {
        let inner = Arc::downgrade(&self.0);
        move || inner.upgrade().map(Self)
    }

    pub(crate) fn peer(&self) -> &Peer {
        &self.0.peer
    }

    pub(crate) fn host_number(&self) -> i64 {
        self.0.host_number
    }

    /// The statements that let a [dedicated](Self::dedicated) connection use the tables.
    pub(crate) fn basic_settings(&self) -> &str {
        &self.0.basic_settings
    }

    /// Runs administrative work in the caller's own task.
    pub(crate) async fn open<T>(
        &self,
        work: impl for<'c> FnOnce(Connection<'c>) -> BoxFuture<'c, Result<T, OpenFault>> + Send,
    ) -> Result<T, OpenError> {
        self.0.pool.manager().prefetch_token().await?;
        let mut client = self.0.pool.first().await.map_err(|failure| failure.error)?;
        let result = work(self.wrap(&client)).await;
        client.set_clean(result.is_ok());
        result.map_err(|fault| match fault {
            OpenFault::Open(error) => error,
            OpenFault::Fault(fault) => match fault.postgres() {
                Some(error) => self.0.peer.refused(error),
                None => OpenError::Unavailable(fault.into_error().to_string()),
            },
        })
    }

    /// A connection outside the pool, without the pool's settings, on which `setup` has run.
    pub(crate) async fn dedicated(&self, setup: &str) -> Result<Session, LoginError> {
        self.0.pool.manager().connect(&format!("{}; {setup}", abandoned::KEEPALIVES)).await
    }

    pub(crate) fn wrap<'c>(&'c self, client: &'c ClientWrapper) -> Connection<'c> {
        Connection::new(client, self, self.0.patience, self.0.host_number, &self.0.outbox_floor)
    }

    /// The login closes the connections to a former primary. It is outside the pool, which may be full of backends
    /// that wait for a standby or for an abandoned transaction.
    async fn probe(&self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let state = &self.0.standby;
        let client = self.0.pool.manager().create().await.inspect_err(|_| state.record_failed_probe())?;
        match standby::find_wait(self.wrap(&client), standby::LONG_WAIT.min(self.0.probe_delay / 2)).await {
            Ok(reason) => state.record(reason),
            Err(error) => {
                tracing::debug!(%error, "cannot tell whether commits wait for a standby");
                state.record_failed_probe();
            }
        }
        Ok(abandoned::terminate(self.wrap(&client)).await?)
    }

    /// Keeps the connection's slot until its backend has responded, or no commit waits for a standby.
    async fn close_after_standby_wait(self, client: Pooled<PoolLogin>) {
        let connection = self.wrap(&client);
        let mut response = std::pin::pin!(client.batch_execute(""));
        while matches!(connection.bounded(&mut response).await, Err(Fault::NoAnswer)) && self.0.standby.is_possible() {}
    }

    /// Ends other hosts' [abandoned] transactions until the pool is dropped.
    pub(crate) fn watch_for_abandoned_transactions(&self) {
        let (inner, interval) = (Arc::downgrade(&self.0), self.0.idle_limit / 2);
        tokio::spawn(async move {
            let mut was_denied = false;
            loop {
                tokio::time::sleep(interval).await;
                let Some(connections) = inner.upgrade().map(Self) else { return };
                // The pool's other users report an outage.
                let Ok(mut lease) = connections.lend().await else { continue };
                let result = abandoned::terminate(lease.connection()).await;
                lease.set_clean(result.is_ok());
                let is_denied = matches!(&result, Err(fault) if fault.has_state(&SqlState::INSUFFICIENT_PRIVILEGE));
                if !std::mem::replace(&mut was_denied, is_denied) && is_denied {
                    tracing::warn!(
                        "the database user may not end the transactions of unresponsive hosts; give all hosts the same \
                         user, or grant pg_signal_backend"
                    );
                } else if let Err(error) = result {
                    tracing::debug!(%error, "cannot look for abandoned transactions");
                }
            }
        });
    }
}

impl Lender for Connections {
    type Lease = Lease;

    async fn lend(&self) -> Result<Lease, Error> {
        match (self.0.pool.lend().await, self.0.standby.reason()) {
            (Err(Error::Unavailable(text)), Some(reason)) => Err(Error::Unavailable(format!("{text}: {reason}"))),
            (client, _) => Ok(Lease { client: Some(client?), is_clean: false, connections: self.clone() }),
        }
    }

    fn recycle(mut lease: Lease) {
        lease.set_clean(true);
    }
}

impl Probe for Connections {
    fn delay(&self) -> Duration {
        self.0.probe_delay
    }

    /// Repeats while commits wait for a standby, to notice the end of that wait.
    fn start(&self) {
        let Ok(running) = Arc::clone(&self.0.probing).try_lock_owned() else { return };
        let mut next = Some(self.clone());
        tokio::spawn(async move {
            while let Some(connections) = next {
                if let Err(error) = connections.probe().await {
                    tracing::debug!(%error, "probing the database failed");
                }
                next = connections.0.standby.reason().is_some().then_some(connections);
                tokio::time::sleep(PROBE_PAUSE).await;
            }
            drop(running);
        });
    }
}

/// A lent connection. Dropping it closes the connection, unless it was marked as clean.
pub(crate) struct Lease {
    client: Option<Pooled<PoolLogin>>,
    is_clean: bool,
    connections: Connections,
}

impl Lease {
    pub(crate) fn connection(&self) -> Connection<'_> {
        self.connections.wrap(self.client())
    }

    pub(crate) fn client(&self) -> &ConnectedClient {
        self.client.as_ref().expect("only `drop` takes the client")
    }

    pub(crate) fn time_zone(&self) -> &SessionZone {
        &self.connections.0.time_zone
    }

    /// The statements that restore the user and the settings of a new connection.
    pub(crate) fn reset_statements(&self) -> String {
        // A pooler applies the encoding with `SET`, which `RESET ALL` undoes.
        format!("RESET ROLE; RESET ALL; SET client_encoding = 'UTF8'; {}", self.connections.0.pool.manager().settings)
    }

    pub(crate) fn set_clean(&mut self, is_clean: bool) {
        self.is_clean = is_clean;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some(mut client) = self.client.take() else { return };
        client.set_clean(self.is_clean);
        if !self.is_clean
            && self.connections.0.standby.is_possible()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(self.connections.clone().close_after_standby_wait(client));
        }
    }
}

/// Plans are cached. One made while a table is nearly empty, as the decisions and the outbox usually are, would scan
/// the table once per key all through the next burst. JIT is off because the penalty on a scan would trigger it.
pub(crate) const STORE_PLANNER: &str = "SET enable_seqscan = off; SET jit = off";
/// For users' SQL, inside a transaction.
pub(crate) const DEFAULT_PLANNER: &str = "SET LOCAL enable_seqscan TO DEFAULT; SET LOCAL jit TO DEFAULT";

fn basic_settings(options: &Options) -> String {
    let timeout = options.statement_timeout.as_millis();
    let search_path =
        options.schema.as_deref().map(|name| format!("SET search_path = {}; ", quoted(name))).unwrap_or_default();
    format!("{}{search_path}SET statement_timeout = {timeout}", time_zone::set_statement(options))
}

/// The statements that prepare a pooled connection.
fn settings(options: &Options, idle_limit: Duration) -> String {
    let basic = basic_settings(options);
    // No other timeout ends a server process that is blocked sending rows to a frozen host.
    let send_limit =
        options.idle_limit.map(|limit| format!("SET tcp_user_timeout = {}; ", limit.as_millis())).unwrap_or_default();
    // Between statements a host may be uploading the next one. Migrations have no `idle_limit`, and may idle on purpose.
    let between_statements = options.idle_limit.map(|limit| limit.max(options.statement_timeout));
    let (keepalives, limits) = (abandoned::KEEPALIVES, abandoned::publish_limits(idle_limit, between_statements));
    // A commit is reported only once it is on disk and on any synchronous standby, whatever the server's default. A
    // temporary table, which a handler can create with a SELECT, must not shadow the host's table of that name.
    format!(
        "{send_limit}{keepalives}; {limits}; {basic}; SET {}; {STORE_PLANNER}; \
         SET default_transaction_isolation = 'read committed'; SET client_min_messages = 'warning'; SET standard_conforming_strings = on; \
         SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') IN ('off', 'local'); \
         SELECT set_config('search_path', current_setting('search_path') || ', pg_temp', false) WHERE current_schema() IS NOT NULL; \
         {}",
        end_of_idle(Some(idle_limit), options.statement_timeout, Duration::ZERO),
        search_path::SAVE
    )
}

/// The setting that ends an idle transaction, so that a frozen host does not keep its locks. `may_idle` is how long the
/// transaction is expected to be idle.
pub(crate) fn end_of_idle(limit: Option<Duration>, statement_timeout: Duration, may_idle: Duration) -> String {
    let time = limit.unwrap_or(may_idle + statement_timeout * 2);
    format!("idle_in_transaction_session_timeout = {}", time.as_millis().min(i32::MAX as u128))
}

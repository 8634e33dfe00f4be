//! The connections: how one is made, lent and given back.
//!
//! A call runs in a task of its own, so it goes on to its end when its caller goes away. A connection whose call did not end well is closed, never
//! lent again: nobody knows what is still on its way, or whether a transaction is open (A31).

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use deadpool::managed::{self, Manager as _, QueueMode, TimeoutType};
use deadpool_postgres::{ClientWrapper, Runtime};
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use parking_lot::Mutex;
use sprag_sql::{
    pool::{self, Backoff, IDLE},
    rotation::Rotating,
};
use sprag_store::Error;
use tokio::sync::Notify;
use tokio_postgres::{Row, error::SqlState, types::ToSql};

use super::{
    abandoned,
    fault::{Fault, Peer, PostgresFault as _, driver_fault},
    login::{Login, LoginError, PoolLogin, Session},
    options::{OpenError, Options},
};

type Pool = managed::Pool<PoolLogin>;
type Object = managed::Object<PoolLogin>;
type PoolError = managed::PoolError<LoginError>;

/// Values for a statement's places.
pub(crate) type Values<'a> = &'a [&'a (dyn ToSql + Sync)];

#[derive(Clone)]
pub(crate) struct Connections(Arc<Inner>);

struct Inner {
    pool: Pool,
    peer: Peer,
    /// Longest wait for the answer to one statement: the server gives up before.
    patience: Duration,
    /// Longest wait for a connection.
    wait: Duration,
    backoff: Backoff,
    /// When the server was last asked for a connection, if it has none left.
    full: Mutex<Option<Instant>>,
    /// A connection has come back.
    freed: Notify,
    /// How long a transaction may wait for this host.
    idle_limit: Duration,
    /// A statement that has had no response for this long starts a [probe](Connections::probe).
    probe_after: Duration,
    probing: Arc<tokio::sync::Mutex<()>>,
}

/// The shortest time between two probes.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// A server that has no connection left is asked for one this often, by all callers together.
const FULL_PAUSE: Duration = Duration::from_millis(200);
/// The same, while the pool has a connection to work with. A refused attempt is slow and holds up a whole batch.
const GROWTH_PAUSE: Duration = Duration::from_secs(2);

impl Connections {
    pub(crate) fn new(options: &Options) -> Result<Self, OpenError> {
        pool::check_limits(options.pool_size, [options.statement_timeout, options.connect_timeout])
            .map_err(OpenError::Options)?;
        let login = Login::new(options.clone())?;
        let (peer, probe_after) = (login.peer(), login.timeout().min(options.statement_timeout) / 2);
        let idle_limit = options.idle_limit.unwrap_or(options.statement_timeout * 2);
        let login = Rotating::new(login, Some(options.url.reveal()), options.url_source.clone());
        // A login limits each of its steps. A limit on the whole would let one silent address use up the others' time.
        let pool = Pool::builder(PoolLogin { login, settings: settings(options, idle_limit) })
            .max_size(options.pool_size)
            // The same few are used again, and the others can be given back.
            .queue_mode(QueueMode::Lifo)
            .runtime(Runtime::Tokio1)
            .wait_timeout(Some(options.statement_timeout))
            .build()
            .map_err(|error| OpenError::Options(error.to_string()))?;
        let patience = options.statement_timeout + options.connect_timeout;
        let wait = options.statement_timeout;
        let (backoff, full, freed, probing) = Default::default();
        Ok(Self(Arc::new(Inner { pool, peer, patience, wait, backoff, full, freed, idle_limit, probe_after, probing })))
    }

    pub(crate) fn peer(&self) -> &Peer {
        &self.0.peer
    }

    /// Runs administrative work in the caller's own task.
    pub(crate) async fn open<T>(
        &self,
        work: impl for<'c> FnOnce(Connection<'c>) -> BoxFuture<'c, Result<T, OpenFault>> + Send,
    ) -> Result<T, OpenError> {
        tokio::spawn(give_back_idle(Arc::downgrade(&self.0)));
        self.0.pool.manager().prefetch_token().await?;
        // Hosts that start together may find the server full for a moment.
        let mut lease = self.leased(self.get().await.map_err(open_error)?);
        let result = work(lease.connection()).await;
        lease.ended_well = result.is_ok();
        result.map_err(|fault| match fault {
            OpenFault::Open(error) => error,
            OpenFault::Fault(fault) => match fault.postgres() {
                Some(error) => self.0.peer.refused(error),
                None => OpenError::Unavailable(fault.into_error().to_string()),
            },
        })
    }

    /// A connection outside the pool, without the pool's settings, on which `setup` has run.
    pub(super) async fn dedicated(&self, setup: &str) -> Result<Session, LoginError> {
        self.0.pool.manager().connect(&format!("{}; {setup}", abandoned::KEEPALIVES)).await
    }

    pub(super) fn wrap<'c>(&'c self, client: &'c ClientWrapper) -> Connection<'c> {
        Connection { client, patience: self.0.patience, connections: self }
    }

    /// Looks for the cause of a stalled or rejected statement, in the background. The probe's login closes the
    /// connections to a former primary. It then ends abandoned transactions, whose waiters may occupy the whole pool.
    fn probe(&self) {
        let Ok(running) = Arc::clone(&self.0.probing).try_lock_owned() else { return };
        let connections = self.clone();
        tokio::spawn(async move {
            let result = match connections.0.pool.manager().create().await {
                Ok(client) => abandoned::terminate(connections.wrap(&client)).await.map_err(|it| it.to_string()),
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = result {
                tracing::debug!(%error, "probing the database failed");
            }
            drop(connections);
            tokio::time::sleep(PROBE_PAUSE).await;
            drop(running);
        });
    }

    /// Ends other hosts' [abandoned] transactions until the pool is dropped.
    pub(super) fn watch_for_abandoned_transactions(&self) {
        let (inner, interval) = (Arc::downgrade(&self.0), self.0.idle_limit / 2);
        tokio::spawn(async move {
            let mut was_denied = false;
            loop {
                tokio::time::sleep(interval).await;
                let Some(connections) = inner.upgrade().map(Self) else { return };
                // The pool's other users report an outage.
                let Ok(mut lease) = connections.lend().await else { continue };
                let result = abandoned::terminate(lease.connection()).await;
                lease.ended_well = result.is_ok();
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

    pub(crate) async fn lend(&self) -> Result<Lease, Error> {
        if let Some(error) = self.0.backoff.pending_error()
            && self.0.pool.status().size == 0
        {
            return Err(error);
        }
        match self.get().await {
            // It is only busy.
            Err(PoolError::Timeout(TimeoutType::Wait)) => {
                Err(Error::Unavailable("no connection to the database became free in time".to_owned()))
            }
            attempt => self.0.backoff.record(attempt.map(|object| self.leased(object)).map_err(open_error)),
        }
    }

    /// A connection of the pool. Where the server has none left for the pool to grow, one that comes back is waited for, here or in another
    /// host: a busy server is no outage.
    async fn get(&self) -> Result<Object, PoolError> {
        let inner = &self.0;
        let until = Instant::now() + inner.wait;
        loop {
            let is_over = Instant::now() >= until;
            let status = inner.pool.status();
            if is_over || status.available > 0 || self.may_grow(status.size) {
                match inner.pool.get().await {
                    Err(PoolError::Backend(error)) if error.is_full && !is_over => {
                        *inner.full.lock() = Some(Instant::now());
                        // A connection may have come back during the attempt.
                        continue;
                    }
                    Ok(object) if Object::metrics(&object).recycle_count > 0 => return Ok(object),
                    other => {
                        *inner.full.lock() = None;
                        return other;
                    }
                }
            }
            tokio::select! {
                () = inner.freed.notified() => {}
                () = tokio::time::sleep(FULL_PAUSE) => {}
            }
        }
    }

    /// While the server is full, one caller per pause tries to connect.
    fn may_grow(&self, size: usize) -> bool {
        let pause = if size == 0 { FULL_PAUSE } else { GROWTH_PAUSE.min(self.0.wait / 4) };
        match &mut *self.0.full.lock() {
            Some(asked) if asked.elapsed() < pause => return false,
            Some(asked) => *asked = Instant::now(),
            None => {}
        }
        true
    }

    fn leased(&self, object: Object) -> Lease {
        Lease { object: Some(object), ended_well: false, connections: self.clone() }
    }
}

fn open_error(error: PoolError) -> OpenError {
    match error {
        PoolError::Backend(failure) => failure.error,
        other => OpenError::Unavailable(other.to_string()),
    }
}

/// For as long as somebody has the connections.
async fn give_back_idle(connections: Weak<Inner>) {
    loop {
        tokio::time::sleep(IDLE / 4).await;
        let Some(inner) = connections.upgrade() else { return };
        inner.pool.retain(|_, metrics| metrics.last_used() < IDLE);
    }
}

/// Plans are cached. One made while a table is nearly empty, as the decisions and the outbox usually are, would scan
/// the table once per key all through the next burst. JIT is off because the penalty on a scan would trigger it.
pub(super) const STORE_PLANNER: &str = "SET enable_seqscan = off; SET jit = off";
/// For users' SQL, inside a transaction.
pub(super) const DEFAULT_PLANNER: &str = "SET LOCAL enable_seqscan TO DEFAULT; SET LOCAL jit TO DEFAULT";

/// What is set on every connection before its first call.
fn settings(options: &Options, idle_limit: Duration) -> String {
    let timeout = options.statement_timeout.as_millis();
    let search_path = options
        .schema
        .as_deref()
        .map(|name| format!("SET search_path = {}; ", super::sql::quoted(name)))
        .unwrap_or_default();
    // No other timeout ends a server process that is blocked sending rows to a frozen host.
    let send_limit =
        options.idle_limit.map(|limit| format!("SET tcp_user_timeout = {}; ", limit.as_millis())).unwrap_or_default();
    // Between statements a host may be uploading the next one. Migrations have no `idle_limit`, and may idle on purpose.
    let between_statements = options.idle_limit.map(|limit| limit.max(options.statement_timeout));
    let (keepalives, limits) = (abandoned::KEEPALIVES, abandoned::publish_limits(idle_limit, between_statements));
    // Nobody is told *done* before it is on the disk, whatever the database's or the user's default is; stronger settings stay. A temporary table, which a
    // handler can make by a SELECT, is found after the host's table of that name and not before it.
    format!(
        "{search_path}{send_limit}{keepalives}; {limits}; SET statement_timeout = {timeout}; SET {}; {STORE_PLANNER}; \
         SET default_transaction_isolation = 'read committed'; SET client_min_messages = 'warning'; SET standard_conforming_strings = on; \
         SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'; \
         SELECT set_config('search_path', current_setting('search_path') || ', pg_temp', false) WHERE current_schema() IS NOT NULL",
        end_of_idle(Some(idle_limit), options.statement_timeout, Duration::ZERO)
    )
}

/// The setting that ends a transaction in which nothing happens, for one that may do so for this long: a host that hangs in the middle of one must not hold
/// its locks for ever.
pub(crate) fn end_of_idle(limit: Option<Duration>, statement_timeout: Duration, may_idle: Duration) -> String {
    let time = limit.unwrap_or(may_idle + statement_timeout * 2);
    format!("idle_in_transaction_session_timeout = {}", time.as_millis().min(i32::MAX as u128))
}

/// Errors of opening, and of the calls that it makes.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum OpenFault {
    Open(#[from] OpenError),
    Fault(#[from] Fault),
}

/// A connection that is lent. Unless its call ended well it is closed when it comes back.
pub(crate) struct Lease {
    object: Option<Object>,
    pub(crate) ended_well: bool,
    connections: Connections,
}

impl Lease {
    pub(crate) fn connection(&self) -> Connection<'_> {
        self.connections.wrap(self.object.as_ref().expect("it is there until it is dropped"))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        match self.object.take() {
            Some(object) if !self.ended_well => drop(Object::take(object)),
            // Back into the pool.
            object => drop(object),
        }
        self.connections.0.freed.notify_one();
    }
}

/// What of its transaction a list of statements is sent with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Around {
    Begin,
    Nothing,
    Commit,
    Both,
}

/// A value for a place of a statement.
pub(crate) type Value<'a> = Box<dyn ToSql + Sync + Send + 'a>;

/// A statement and its values.
pub(crate) struct Step<'a> {
    pub(crate) sql: &'static str,
    pub(crate) values: Vec<Value<'a>>,
}

impl Step<'_> {
    /// Precedes statements with this many bytes of values. The server counts the time in which it receives them as
    /// idle, so a large upload gets as long as a statement.
    pub(crate) fn allow_upload(bytes: usize) -> Option<Self> {
        const SQL: &str = "SELECT set_config(name, (extract(epoch FROM greatest(current_setting(name)::interval, \
             current_setting('statement_timeout')::interval)) * 1000)::bigint::text, true) \
             FROM (VALUES ('idle_in_transaction_session_timeout')) AS s(name)";
        (bytes > 128 << 10).then(|| Self { sql: SQL, values: Vec::new() })
    }
}

/// One column of some rows, as an array parameter.
pub(crate) fn column<'a, R: Copy, T: ToSql + Sync + Send + 'a>(rows: &[R], get: impl Fn(R) -> T) -> Value<'a> {
    Box::new(rows.iter().copied().map(get).collect::<Vec<T>>())
}

/// Values as the driver takes them.
pub(crate) fn borrowed<'v>(values: &'v [Value<'_>]) -> Vec<&'v (dyn ToSql + Sync)> {
    values.iter().map(|value| &**value as &(dyn ToSql + Sync)).collect()
}

/// Futures that are polled in their order, for statements that must be sent in theirs: the helpers for many futures promise no order.
struct InOrder<F: Future>(Vec<Pin<Box<MaybeDone<F>>>>);

impl<F: Future> InOrder<F> {
    fn new(futures: impl Iterator<Item = F>) -> Self {
        Self(futures.map(|future| Box::pin(maybe_done(future))).collect())
    }
}

impl<F: Future> Future for InOrder<F> {
    type Output = Vec<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut ready = true;
        for future in &mut self.0 {
            ready &= future.as_mut().poll(context).is_ready();
        }
        if !ready {
            return Poll::Pending;
        }
        let take = |future: &mut Pin<Box<MaybeDone<F>>>| future.as_mut().take_output().expect("all have ended");
        Poll::Ready(self.0.iter_mut().map(take).collect())
    }
}

/// A connection for one call.
#[derive(Clone, Copy)]
pub(crate) struct Connection<'c> {
    client: &'c ClientWrapper,
    connections: &'c Connections,
    patience: Duration,
}

impl Connection<'_> {
    pub(crate) fn client(&self) -> &ClientWrapper {
        self.client
    }

    pub(crate) fn patience(&self) -> Duration {
        self.patience
    }

    /// The same, which waits for answers as long as this. The server has a time-out of its own.
    pub(crate) fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    pub(crate) async fn rows(&self, sql: &str, values: Values<'_>) -> Result<Vec<Row>, Fault> {
        self.bounded(async {
            let statement = self.client.prepare_cached(sql).await?;
            self.client.query(&statement, values).await
        })
        .await
    }

    pub(crate) async fn row(&self, sql: &str, values: Values<'_>) -> Result<Option<Row>, Fault> {
        Ok(self.rows(sql, values).await?.into_iter().next())
    }

    /// Answers how many rows it changed.
    pub(crate) async fn execute(&self, sql: &str, values: Values<'_>) -> Result<u64, Fault> {
        self.bounded(async {
            let statement = self.client.prepare_cached(sql).await?;
            self.client.execute(&statement, values).await
        })
        .await
    }

    /// The statements one after another, sent together: one round trip. Where one fails the others of its transaction do too, and the first error is
    /// told. `around`: what of a transaction is sent with them.
    pub(crate) async fn together(&self, around: Around, steps: &[Step<'_>]) -> Result<Vec<Vec<Row>>, Fault> {
        // First all are prepared, for the answers to be waited for only once all are on their way, and in this order.
        let mut statements = Vec::with_capacity(steps.len());
        for step in steps {
            statements.push(self.bounded(self.client.prepare_cached(step.sql)).await?);
        }
        let begin = async {
            if matches!(around, Around::Begin | Around::Both) {
                self.client.batch_execute("BEGIN").await
            } else {
                Ok(())
            }
        };
        let commit = async {
            if matches!(around, Around::Commit | Around::Both) {
                self.client.batch_execute("COMMIT").await
            } else {
                Ok(())
            }
        };
        let values: Vec<Vec<&(dyn ToSql + Sync)>> = steps.iter().map(|step| borrowed(&step.values)).collect();
        let queries = values.iter().zip(&statements).map(|(values, statement)| self.client.query(statement, values));
        let all = async {
            // Polled, and so sent, in this order; the list keeps to it as well.
            let (begun, answers, committed) = tokio::join!(biased; begin, InOrder::new(queries), commit);
            begun?;
            let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
            committed?;
            Ok(answers)
        };
        self.bounded(all).await
    }

    /// Statements without values.
    pub(crate) async fn batch(&self, sql: &str) -> Result<(), Fault> {
        self.bounded(self.client.batch_execute(sql)).await
    }

    pub(crate) async fn begin(&self) -> Result<(), Fault> {
        self.batch("BEGIN").await
    }

    async fn bounded<T>(&self, work: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T, Fault> {
        let (mut work, mut waited) = (std::pin::pin!(work), Duration::ZERO);
        while waited < self.patience {
            // The probes become rare during a long statement, such as a migration.
            let step = self.connections.0.probe_after.max(waited / 4).min(self.patience - waited);
            if let Ok(result) = tokio::time::timeout(step, &mut work).await {
                return result.map_err(|error| self.fault(error));
            }
            self.connections.probe();
            waited += step;
        }
        Err(Fault::NoAnswer)
    }

    fn fault(&self, error: tokio_postgres::Error) -> Fault {
        if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
            self.connections.probe();
        }
        // The engine's statements abort a transaction with these codes.
        match error.code().map(SqlState::code) {
            Some("SP001") => Error::Fenced.into(),
            Some("SP002") => Error::StateConflict.into(),
            _ => driver_fault(error),
        }
    }
}

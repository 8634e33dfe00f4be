//! The connections: how one is made, lent and given back.
//!
//! A call runs in a task of its own, so it goes on to its end when its caller goes away. A connection whose call did not end well is closed, never
//! lent again: nobody knows what is still on its way, or whether a transaction is open (A31). The places of the pool are permits of a semaphore,
//! which a waiter that goes away does not take with it (A32).

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_sql::{
    common::{fault::TRIES, row::Row},
    pool::{self, Backoff, IDLE},
    rotation::Rotating,
};
use sprag_store::Error;
use tiberius::{Client, Query};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::timeout,
};
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

use crate::{
    fault::{Fault, NO_TRANSACTION, NoConnection, Peer, SqlServerFault as _, driver_fault},
    login::Login,
    options::{OpenError, Options},
    script::{Names, Script, convert, together},
    wire::{Pulse, Wire},
};

/// How long a response may take beyond the statement timeout, so that the server's own timeout error arrives first.
const RESPONSE_GRACE: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Connections(Arc<Inner>);

struct Inner {
    login: Rotating<Login>,
    names: Names,
    peer: Peer,
    room: Arc<Semaphore>,
    open: Mutex<Open>,
    /// A connection has come back, or is lost.
    freed: Notify,
    statement_timeout: Duration,
    connect_timeout: Duration,
    backoff: Backoff,
}

/// The connections that will be free in a moment, and those that are.
#[derive(Default)]
struct Open {
    /// Lent for a call. A run keeps its own for as long as it likes.
    in_calls: usize,
    /// Since when nobody uses each; the last one that came back is the first to go out.
    idle: Vec<(Instant, Connection)>,
}

impl Open {
    /// An idle connection counts too: a call may end while a new connection is being refused.
    fn has_reusable(&self) -> bool {
        self.in_calls > 0 || !self.idle.is_empty()
    }
}

pub(crate) const BEGIN: &str = "BEGIN TRANSACTION";

impl Connections {
    pub(crate) fn new(options: &Options) -> Result<Self, OpenError> {
        pool::check_limits(options.pool_size, [options.statement_timeout, options.connect_timeout])
            .map_err(OpenError::Options)?;
        let names = Names::new(options)?;
        let login = Login::new(options.clone())?;
        let address = &login.address;
        let peer = Peer {
            at: address.at(),
            user: if options.tokens.is_some() { "Entra ID identity".to_owned() } else { address.user.clone() },
            database: address.database.clone().unwrap_or_else(|| "(the login's default)".to_owned()),
        };
        Ok(Self(Arc::new(Inner {
            login: Rotating::new(login, Some(options.url.reveal()), options.url_source.clone()),
            names,
            peer,
            room: Arc::new(Semaphore::new(options.pool_size)),
            open: Mutex::default(),
            freed: Notify::new(),
            statement_timeout: options.statement_timeout,
            connect_timeout: options.connect_timeout,
            backoff: Backoff::default(),
        })))
    }

    pub(crate) fn peer(&self) -> &Peer {
        &self.0.peer
    }

    /// Runs administrative work in the caller's own task.
    pub(crate) async fn open<T>(
        &self,
        work: impl for<'c> FnOnce(&'c mut Connection) -> BoxFuture<'c, Result<T, OpenFault>> + Send,
    ) -> Result<T, OpenError> {
        tokio::spawn(close_idle(Arc::downgrade(&self.0)));
        // The first token can take longer than a connection may.
        self.0.login.current().connector.authentication().await?;
        let permit = self.permit().await.map_err(|error| OpenError::Unavailable(error.to_string()))?;
        let connection = self.connect().await.map_err(|error| self.0.peer.no_connection(&error))?;
        let mut lease = self.leased(connection, permit);
        let result = work(lease.connection()).await;
        lease.ended_well = result.is_ok();
        result.map_err(|fault| match fault {
            OpenFault::Open(error) => error,
            OpenFault::Fault(fault) => match fault.tiberius() {
                Some(error) => self.0.peer.refused(error),
                None => OpenError::Unavailable(fault.into_error().to_string()),
            },
        })
    }

    async fn permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        match timeout(self.0.statement_timeout, Arc::clone(&self.0.room).acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) => Err(Error::Unavailable("the store is closed".to_owned())),
            Err(_) => Err(Error::Unavailable("no connection to the database became free in time".to_owned())),
        }
    }

    fn leased(&self, connection: Connection, permit: OwnedSemaphorePermit) -> Lease {
        Lease {
            connections: self.clone(),
            connection: Some(connection),
            ended_well: false,
            in_call: false,
            _permit: permit,
        }
    }

    /// One to hold for more than a call. Whoever has it says whether it ended well.
    pub(crate) async fn lend(&self) -> Result<Lease, Error> {
        let until = Instant::now() + self.0.statement_timeout;
        let permit = self.permit().await?;
        loop {
            if let Some(connection) = self.idle() {
                return Ok(self.leased(connection, permit));
            }
            let told = match self.0.backoff.pending_error() {
                Some(told) => told,
                None => match self.try_to_connect().await {
                    Ok(connection) => return Ok(self.leased(connection, permit)),
                    Err(told) => told,
                },
            };
            // One that a call has will be free soon, however it is with new ones.
            if !self.0.open.lock().has_reusable() || Instant::now() >= until {
                return Err(told);
            }
            let _either_way = timeout(pool::MIN_BACKOFF, self.0.freed.notified()).await;
        }
    }

    async fn try_to_connect(&self) -> Result<Connection, Error> {
        self.0.backoff.record(self.connect().await.map_err(|error| self.0.peer.no_connection(&error)))
    }

    /// A connection that waits to be used, passing over those whose server has hung up.
    fn idle(&self) -> Option<Connection> {
        let idle = &mut self.0.open.lock().idle;
        std::iter::from_fn(|| idle.pop()).map(|(_, connection)| connection).find(|it| it.pulse.beats())
    }

    async fn connect(&self) -> Result<Connection, NoConnection> {
        let current = self.0.login.current();
        let rotated = self.0.login.try_changed(&current, |new| async move {
            self.connect_as(&new.connector).await.map_err(|error| self.0.peer.no_connection(&error).to_string())
        });
        match rotated.await {
            Some(connection) => Ok(connection),
            None => self.connect_as(&current.connector).await,
        }
    }

    async fn connect_as(&self, login: &Login) -> Result<Connection, NoConnection> {
        let connecting = async {
            let mut connection = self.connection(login.connect().await?);
            connection.settle().await.map(|()| connection)
        };
        let limit = login.address.connect_timeout.unwrap_or(self.0.connect_timeout);
        timeout(limit, connecting).await.unwrap_or(Err(NoConnection::TimedOut))
    }

    fn connection(&self, (client, pulse): (Client<Wire>, Pulse)) -> Connection {
        Connection {
            client,
            pulse,
            names: self.0.names.clone(),
            patience: self.0.statement_timeout + self.0.connect_timeout.min(RESPONSE_GRACE),
            in_transaction: false,
            is_other: false,
            lock_time: self.0.statement_timeout.as_millis().min(i32::MAX as u128),
            bounds_locks: true,
        }
    }
}

/// For as long as somebody has the connections.
async fn close_idle(connections: Weak<Inner>) {
    loop {
        tokio::time::sleep(IDLE / 4).await;
        let Some(inner) = connections.upgrade() else { return };
        inner.open.lock().idle.retain(|(since, _)| since.elapsed() < IDLE);
    }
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
    connections: Connections,
    connection: Option<Connection>,
    pub(crate) ended_well: bool,
    in_call: bool,
    _permit: OwnedSemaphorePermit,
}

impl Lease {
    pub(crate) fn for_a_call(mut self) -> Self {
        self.connections.0.open.lock().in_calls += 1;
        self.in_call = true;
        self
    }

    pub(crate) fn connection(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("it is there until it is dropped")
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let clean = self.connection.take().filter(|it| self.ended_well && it.is_clean());
        let mut open = self.connections.0.open.lock();
        open.in_calls -= usize::from(self.in_call);
        open.idle.extend(clean.map(|connection| (Instant::now(), connection)));
        drop(open);
        self.connections.0.freed.notify_one();
    }
}

/// A connection for one call at a time.
pub(crate) struct Connection {
    client: Client<Wire>,
    pulse: Pulse,
    names: Names,
    /// Longest wait for the answer to one statement.
    patience: Duration,
    in_transaction: bool,
    /// It acts as the user of handlers.
    is_other: bool,
    /// Longest wait for a lock, in milliseconds.
    lock_time: u128,
    /// The server knows such a bound.
    bounds_locks: bool,
}

impl Connection {
    /// The next call may have it.
    fn is_clean(&self) -> bool {
        !self.in_transaction && !self.is_other
    }

    /// The statement that bounds waits for locks by these milliseconds, or by the store's own time. Empty where the server knows none.
    pub(crate) fn bound_of_locks(&self, milliseconds: Option<u128>) -> String {
        match self.bounds_locks {
            true => format!("SET LOCK_TIMEOUT {}; ", milliseconds.unwrap_or(self.lock_time)),
            false => String::new(),
        }
    }

    /// It acts as somebody else from here on, until [`Self::is_itself`].
    pub(crate) fn is_somebody_else(&mut self) {
        self.is_other = true;
    }

    pub(crate) fn is_itself(&mut self) {
        self.is_other = false;
    }

    /// For statements whose rows are read one by one. The caller bounds their time.
    pub(crate) fn client(&mut self) -> &mut Client<Wire> {
        &mut self.client
    }

    pub(crate) fn names(&self) -> Names {
        self.names.clone()
    }

    /// What is set on every connection before its first call.
    async fn settle(&mut self) -> Result<(), NoConnection> {
        self.set("SET TRANSACTION ISOLATION LEVEL READ COMMITTED", true).await?;
        // Whatever the server's default is: how many rows went is read from the answers.
        self.set("SET NOCOUNT OFF", false).await?;
        // The server names what it waited for; where it knows no such setting, our own clock ends the wait.
        self.bounds_locks = self.set(&format!("SET LOCK_TIMEOUT {}", self.lock_time), false).await?;
        Ok(())
    }

    /// False: the server does not know this setting, and it is not `needed`.
    async fn set(&mut self, text: &str, needed: bool) -> Result<bool, NoConnection> {
        match self.batch(text).await {
            Ok(()) => Ok(true),
            Err(fault) if !needed && fault.number().is_some() => {
                tracing::debug!(%fault, "a setting that the database does not know");
                Ok(false)
            }
            Err(fault) => Err(fault.tiberius().map_or(NoConnection::TimedOut, |error| error.clone().into())),
        }
    }

    /// The rows of all answers, one after another.
    pub(crate) async fn rows(&mut self, script: Script<'_>) -> Result<Vec<Row>, Fault> {
        let mut tries = 1;
        loop {
            match self.rows_once(&script).await {
                // Outside of a transaction a statement that lost has had no effect (P4).
                Err(fault) if fault.may_be_repeated() && !self.in_transaction && tries < TRIES => tries += 1,
                other => return other,
            }
        }
    }

    /// Runs the scripts in order, in as few round trips as their values allow.
    pub(crate) async fn all_rows(&mut self, scripts: Vec<Script<'_>>) -> Result<Vec<Row>, Fault> {
        let mut rows = Vec::new();
        for script in together(scripts) {
            rows.extend(self.rows(script).await?);
        }
        Ok(rows)
    }

    async fn rows_once(&mut self, script: &Script<'_>) -> Result<Vec<Row>, Fault> {
        let query = query(script);
        let client = &mut self.client;
        bounded(self.patience, async { query.query(client).await?.into_results().await })
            .await
            .map(|answers| answers.into_iter().flatten().map(convert).collect())
    }

    pub(crate) async fn row(&mut self, script: Script<'_>) -> Result<Option<Row>, Fault> {
        Ok(self.rows(script).await?.into_iter().next())
    }

    /// Answers how many rows it changed.
    pub(crate) async fn execute(&mut self, script: Script<'_>) -> Result<u64, Fault> {
        let mut tries = 1;
        loop {
            let query = query(&script);
            let client = &mut self.client;
            match bounded(self.patience, async { Ok(query.execute(client).await?.total()) }).await {
                Err(fault) if fault.may_be_repeated() && !self.in_transaction && tries < TRIES => tries += 1,
                other => return other,
            }
        }
    }

    /// Statements without values, as a batch: what begins or ends a transaction, and what makes tables.
    pub(crate) async fn batch(&mut self, text: &str) -> Result<(), Fault> {
        self.batch_within(self.patience, text).await
    }

    /// The same for what goes over a whole table.
    pub(crate) async fn long_batch(&mut self, text: &str) -> Result<(), Fault> {
        self.batch_within(sprag_sql::MIGRATION_TIMEOUT, text).await
    }

    async fn batch_within(&mut self, time: Duration, text: &str) -> Result<(), Fault> {
        let client = &mut self.client;
        bounded(time, async { client.simple_query(text).await?.into_results().await }).await.map(drop)
    }

    /// The last row of a batch's answers.
    pub(crate) async fn batch_row(&mut self, text: &str) -> Result<Option<Row>, Fault> {
        let client = &mut self.client;
        let answers = bounded(self.patience, async { client.simple_query(text).await?.into_results().await }).await?;
        Ok(answers.into_iter().flatten().next_back().map(convert))
    }

    pub(crate) async fn begin(&mut self) -> Result<(), Fault> {
        self.in_transaction = true;
        self.batch(BEGIN).await
    }

    /// From here on a transaction is open, or may be: a batch of the caller's begins it with [`BEGIN`].
    pub(crate) fn begins(&mut self) {
        self.in_transaction = true;
    }

    /// Also where there is no transaction: the loser of a deadlock has none any more.
    pub(crate) async fn roll_back(&mut self) -> Result<(), Fault> {
        match self.batch("ROLLBACK TRANSACTION").await {
            Err(fault) if fault.number() != Some(NO_TRANSACTION) => Err(fault),
            _ => {
                self.in_transaction = false;
                Ok(())
            }
        }
    }

    /// Ends the transaction as the work in it ended. A COMMIT without an answer says nothing about whether it took place (P5).
    pub(crate) async fn end<T>(&mut self, result: Result<T, Fault>) -> Result<T, Fault> {
        let result = match result {
            Ok(value) => self.batch("COMMIT TRANSACTION").await.map(|()| value),
            Err(fault) => Err(fault),
        };
        match result {
            Ok(value) => {
                self.in_transaction = false;
                Ok(value)
            }
            Err(fault) if fault.may_be_repeated() || fault.leaves_connection_clean() => {
                self.roll_back().await?;
                Err(fault)
            }
            // The connection is closed, and with it goes the transaction.
            Err(fault) => Err(fault),
        }
    }
}

fn query<'a>(script: &Script<'a>) -> Query<'a> {
    let mut query = Query::new(script.text.clone());
    query.bind_iter(script.values.iter().cloned());
    query
}

/// The driver's own events are not for our log: they hold what the server says, and that may hold values.
async fn bounded<T>(
    patience: Duration,
    work: impl Future<Output = Result<T, tiberius::error::Error>> + Send,
) -> Result<T, Fault> {
    match timeout(patience, work.with_subscriber(NoSubscriber::default())).await {
        Ok(result) => result.map_err(driver_fault),
        Err(_) => Err(Fault::NoAnswer),
    }
}

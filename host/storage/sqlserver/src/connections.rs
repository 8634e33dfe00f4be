//! Runs statements on one connection, each within a time limit, and tracks its transaction.

use std::time::Duration;

use sprag_sql::common::{fault::TRIES, row::Row};
use tiberius::{Client, Query};
use tokio::time::timeout;
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

use crate::{
    fault::{Fault, NO_TRANSACTION, NoConnection, SqlServerFault as _, driver_fault},
    options::{OpenError, Options},
    script::{Names, Script, convert, together},
    wire::{Pulse, Wire},
};

/// How long a response may take beyond the statement timeout, so that the server's own timeout error arrives first.
const RESPONSE_GRACE: Duration = Duration::from_secs(5);

pub(crate) const BEGIN: &str = "BEGIN TRANSACTION";

/// A failure of administrative work.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum OpenFault {
    Open(#[from] OpenError),
    Fault(#[from] Fault),
}

/// A connection for one call at a time.
pub(crate) struct Connection {
    client: Client<Wire>,
    pulse: Pulse,
    names: Names,
    /// The longest wait for the response to one statement.
    patience: Duration,
    in_transaction: bool,
    /// It acts as the user of handlers.
    is_impersonating: bool,
    /// Longest wait for a lock, in milliseconds.
    lock_time: u128,
    /// The server supports `SET LOCK_TIMEOUT`.
    bounds_locks: bool,
}

impl Connection {
    /// Prepares a connection that has logged in.
    pub(crate) async fn new(
        (client, pulse): (Client<Wire>, Pulse),
        names: Names,
        options: &Options,
    ) -> Result<Self, NoConnection> {
        let patience = options.statement_timeout + options.connect_timeout.min(RESPONSE_GRACE);
        let lock_time = options.statement_timeout.as_millis().min(i32::MAX as u128);
        let mut new = Self {
            client,
            pulse,
            names,
            patience,
            in_transaction: false,
            is_impersonating: false,
            lock_time,
            bounds_locks: true,
        };
        new.set("SET TRANSACTION ISOLATION LEVEL READ COMMITTED", true).await?;
        // The store reads row counts from the responses, whatever the server's default is.
        new.set("SET NOCOUNT OFF", false).await?;
        // The server's error names what it waited for. Without this setting, the host's own timeout ends the wait.
        new.bounds_locks = new.set(&format!("SET LOCK_TIMEOUT {lock_time}"), false).await?;
        Ok(new)
    }

    /// It acts as the store's user and has no open transaction.
    pub(crate) fn is_clean(&self) -> bool {
        !self.in_transaction && !self.is_impersonating
    }

    /// For an idle connection: the server has neither closed it nor sent anything.
    pub(crate) fn is_alive(&self) -> bool {
        self.pulse.beats()
    }

    /// The statement that sets the lock timeout, by default to the store's. Empty if the server does not support it.
    pub(crate) fn bound_of_locks(&self, milliseconds: Option<u128>) -> String {
        match self.bounds_locks {
            true => format!("SET LOCK_TIMEOUT {}; ", milliseconds.unwrap_or(self.lock_time)),
            false => String::new(),
        }
    }

    /// Sets the lock timeout, by default to the store's, if the server supports it.
    pub(crate) async fn set_lock_timeout(&mut self, timeout: Option<Duration>) -> Result<(), Fault> {
        let setting = self.bound_of_locks(timeout.map(|timeout| timeout.as_millis()));
        if setting.is_empty() { Ok(()) } else { self.batch(setting.trim_end_matches("; ")).await }
    }

    pub(crate) fn set_impersonating(&mut self, is_impersonating: bool) {
        self.is_impersonating = is_impersonating;
    }

    /// For statements whose rows are read one by one. The caller bounds their time.
    pub(crate) fn client(&mut self) -> &mut Client<Wire> {
        &mut self.client
    }

    pub(crate) fn names(&self) -> Names {
        self.names.clone()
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

    /// The rows of all result sets.
    pub(crate) async fn rows(&mut self, script: Script<'_>) -> Result<Vec<Row>, Fault> {
        let mut tries = 1;
        loop {
            let (query, client) = (self.query(&script), &mut self.client);
            match bounded(self.patience, async { query.query(client).await?.into_results().await }).await {
                // Outside a transaction, a statement that lost a conflict has had no effect.
                Err(fault) if fault.may_be_repeated() && !self.in_transaction && tries < TRIES => tries += 1,
                result => return Ok(result?.into_iter().flatten().map(convert).collect()),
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

    fn query<'a>(&self, script: &Script<'a>) -> Query<'a> {
        let mut query = Query::new(self.names.fill(&script.text));
        query.bind_iter(script.values.iter().cloned());
        query
    }

    pub(crate) async fn row(&mut self, script: Script<'_>) -> Result<Option<Row>, Fault> {
        Ok(self.rows(script).await?.into_iter().next())
    }

    /// Returns the number of changed rows.
    pub(crate) async fn execute(&mut self, script: Script<'_>) -> Result<u64, Fault> {
        let mut tries = 1;
        loop {
            let (query, client) = (self.query(&script), &mut self.client);
            match bounded(self.patience, async { Ok(query.execute(client).await?.total()) }).await {
                Err(fault) if fault.may_be_repeated() && !self.in_transaction && tries < TRIES => tries += 1,
                other => return other,
            }
        }
    }

    /// Runs statements without parameters as a batch, as transaction control and DDL require.
    pub(crate) async fn batch(&mut self, text: &str) -> Result<(), Fault> {
        self.batch_within(self.patience, text).await.map(drop)
    }

    /// The same for statements that may scan a whole table.
    pub(crate) async fn long_batch(&mut self, text: &str) -> Result<(), Fault> {
        self.batch_within(sprag_sql::MIGRATION_TIMEOUT, text).await.map(drop)
    }

    async fn batch_within(&mut self, time: Duration, text: &str) -> Result<Vec<Vec<tiberius::Row>>, Fault> {
        let client = &mut self.client;
        bounded(time, async { client.simple_query(text).await?.into_results().await }).await
    }

    /// The last row that a batch returns.
    pub(crate) async fn batch_row(&mut self, text: &str) -> Result<Option<Row>, Fault> {
        Ok(self.batch_within(self.patience, text).await?.into_iter().flatten().next_back().map(convert))
    }

    pub(crate) async fn begin(&mut self) -> Result<(), Fault> {
        self.in_transaction = true;
        self.batch(BEGIN).await
    }

    /// Call this before sending a batch that contains [`BEGIN`].
    pub(crate) fn begins(&mut self) {
        self.in_transaction = true;
    }

    /// Also succeeds without a transaction, which the victim of a deadlock no longer has.
    pub(crate) async fn roll_back(&mut self) -> Result<(), Fault> {
        match self.batch("ROLLBACK TRANSACTION").await {
            Err(fault) if fault.number() != Some(NO_TRANSACTION) => Err(fault),
            _ => {
                self.in_transaction = false;
                Ok(())
            }
        }
    }

    /// Commits on `Ok`, and otherwise rolls back. A COMMIT without a response may have taken place.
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
            // Closing the connection rolls back.
            Err(fault) => Err(fault),
        }
    }
}

/// Drops the driver's log events, because the server's messages can contain data.
async fn bounded<T>(
    patience: Duration,
    work: impl Future<Output = Result<T, tiberius::error::Error>> + Send,
) -> Result<T, Fault> {
    match timeout(patience, work.with_subscriber(NoSubscriber::default())).await {
        Ok(result) => result.map_err(driver_fault),
        Err(_) => Err(Fault::NoAnswer),
    }
}

//! Handlers' SQL transactions. A run holds one connection from its first statement to its commit, unless it has
//! only read when it sends a request.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use sprag_core::{
    ids::EndpointName,
    sql::{Rows, Statement, StatementError, TransactionId},
    sql_savepoints::{Command, Savepoints},
};
use sprag_macros::async_trait;
use sprag_store::{Error, Sql, Suspension, Written, snapshot::Snapshot};
use tokio::sync::Semaphore;

use super::{
    link::Link,
    permits::{RunPermit, RunPermits},
};
use crate::common::{fault::Fault, write::Prepared};

/// Starts transactions that cannot reach the store's tables.
#[async_trait]
pub trait HandlerRole: Send + Sync {
    /// Rejects a statement without asking the server.
    fn check(&self, statement: &Statement) -> Result<(), StatementError>;

    /// How often an open transaction must show the server that its host is alive.
    fn ping_interval(&self) -> Option<Duration> {
        None
    }

    /// The transaction may be idle for `run_time`.
    async fn begin(self: Arc<Self>, run_time: Duration) -> Result<Box<dyn OpenTransaction>, StatementError>;
}

/// Dropping it closes the connection, which rolls back.
#[async_trait]
pub trait OpenTransaction: Send + 'static {
    async fn statement(&mut self, statement: &Statement) -> Result<Rows, StatementError>;

    /// See [`HandlerRole::ping_interval`].
    async fn ping(&mut self) -> Result<(), StatementError> {
        Ok(())
    }

    /// Whether it has no writes, locks or settings, so that the run could continue in a new transaction.
    fn is_stateless(&self) -> bool {
        false
    }

    /// Continues a [stateless](Self::is_stateless) transaction that was rolled back while it had savepoints.
    fn inherit(&mut self, _savepoints: Savepoints) {}

    async fn roll_back(self: Box<Self>);

    /// Switches back to the store's user, with the transaction still open.
    async fn leave_role(self: Box<Self>) -> Result<Link, Fault>;

    /// Leaves the role. A dialect can also try to commit `write` in the same round trip.
    async fn hand_over(self: Box<Self>, _write: &Prepared) -> Result<(Link, Handover), Fault> {
        Ok((self.leave_role().await?, Handover::Open))
    }

    /// Distinguishes the handler's own failures at commit from outages.
    fn commit_error(&self) -> fn(Fault) -> Error;
}

/// The state of a handler's transaction when the store takes over its connection.
pub enum Handover {
    Open,
    Committed,
    /// The message is a duplicate, or the run has read outdated state.
    RolledBack,
}

/// Starts the read-only transactions of queries.
#[async_trait]
pub trait SnapshotSource: Send + Sync {
    /// `None`: no connection was free until `deadline`.
    ///
    /// Queries also count against `run_permits`, so that they leave the connections that runs may not hold.
    async fn open(
        &self,
        endpoint: &EndpointName,
        deadline: Instant,
        run_permits: Option<&Arc<Semaphore>>,
    ) -> Result<Option<Box<dyn Snapshot>>, Error>;
}

pub(super) struct Transactions {
    role: Arc<dyn HandlerRole>,
    next: AtomicU64,
    open: Mutex<HashMap<TransactionId, Entry>>,
    pub(super) permits: RunPermits,
}

pub(super) struct Entry {
    endpoint: EndpointName,
    /// `None` while the transaction is suspended.
    slot: Option<Slot>,
    /// The names of the handler's savepoints, which outlast a suspension.
    savepoints: Savepoints,
    /// As of its last statement. It is outside the slot, which a ping can have locked.
    is_stateless: bool,
}

type Slot = Arc<tokio::sync::Mutex<Transaction>>;

struct Transaction {
    /// `None` before the first statement. An error stays, so that the run cannot commit as if it had used no SQL.
    stage: Option<Result<Box<dyn OpenTransaction>, StatementError>>,
    inherited: Savepoints,
    _permit: RunPermit,
}

impl Transactions {
    pub(super) fn new(role: Arc<dyn HandlerRole>, pool_size: usize, endpoints: usize) -> Self {
        let permits = RunPermits::new(pool_size, endpoints);
        Self { role, next: AtomicU64::new(1), open: Mutex::default(), permits }
    }

    pub(super) fn take(&self, id: TransactionId) -> Option<Entry> {
        self.open.lock().remove(&id)
    }

    fn with_entry<T>(&self, id: TransactionId, access: impl FnOnce(&mut Entry) -> T) -> Result<T, StatementError> {
        let ended = || StatementError::Over("the transaction has ended".to_owned());
        self.open.lock().get_mut(&id).map(access).ok_or_else(ended)
    }

    async fn new_slot(&self, endpoint: &EndpointName, inherited: Savepoints) -> Slot {
        let permit = sprag_clock::queued(self.permits.acquire(endpoint)).await;
        let slot: Slot = Arc::new(Transaction { stage: None, inherited, _permit: permit }.into());
        if let Some(interval) = self.role.ping_interval() {
            tokio::spawn(keep_alive(Arc::downgrade(&slot), interval));
        }
        slot
    }

    async fn resume(&self, id: TransactionId) -> Result<Slot, StatementError> {
        let (endpoint, savepoints) = self.with_entry(id, |entry| (entry.endpoint.clone(), entry.savepoints.clone()))?;
        let slot = self.new_slot(&endpoint, savepoints).await;
        self.with_entry(id, |entry| Arc::clone(entry.slot.get_or_insert(slot)))
    }

    async fn execute(&self, id: TransactionId, slot: Slot, statement: Statement) -> Result<Rows, StatementError> {
        self.with_entry(id, |entry| entry.is_stateless = false)?;
        let role = Arc::clone(&self.role);
        // A separate task finishes the statement even if the run is stopped.
        let task = tokio::spawn(async move {
            let Transaction { stage, inherited, .. } = &mut *slot.lock().await;
            let stage = match stage {
                Some(stage) => stage,
                none => none.insert(role.begin(statement.run_time).await),
            };
            let open = stage.as_mut().map_err(|error| error.clone())?;
            if !inherited.is_empty() {
                open.inherit(std::mem::take(inherited));
            }
            let result = open.statement(&statement).await;
            if let Some(error) = result.as_ref().err().filter(|error| is_over(error)) {
                *stage = Err(error.clone());
            }
            Ok((result?, stage.as_ref().is_ok_and(|open| open.is_stateless())))
        });
        let aborted = |error| Err(StatementError::Unavailable(format!("the statement was aborted: {error}")));
        let (rows, is_stateless) = task.await.unwrap_or_else(aborted)?;
        self.with_entry(id, |entry| entry.is_stateless = is_stateless)?;
        Ok(rows)
    }
}

fn roll_back(slot: Option<Slot>) {
    // Without a runtime, dropping the slot closes the connection.
    let (Some(slot), Ok(runtime)) = (slot, tokio::runtime::Handle::try_current()) else { return };
    runtime.spawn(async move {
        if let Some(Ok(open)) = slot.lock().await.stage.take() {
            open.roll_back().await;
        }
    });
}

/// Commits the transaction with `write`. `None`: the server has no open transaction, and nothing was written.
pub(super) async fn commit(entry: Entry, write: &Prepared) -> Result<Option<Written>, Error> {
    let Some(slot) = entry.slot else { return Ok(None) };
    let open = match slot.lock().await.stage.take() {
        None => return Ok(None),
        Some(Err(StatementError::Conflict)) => return Err(Error::StateConflict),
        Some(Err(StatementError::Unavailable(text))) => return Err(Error::Unavailable(text)),
        Some(Err(error)) => return Err(Error::Refused(error.to_string())),
        Some(Ok(open)) => open,
    };
    let to_error = open.commit_error();
    let (mut link, handover) = open.hand_over(write).await.map_err(to_error)?;
    let written = match handover {
        Handover::Open => super::commit::with_handler_sql(&mut link, write).await.map_err(to_error)?,
        Handover::Committed => Written::Done,
        Handover::RolledBack => super::commit::without_handler_sql(&mut link, write).await.map_err(to_error)?,
    };
    link.recycle();
    Ok(Some(written))
}

async fn keep_alive(slot: Weak<tokio::sync::Mutex<Transaction>>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(slot) = slot.upgrade() else { return };
        let stage = &mut slot.lock().await.stage;
        if let Some(Ok(open)) = stage
            && let Err(error) = open.ping().await
        {
            *stage = Some(Err(error));
        }
    }
}

/// Whether the error ends the transaction.
pub fn is_over(error: &StatementError) -> bool {
    use StatementError as E;
    matches!(error, E::Over(_) | E::Aborted(_) | E::Conflict | E::Unavailable(_))
}

#[async_trait]
impl Sql for Transactions {
    async fn begin(&self, endpoint: &EndpointName) -> Result<TransactionId, StatementError> {
        let slot = Some(self.new_slot(endpoint, Savepoints::default()).await);
        let entry = Entry { endpoint: endpoint.clone(), slot, savepoints: Savepoints::default(), is_stateless: false };
        let id = TransactionId(self.next.fetch_add(1, Relaxed));
        self.open.lock().insert(id, entry);
        Ok(id)
    }

    async fn statement(&self, id: TransactionId, statement: Statement) -> Result<Rows, StatementError> {
        self.role.check(&statement)?;
        let command = Command::of(&statement);
        let rows = match self.with_entry(id, |entry| entry.slot.clone())? {
            Some(slot) => self.execute(id, slot, statement).await?,
            // A suspended transaction has nothing to undo.
            None if command.is_some() => Rows::default(),
            None => self.execute(id, self.resume(id).await?, statement).await?,
        };
        if let Some(command) = command {
            self.with_entry(id, |entry| entry.savepoints.apply(command))??;
        }
        Ok(rows)
    }

    fn suspend(&self, id: TransactionId) -> Suspension {
        let mut open = self.open.lock();
        let Some(entry) = open.get_mut(&id).filter(|entry| entry.is_stateless) else { return Suspension::Refused };
        roll_back(entry.slot.take());
        if !entry.savepoints.is_empty() {
            return Suspension::Suspended;
        }
        open.remove(&id);
        Suspension::Ended
    }

    fn roll_back(&self, id: TransactionId) {
        roll_back(self.take(id).and_then(|entry| entry.slot));
    }
}

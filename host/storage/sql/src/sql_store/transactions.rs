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
pub trait OpenTransaction: Send {
    async fn statement(&mut self, statement: &Statement) -> Result<Rows, StatementError>;

    /// See [`HandlerRole::ping_interval`].
    async fn ping(&mut self) -> Result<(), StatementError> {
        Ok(())
    }

    /// Whether it has no writes, locks or settings, so that the run could continue in a new transaction.
    fn is_stateless(&self) -> bool {
        false
    }

    async fn roll_back(self: Box<Self>);

    /// Switches back to the store's user, with the transaction still open.
    async fn leave_role(self: Box<Self>) -> Result<Link, Fault>;

    /// Distinguishes the handler's own failures at commit from outages.
    fn commit_error(&self) -> fn(Fault) -> Error;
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

struct Entry {
    slot: Slot,
    /// As of its last statement. It is outside the slot, which a ping can have locked.
    is_stateless: bool,
}

type Slot = Arc<tokio::sync::Mutex<Transaction>>;

pub(super) struct Transaction {
    /// `None` before the first statement. An error stays, so that the run cannot commit as if it had used no SQL.
    stage: Option<Result<Box<dyn OpenTransaction>, StatementError>>,
    _permit: RunPermit,
}

impl Transactions {
    pub(super) fn new(role: Arc<dyn HandlerRole>, pool_size: usize, endpoints: usize) -> Self {
        let permits = RunPermits::new(pool_size, endpoints);
        Self { role, next: AtomicU64::new(1), open: Mutex::default(), permits }
    }

    pub(super) fn take(&self, id: TransactionId) -> Option<Slot> {
        self.open.lock().remove(&id).map(|entry| entry.slot)
    }

    fn set_stateless(&self, id: TransactionId, is_stateless: bool) {
        self.open.lock().entry(id).and_modify(|entry| entry.is_stateless = is_stateless);
    }
}

/// Commits the transaction with `write`. `None`: the run executed no statement, and nothing was written.
pub(super) async fn commit(slot: Slot, write: &Prepared) -> Result<Option<Written>, Error> {
    let open = match slot.lock().await.stage.take() {
        None => return Ok(None),
        Some(Err(StatementError::Conflict)) => return Err(Error::StateConflict),
        Some(Err(StatementError::Unavailable(text))) => return Err(Error::Unavailable(text)),
        Some(Err(error)) => return Err(Error::Refused(error.to_string())),
        Some(Ok(open)) => open,
    };
    let to_error = open.commit_error();
    let mut link = open.leave_role().await.map_err(to_error)?;
    let written = super::commit::with_handler_sql(&mut link, write).await.map_err(to_error)?;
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
        let permit = sprag_clock::queued(self.permits.acquire(endpoint)).await;
        let id = TransactionId(self.next.fetch_add(1, Relaxed));
        let slot: Slot = Arc::new(Transaction { stage: None, _permit: permit }.into());
        if let Some(interval) = self.role.ping_interval() {
            tokio::spawn(keep_alive(Arc::downgrade(&slot), interval));
        }
        self.open.lock().insert(id, Entry { slot, is_stateless: false });
        Ok(id)
    }

    async fn statement(&self, id: TransactionId, statement: Statement) -> Result<Rows, StatementError> {
        self.role.check(&statement)?;
        self.set_stateless(id, false);
        let slot = self.open.lock().get(&id).map(|entry| Arc::clone(&entry.slot));
        let slot = slot.ok_or_else(|| StatementError::Over("the transaction has ended".to_owned()))?;
        let role = Arc::clone(&self.role);
        // A separate task finishes the statement even if the run is stopped.
        let task = tokio::spawn(async move {
            let mut transaction = slot.lock().await;
            let stage = match &mut transaction.stage {
                Some(stage) => stage,
                none => none.insert(role.begin(statement.run_time).await),
            };
            let result = stage.as_mut().map_err(|error| error.clone())?.statement(&statement).await;
            if let Some(error) = result.as_ref().err().filter(|error| is_over(error)) {
                *stage = Err(error.clone());
            }
            Ok((result?, stage.as_ref().is_ok_and(|open| open.is_stateless())))
        });
        let aborted = |error| Err(StatementError::Unavailable(format!("the statement was aborted: {error}")));
        let (rows, is_stateless) = task.await.unwrap_or_else(aborted)?;
        self.set_stateless(id, is_stateless);
        Ok(rows)
    }

    fn suspend(&self, id: TransactionId) -> Suspension {
        if !self.open.lock().get(&id).is_some_and(|entry| entry.is_stateless) {
            return Suspension::Refused;
        }
        self.roll_back(id);
        Suspension::Ended
    }

    fn roll_back(&self, id: TransactionId) {
        // Without a runtime, dropping the slot closes the connection.
        let (Some(slot), Ok(runtime)) = (self.take(id), tokio::runtime::Handle::try_current()) else { return };
        runtime.spawn(async move {
            if let Some(Ok(open)) = slot.lock().await.stage.take() {
                open.roll_back().await;
            }
        });
    }
}

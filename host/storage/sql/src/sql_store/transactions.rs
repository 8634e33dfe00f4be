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
    sql_savepoints::Command,
};
use sprag_macros::async_trait;
use sprag_store::{Error, Sql, Suspension, Written, run_history::RunHistory, snapshot::Snapshot};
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
    async fn begin(
        self: Arc<Self>,
        run_time: Duration,
        history: Arc<RunHistory>,
    ) -> Result<Box<dyn OpenTransaction>, StatementError>;
}

/// Dropping it closes the connection, which rolls back.
#[async_trait]
pub trait OpenTransaction: Send + 'static {
    async fn statement(&mut self, statement: &Statement) -> Result<Rows, StatementError>;

    /// See [`HandlerRole::ping_interval`].
    async fn ping(&mut self) -> Result<(), StatementError> {
        Ok(())
    }

    /// Whether it has no writes, locks or settings, so that the run could continue on another connection.
    fn can_suspend(&self) -> bool {
        false
    }

    /// Returns the connection until the next statement that is not a savepoint statement.
    async fn suspend(&mut self) {}

    /// See [`Sql::are_reads_current`].
    async fn are_reads_current(&mut self) -> Result<bool, StatementError> {
        Ok(false)
    }

    /// The last checks of the handler's queries.
    async fn prepare_commit(&mut self) -> Result<(), StatementError> {
        Ok(())
    }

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
    slot: Slot,
    history: Arc<RunHistory>,
    /// As of its last statement. It is outside the slot, which a ping can have locked.
    can_suspend: bool,
}

type Slot = Arc<tokio::sync::Mutex<Transaction>>;

struct Transaction {
    /// `None` before the first statement. An error stays, so that the run cannot commit as if it had used no SQL.
    stage: Option<Result<Box<dyn OpenTransaction>, StatementError>>,
    /// `None` while the transaction is suspended.
    permit: Option<RunPermit>,
}

impl Transaction {
    fn open(&mut self) -> Option<&mut Box<dyn OpenTransaction>> {
        self.stage.as_mut()?.as_mut().ok()
    }

    fn keep_if_over<T>(&mut self, result: Result<T, StatementError>) -> Result<T, StatementError> {
        if let Some(error) = result.as_ref().err().filter(|error| is_over(error)) {
            self.stage = Some(Err(error.clone()));
        }
        result
    }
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

    async fn permit(&self, endpoint: &EndpointName) -> RunPermit {
        sprag_clock::queued(self.permits.acquire(endpoint)).await
    }
}

/// A separate task finishes the work on the connection even if the run is stopped.
async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, StatementError>> + Send + 'static,
) -> Result<T, StatementError> {
    let aborted = |error| Err(StatementError::Unavailable(format!("the statement was aborted: {error}")));
    tokio::spawn(work).await.unwrap_or_else(aborted)
}

/// Commits the transaction with `write`. `None`: the server has no open transaction, and nothing was written.
pub(super) async fn commit(entry: Entry, write: &Prepared) -> Result<Option<Written>, Error> {
    let refusal = |error| match error {
        StatementError::Conflict => Error::StateConflict,
        StatementError::Unavailable(text) => Error::Unavailable(text),
        error => Error::Refused(error.to_string()),
    };
    let (stage, permit) = {
        let mut transaction = entry.slot.lock().await;
        (transaction.stage.take(), transaction.permit.take())
    };
    let (Some(mut open), Some(_permit)) = (stage.transpose().map_err(refusal)?, permit) else { return Ok(None) };
    open.prepare_commit().await.map_err(refusal)?;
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
        let slot: Slot = Arc::new(Transaction { stage: None, permit: Some(self.permit(endpoint).await) }.into());
        if let Some(interval) = self.role.ping_interval() {
            tokio::spawn(keep_alive(Arc::downgrade(&slot), interval));
        }
        let entry = Entry { endpoint: endpoint.clone(), slot, history: Arc::default(), can_suspend: false };
        let id = TransactionId(self.next.fetch_add(1, Relaxed));
        self.open.lock().insert(id, entry);
        Ok(id)
    }

    fn set_history(&self, id: TransactionId, history: &Arc<RunHistory>) {
        if let Some(entry) = self.open.lock().get_mut(&id) {
            entry.history = Arc::clone(history);
        }
    }

    async fn statement(&self, id: TransactionId, statement: Statement) -> Result<Rows, StatementError> {
        self.role.check(&statement)?;
        let (slot, endpoint, history) = self.with_entry(id, |entry| {
            entry.can_suspend = false;
            (Arc::clone(&entry.slot), entry.endpoint.clone(), Arc::clone(&entry.history))
        })?;
        let mut transaction = slot.lock_owned().await;
        if transaction.permit.is_none() && Command::of(&statement).is_none() {
            transaction.permit = Some(self.permit(&endpoint).await);
        }
        let role = Arc::clone(&self.role);
        let (rows, can_suspend) = detached(async move {
            let stage = match &mut transaction.stage {
                Some(stage) => stage,
                none => none.insert(role.begin(statement.run_time, history).await),
            };
            let open = stage.as_mut().map_err(|error| error.clone())?;
            let result = open.statement(&statement).await.map(|rows| (rows, open.can_suspend()));
            transaction.keep_if_over(result)
        })
        .await?;
        self.with_entry(id, |entry| entry.can_suspend = can_suspend)?;
        Ok(rows)
    }

    async fn are_reads_current(&self, id: TransactionId) -> Result<bool, StatementError> {
        let slot = self.with_entry(id, |entry| Arc::clone(&entry.slot))?;
        detached(async move {
            let mut transaction = slot.lock().await;
            let Some(open) = transaction.open() else { return Ok(false) };
            let result = open.are_reads_current().await;
            transaction.keep_if_over(result)
        })
        .await
    }

    fn suspend(&self, id: TransactionId) -> Suspension {
        let slot = self.open.lock().get(&id).filter(|entry| entry.can_suspend).map(|entry| Arc::clone(&entry.slot));
        let Some(slot) = slot else { return Suspension::Refused };
        let locked = Arc::clone(&slot).try_lock_owned();
        tokio::spawn(async move {
            let mut transaction = match locked {
                Ok(transaction) => transaction,
                Err(_) => slot.lock_owned().await,
            };
            // If a ping had the slot, the next statement may have come first.
            if let Some(open) = transaction.open().filter(|open| open.can_suspend()) {
                open.suspend().await;
                transaction.permit = None;
            }
        });
        Suspension::Suspended
    }

    fn roll_back(&self, id: TransactionId) {
        // Without a runtime, dropping the slot closes the connection.
        let (Some(entry), Ok(runtime)) = (self.take(id), tokio::runtime::Handle::try_current()) else { return };
        runtime.spawn(async move {
            if let Some(Ok(open)) = entry.slot.lock().await.stage.take() {
                open.roll_back().await;
            }
        });
    }
}

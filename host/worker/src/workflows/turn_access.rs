//! State and SQL for a try that runs beside its workflow's turns.
//!
//! Both belong to a delivery and its commit. So the try's use of either waits until a wake *adopts* it. A wake with other
//! work *releases* a slow try again. The wake that commits it then validates its earlier reads.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::EndpointName,
    run::Version,
    sql::{Rows, Statement, StatementError},
};
use sprag_macros::async_trait;
use sprag_runtime::{PendingRequest, RunInput, RunSql, StateReader, Unavailable, waiting};
use tokio::{sync::Notify, time::Instant};

use crate::{contention::RunLocks, sql::Transaction};

/// A try keeps its turn for this long, so that a quick one meets no conflict.
pub(super) const MIN_TURN: Duration = Duration::from_millis(250);

/// What a delivery's run holds until its commit.
pub(crate) struct RunResources {
    pub(crate) locks: Arc<RunLocks>,
    pub(crate) transaction: Option<Arc<Transaction>>,
    /// Its try is not released, or it could meet a new conflict in every delivery.
    pub(crate) follows_conflict: bool,
}

impl RunResources {
    /// Whether the adopted try would have to be repeated after a release.
    pub(super) fn has_unchecked_reads(&self) -> bool {
        self.transaction.as_deref().is_some_and(Transaction::has_unchecked_reads)
    }
}

pub(super) struct TurnAccess {
    database: String,
    requests: Arc<Notify>,
    adoptions: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each read and statement in progress has a reference.
    adoption: Option<Arc<Adoption>>,
    /// Set while the try waits for a turn.
    requested_at: Option<Instant>,
    is_released: bool,
    /// The queries of a released try.
    transaction: Option<Transaction>,
}

struct Adoption {
    state: Arc<dyn StateReader>,
    sql: Option<Arc<dyn RunSql>>,
    at: Instant,
}

impl TurnAccess {
    /// Replaces the input's state and SQL. `requests` is notified when the try asks for a turn.
    pub(super) fn attach(input: &mut RunInput, requests: Arc<Notify>) -> Arc<Self> {
        let database = input.sql.as_ref().map(|sql| sql.database().to_owned()).unwrap_or_default();
        let access = Arc::new(Self { database, requests, adoptions: Notify::new(), state: Mutex::default() });
        input.state = Arc::clone(&access) as _;
        input.sql = input.sql.take().map(|_| Arc::clone(&access) as _);
        access
    }

    pub(super) fn requested_at(&self) -> Option<Instant> {
        self.state.lock().requested_at
    }

    pub(super) fn adopt(&self, delivery: &RunInput, resources: &RunResources) {
        let state = &mut *self.state.lock();
        if let Some((earlier, transaction)) = state.transaction.take().zip(resources.transaction.as_deref()) {
            transaction.take_over(&earlier);
        }
        let adoption = Adoption { state: Arc::clone(&delivery.state), sql: delivery.sql.clone(), at: Instant::now() };
        state.adoption = Some(Arc::new(adoption));
        state.requested_at = None;
        state.is_released = false;
        self.adoptions.notify_waiters();
    }

    /// Fails while the try has locks that others need: a message of its own session could wait for them forever.
    pub(super) fn try_release(&self, resources: &RunResources) -> bool {
        let mut state = self.state.lock();
        let is_idle = |adoption: &Arc<Adoption>| Arc::strong_count(adoption) == 1 && adoption.at.elapsed() >= MIN_TURN;
        state.is_released = state.adoption.as_ref().is_some_and(is_idle)
            && !resources.follows_conflict
            && resources.transaction.as_deref().is_none_or(Transaction::can_move)
            && resources.locks.give_up_unneeded();
        if state.is_released {
            state.adoption = None;
            state.transaction = resources.transaction.as_deref().map(Transaction::split_off);
        }
        state.is_released
    }

    pub(super) fn is_adopted(&self) -> bool {
        self.state.lock().adoption.is_some()
    }

    pub(super) fn is_released(&self) -> bool {
        self.state.lock().is_released
    }

    fn adoption(&self) -> Option<Arc<Adoption>> {
        self.state.lock().adoption.clone()
    }

    fn request_turn(&self) -> Option<Arc<Adoption>> {
        let mut state = self.state.lock();
        if state.adoption.is_none() {
            state.requested_at.get_or_insert_with(Instant::now);
            self.requests.notify_one();
        }
        state.adoption.clone()
    }

    async fn adopted(&self) -> Arc<Adoption> {
        loop {
            let changed = self.adoptions.notified();
            if let Some(adoption) = self.request_turn() {
                return adoption;
            }
            waiting::outside(changed).await;
        }
    }
}

#[async_trait]
impl StateReader for TurnAccess {
    async fn get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        self.adopted().await.state.get(endpoint, key).await
    }

    async fn scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        self.adopted().await.state.scan(endpoint, prefix, after, limit).await
    }

    async fn wait_for_turn(&self) {
        self.adopted().await;
    }

    async fn may_send_request(&self, request: &PendingRequest<'_>) -> bool {
        let Some(adoption) = self.adoption() else { return true };
        adoption.state.may_send_request(request).await
    }

    async fn wait_for_recovery(&self) -> bool {
        self.adopted().await.state.wait_for_recovery().await
    }
}

#[async_trait]
impl RunSql for TurnAccess {
    fn database(&self) -> &str {
        &self.database
    }

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
        let adoption = self.adopted().await;
        let sql = adoption.sql.as_ref().expect("all deliveries of an endpoint have the same database");
        sql.statement(statement).await
    }

    fn suspend(&self) {
        if let Some(Adoption { sql: Some(sql), .. }) = self.adoption().as_deref() {
            sql.suspend();
        }
    }
}

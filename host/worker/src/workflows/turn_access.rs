//! State and SQL for a try that runs beside its workflow's turns.
//!
//! Both belong to a delivery and its commit. So the try's first use of either waits until a wake *adopts* it, and that
//! wake then waits for this try alone.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use sprag_core::{
    ids::EndpointName,
    run::Version,
    sql::{Rows, Statement, StatementError},
};
use sprag_macros::async_trait;
use sprag_runtime::{PendingRequest, RunInput, RunSql, StateReader, Unavailable, waiting};
use tokio::{
    sync::{Notify, SetOnce},
    time::Instant,
};

pub(super) struct TurnAccess {
    database: String,
    requested_at: OnceLock<Instant>,
    requests: Arc<Notify>,
    adoption: SetOnce<Adoption>,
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
        let access = Arc::new(Self { database, requested_at: OnceLock::new(), requests, adoption: SetOnce::new() });
        input.state = Arc::clone(&access) as _;
        input.sql = input.sql.take().map(|_| Arc::clone(&access) as _);
        access
    }

    pub(super) fn requested_at(&self) -> Option<Instant> {
        self.requested_at.get().copied()
    }

    pub(super) fn adopt(&self, delivery: &RunInput) {
        let adoption = Adoption { state: Arc::clone(&delivery.state), sql: delivery.sql.clone(), at: Instant::now() };
        assert!(self.adoption.set(adoption).is_ok(), "an adopted try ends with its turn");
    }

    pub(super) fn is_adopted(&self) -> bool {
        self.adoption.initialized()
    }

    /// How long the try has waited for its turn.
    pub(super) fn delay(&self) -> Duration {
        let times = self.adoption.get().zip(self.requested_at());
        times.map(|(adoption, requested_at)| adoption.at.saturating_duration_since(requested_at)).unwrap_or_default()
    }

    async fn adopted(&self) -> &Adoption {
        if self.requested_at.set(Instant::now()).is_ok() {
            self.requests.notify_one();
        }
        waiting::outside(self.adoption.wait()).await
    }

    async fn sql(&self) -> &dyn RunSql {
        self.adopted().await.sql.as_deref().expect("all deliveries of an endpoint have the same database")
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

    fn may_send_request(&self, request: &PendingRequest<'_>) -> bool {
        self.adoption.get().is_none_or(|adoption| adoption.state.may_send_request(request))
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
        self.sql().await.statement(statement).await
    }

    fn suspend(&self) {
        if let Some(Adoption { sql: Some(sql), .. }) = self.adoption.get() {
            sql.suspend();
        }
    }

    fn note_http_request(&self) -> bool {
        self.adoption.get().and_then(|adoption| adoption.sql.as_ref()).is_some_and(|sql| sql.note_http_request())
    }
}

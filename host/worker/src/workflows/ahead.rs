//! State and SQL for a try that begins before its turn's changes have committed.
//!
//! Until the turn saves, the try reads through the uncommitted writes of the earlier steps. Its first request or SQL
//! statement waits for that save, and so does a read of the workflow's own progress.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use bytes::Bytes;
use sprag_core::{
    ids::EndpointName,
    run::{StateRead, Version},
    sql::{Rows, Statement, StatementError},
};
use sprag_macros::async_trait;
use sprag_runtime::{PendingRequest, RequestGate, RunInput, RunSql, StateReader, Unavailable};
use tracing::debug;

use crate::state::{Overlay, UNCOMMITTED};

pub(super) struct AheadAccess {
    overlay: Arc<Overlay>,
    state: Arc<dyn StateReader>,
    sql: Option<Arc<dyn RunSql>>,
    record_key: String,
    gate: RequestGate,
    is_saved: AtomicBool,
}

impl AheadAccess {
    /// Replaces the input's state and SQL.
    pub(super) fn attach(input: &mut RunInput, overlay: Arc<Overlay>, record_key: &str) -> Arc<Self> {
        let access = Arc::new(Self {
            overlay,
            state: Arc::clone(&input.state),
            sql: input.sql.clone(),
            record_key: record_key.to_owned(),
            gate: RequestGate::default(),
            is_saved: AtomicBool::new(false),
        });
        input.state = Arc::clone(&access) as _;
        input.sql = input.sql.take().map(|_| Arc::clone(&access) as _);
        access
    }

    pub(super) async fn wait_until_blocked(&self) {
        self.gate.wait_for_request().await;
    }

    pub(super) fn note_saved(&self) {
        self.is_saved.store(true, SeqCst);
        self.gate.open();
    }

    /// Gives the reads of values that were uncommitted the versions that the save has stored them with. A value that has
    /// changed since, or cannot be read, keeps a version that no commit accepts.
    pub(super) async fn rebase(&self, endpoint: &EndpointName, reads: &mut [StateRead]) {
        for read in reads {
            match read {
                StateRead::Key { key, version } => self.rebase_key(endpoint, key, version).await,
                StateRead::Scan { found, .. } => {
                    for (key, version) in found {
                        self.rebase_key(endpoint, key, version).await;
                    }
                }
            }
        }
    }

    async fn rebase_key(&self, endpoint: &EndpointName, key: &str, version: &mut Version) {
        if *version != UNCOMMITTED {
            return;
        }
        match self.state.get(endpoint, key).await {
            Ok(Some((value, stored))) if self.overlay.has_written(key, &value) => *version = stored,
            Ok(_) => {}
            Err(error) => debug!(%endpoint, %error, "cannot confirm what a step has read; it will be repeated"),
        }
    }

    fn reader(&self) -> &dyn StateReader {
        if self.is_saved.load(SeqCst) { &*self.state } else { &*self.overlay }
    }

    fn sql(&self) -> &dyn RunSql {
        self.sql.as_deref().expect("only an input with SQL gets this as its SQL")
    }
}

#[async_trait]
impl StateReader for AheadAccess {
    async fn get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        if key == self.record_key {
            self.gate.pass().await;
        }
        self.reader().get(endpoint, key).await
    }

    async fn scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        self.reader().scan(endpoint, prefix, after, limit).await
    }

    async fn may_send_request(&self, request: &PendingRequest<'_>) -> bool {
        self.gate.pass().await;
        let mut reads = request.reads.to_vec();
        self.rebase(&request.input.endpoint, &mut reads).await;
        self.state.may_send_request(&PendingRequest { reads: &reads, ..*request }).await
    }

    async fn wait_for_recovery(&self) -> bool {
        self.state.wait_for_recovery().await
    }
}

#[async_trait]
impl RunSql for AheadAccess {
    fn database(&self) -> &str {
        self.sql().database()
    }

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
        self.gate.pass().await;
        self.sql().statement(statement).await
    }

    fn suspend(&self) {
        self.sql().suspend();
    }
}

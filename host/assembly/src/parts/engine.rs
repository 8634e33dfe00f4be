//! The engine and the stores' migrations. Both are open before any part starts.

use sprag_api::view::HealthCheck;
use sprag_embedded::Engine;
use sprag_worker::Stop;

use crate::{
    engine::HostEngine,
    failure::Failure,
    lifecycle::{HealthProbe, Part, StopPhase, StopStep},
    migrations, storage,
};

impl Part for HostEngine {
    fn health(&self) -> Option<HealthProbe> {
        let engine = self.embedded()?.clone();
        Some(Box::new(move || vec![check_writes(&engine), storage::check(&engine)]))
    }

    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        Ok(vec![StopStep::infallible(StopPhase::Engine, async move { self.close().await })])
    }
}

/// After a full disk or a failed fsync, the engine can be read but refuses writes.
fn check_writes(engine: &Engine) -> HealthCheck {
    let reason = engine
        .stats()
        .closed
        .map(|why| format!("writes are disabled until the disk is fixed and the host is started again: {why}"));
    HealthCheck { name: "engine".to_owned(), ok: reason.is_none(), needed: true, reason }
}

impl Part for migrations::MigrationHealth {
    fn health(&self) -> Option<HealthProbe> {
        let status = self.clone();
        Some(Box::new(move || status.checks()))
    }

    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        Ok(Vec::new())
    }
}

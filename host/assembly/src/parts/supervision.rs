//! The parts that supervise a host: handler releases, the watchdog, workflow recovery, and its membership of a cluster.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use sprag_api::{Actions, jobs::Jobs};
use sprag_operations::{Cluster, Watchdog, WorkflowRecovery};
use sprag_releases::{ReleaseService, ReleaseTasks};
use sprag_worker::Stop;
use tokio::sync::oneshot;

use crate::{
    failure::Failure,
    lifecycle::{HealthProbe, Part, StopPhase, StopStep},
};

const FINAL_STATUS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct ReleasesPart {
    pub service: Arc<ReleaseService>,
    pub tasks: ReleaseTasks,
    pub actions: Arc<dyn Actions + Send + Sync>,
}

impl Part for ReleasesPart {
    fn health(&self) -> Option<HealthProbe> {
        let service = Arc::clone(&self.service);
        Some(Box::new(move || service.health_checks()))
    }

    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        Ok(vec![spawn_with_final_status(|stop| self.tasks.run(self.actions, stop))])
    }
}

/// Its health checks are among those of `operations`, which holds its report.
impl Part for Watchdog {
    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let stop = stop.clone();
        tokio::spawn(self.run(Box::pin(async move { stop.wait().await })));
        Ok(Vec::new())
    }
}

impl Part for WorkflowRecovery {
    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let stop = stop.clone();
        tokio::spawn(self.run(Box::pin(async move { stop.wait().await })));
        Ok(Vec::new())
    }
}

/// Continues interrupted group actions and erasures.
pub(crate) struct JobsPart(pub Arc<dyn Jobs + Send + Sync>);

impl Part for JobsPart {
    fn start(self: Box<Self>, stop: &Stop) -> Result<Vec<StopStep>, Failure> {
        let stop = stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stop.wait() => {}
                () = self.0.resume_jobs() => {}
            }
        });
        Ok(Vec::new())
    }
}

/// None with the embedded engine.
pub(crate) struct ClusterPart(pub Option<Arc<Cluster>>);

impl Part for ClusterPart {
    fn start(self: Box<Self>, _: &Stop) -> Result<Vec<StopStep>, Failure> {
        let Some(cluster) = self.0 else { return Ok(Vec::new()) };
        Ok(vec![spawn_with_final_status(|stop| cluster.run(stop))])
    }
}

/// Starts a task that publishes its status once more when it is stopped. It outlasts the worker, so that the status
/// includes the last messages.
fn spawn_with_final_status(run: impl FnOnce(BoxFuture<'static, ()>) -> BoxFuture<'static, ()>) -> StopStep {
    let (stop, stopped) = oneshot::channel::<()>();
    let task = tokio::spawn(run(Box::pin(async { _ = stopped.await })));
    StopStep::infallible(StopPhase::FinalStatus, async move {
        drop(stop);
        if !matches!(tokio::time::timeout(FINAL_STATUS_TIMEOUT, task).await, Ok(Ok(()))) {
            tracing::warn!("cannot publish this host's final status; the overview may omit its last messages");
        }
    })
}

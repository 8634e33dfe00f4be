//! Runs a host's background work for handler versions.

use std::sync::Arc;

use sprag_api::Actions;

use crate::{
    canary::{resubmission::Resubmitter, stranded::StrandedCounter},
    follower::RecordFollower,
    supervisor::TrialSupervisor,
    workflows::mover::WorkflowMover,
};

/// No service holds the tasks, so they can use the operator's actions without forming a cycle.
pub struct ReleaseTasks {
    pub(crate) follower: RecordFollower,
    pub(crate) mover: WorkflowMover,
    pub(crate) resubmitter: Resubmitter,
    pub(crate) stranded: StrandedCounter,
    pub(crate) supervisor: TrialSupervisor,
}

impl ReleaseTasks {
    /// Follows the record until `stop`, which should come after the worker's last run. `actions` resubmits the events
    /// that failed on a withdrawn canary.
    pub async fn run(self, actions: Arc<dyn Actions + Send + Sync>, stop: impl Future) {
        let Self { follower, mover, resubmitter, stranded, supervisor } = self;
        tokio::select! {
            () = follower.run() => {}
            () = mover.run() => {}
            () = resubmitter.run(&*actions) => {}
            () = stranded.run() => {}
            () = supervisor.run() => {}
            _ = stop => {}
        }
        if let Err(error) = supervisor.leave().await {
            tracing::warn!(%error, "cannot save this host's last run counts");
        }
    }
}

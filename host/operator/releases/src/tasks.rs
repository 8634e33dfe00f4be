//! Runs a host's background work for handler versions.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sprag_api::Actions;

use crate::{
    canary::{resubmission::Resubmitter, stranded::StrandedCounter},
    follower::RecordFollower,
    group::GroupMember,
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
    pub(crate) group: Option<GroupMember>,
}

impl ReleaseTasks {
    /// Follows the record until `stop`, which should come after the worker's last run. `actions` resubmits the events
    /// that failed on a withdrawn canary.
    /// The future is boxed so that it is compiled in this crate.
    #[inline(never)]
    pub fn run(self, actions: Arc<dyn Actions + Send + Sync>, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.follow_until(actions, stop))
    }

    async fn follow_until(self, actions: Arc<dyn Actions + Send + Sync>, stop: BoxFuture<'static, ()>) {
        let Self { follower, mover, resubmitter, stranded, supervisor, group } = self;
        let status = Arc::clone(&supervisor.status);
        let keep_copy = async {
            match &group {
                Some(group) => group.follow(&status, &supervisor.errors).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = follower.run() => {}
            () = mover.run() => {}
            () = resubmitter.run(&*actions) => {}
            () = stranded.run() => {}
            () = supervisor.run() => {}
            () = keep_copy => {}
            () = stop => {}
        }
        if let Err(error) = supervisor.leave().await {
            tracing::warn!(%error, "cannot save this host's last run counts");
        }
        if let Some(group) = group
            && let Err(error) = group.copy(&status.record()).await
        {
            tracing::warn!(%error, "cannot copy the group's latest versions to this host's engine");
        }
    }
}

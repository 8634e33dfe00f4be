//! Periodically checks this host's workflows for removed messages, and maintains their index.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use sprag_api::{Error, Result};
use sprag_worker::handlers::Handlers;
use tokio::time::{Instant, sleep};

use super::{
    engine::{RunningWorkflow, WorkflowEngine},
    pass::RecoveryPass,
};

/// A backlog makes a pass long, so the pause after it is at least this many times its duration.
const PAUSE_FACTOR: u32 = 50;
const INDEX_INTERVAL: Duration = Duration::from_secs(10);

pub struct WorkflowRecovery {
    pub engine: WorkflowEngine,
    pub handlers: Arc<dyn Handlers>,
    /// The shortest pause between passes. Younger workflows and wakes are not checked.
    pub interval: Duration,
}

impl WorkflowRecovery {
    /// The future is boxed so that it is compiled in this crate.
    #[inline(never)]
    pub fn run(self, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = stop => {}
                () = self.repeat() => {}
                () = self.maintain_index() => {}
            }
        })
    }

    async fn maintain_index(&self) {
        let mut is_failing = false;
        loop {
            let result = self.engine.store.maintain_workflow_index().await;
            if let Err(error) = &result
                && !is_failing
            {
                tracing::warn!(%error, "cannot maintain the index of workflows; retrying");
            }
            is_failing = result.is_err();
            sleep(INDEX_INTERVAL).await;
        }
    }

    async fn repeat(&self) {
        let mut durations = [Duration::ZERO; 2];
        loop {
            // The faster of two passes, so that one stall of the store does not postpone the next.
            sleep(self.interval.max(durations[0].min(durations[1]) * PAUSE_FACTOR)).await;
            let began = Instant::now();
            match self.check_all().await {
                Ok(()) => durations = [durations[1], began.elapsed()],
                Err(error) => tracing::warn!(%error, "cannot check workflows for removed messages; retrying"),
            }
        }
    }

    async fn check_all(&self) -> Result<()> {
        let sources = self.engine.sources().await?;
        let mut own = sources.clone();
        own.retain(|name, _| {
            self.engine.directory.endpoint(name).is_ok() && self.handlers.stored_workflows(name).is_some()
        });
        let mut pass = RecoveryPass::new(&self.engine, &sources);
        let mut scan = self.engine.scan_due(own, self.engine.directory.now().before(self.interval));
        while let Some(running) = scan.next().await? {
            match self.check(&mut pass, &running).await {
                Ok(()) => {}
                Err(outage @ Error::Unavailable(_)) => return Err(outage),
                Err(error) => {
                    let session = &running.workflow.session;
                    tracing::warn!(endpoint = %running.endpoint, %session, %error, "cannot recover a workflow");
                }
            }
        }
        Ok(())
    }

    async fn check(&self, pass: &mut RecoveryPass<'_>, running: &RunningWorkflow) -> Result<()> {
        let cutoff = self.engine.directory.now().before(self.interval);
        if running.workflow.started_at > cutoff {
            return Ok(());
        }
        pass.recover_wake(running, cutoff).await?;
        for sent in running.workflow.unanswered_calls() {
            pass.recover_call(running, sent).await?;
        }
        Ok(())
    }
}

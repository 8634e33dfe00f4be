//! Ends a workflow's turn early, because its step could otherwise wait for minutes with no prospect of a commit.

use std::{sync::Arc, time::Duration};

use sprag_engine::CommitError;

use crate::{context::Step, endpoint::Endpoint, fence::Fence, sql::Transaction};

/// Returns when the turn has lost its lock, its session has been erased, or a shutdown can wait no longer.
pub(super) async fn wait(endpoint: &Endpoint, fence: Fence<'_>) -> Result<Step, CommitError> {
    tokio::select! {
        biased;
        () = endpoint.running.wait_for_abort() => {
            tracing::warn!(
                endpoint = %endpoint.config.name,
                session = fence.claim.session().map(|session| session.as_str()),
                "a waiting run has outlasted shutdown_grace; it is aborted, and will run again"
            );
            Ok(Step::release(Duration::ZERO))
        }
        () = fence.until_lost() => Err(CommitError::LockLost),
    }
}

/// Rolls back the transaction of a run that is dropped. A kept instance may still have a reference to it.
pub(super) struct RollbackOnDrop(pub(super) Option<Arc<Transaction>>);

impl RollbackOnDrop {
    pub(super) fn disarm(mut self) {
        self.0.take();
    }
}

impl Drop for RollbackOnDrop {
    fn drop(&mut self) {
        if let Some(transaction) = &self.0 {
            transaction.end();
        }
    }
}

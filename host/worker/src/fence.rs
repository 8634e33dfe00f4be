//! Ties what a worker does for a message to its claim. After a lost lock or an erasure, nothing runs or is written.

use std::{pin::Pin, time::Duration};

use sprag_core::{effect::StoreWrite, message::Delivery};
use sprag_engine::{Claim, CommitError, Error, Note};
use sprag_runtime::RequestGate;

/// How often a message that waits with its claim checks whether it has been erased.
const POLL: Duration = Duration::from_secs(1);

/// A fetched message with its claim. All writes for it that are not its commit go through this.
#[derive(Clone, Copy)]
pub(crate) struct Fence<'a> {
    pub(crate) claim: &'a dyn Claim,
    pub(crate) delivery: &'a Delivery,
}

impl Fence<'_> {
    pub(crate) async fn confirm(self) -> Result<(), CommitError> {
        self.claim.confirm(self.delivery).await.map_err(to_commit_error)
    }

    /// Returns once the claim is known not to hold the message. Other errors are left to the check before its run.
    pub(crate) async fn until_lost(self) {
        tokio::time::sleep(POLL / 2).await;
        loop {
            sprag_clock::next_tick(POLL).await;
            if matches!(self.confirm().await, Err(CommitError::LockLost)) {
                return;
            }
        }
    }

    /// Drives a run, and flushes its lock before its first HTTP request. Otherwise a crash of the database could give
    /// the message to another host, which would repeat the request. After an error, no request has been sent.
    pub(crate) async fn flush_before_requests<F: Future>(
        self,
        gate: &RequestGate,
        mut run: Pin<&mut F>,
    ) -> Result<F::Output, CommitError> {
        let flush = async {
            gate.wait_for_request().await;
            // A save may have flushed it meanwhile.
            if self.claim.is_unflushed() { self.claim.flush().await } else { Ok(()) }
        };
        tokio::select! {
            biased;
            output = &mut run => return Ok(output),
            flushed = flush => flushed.map_err(to_commit_error)?,
        }
        gate.open();
        Ok(run.await)
    }

    pub(crate) async fn note(self, note: Note) -> Result<(), sprag_store::Error> {
        self.claim.note(self.delivery, note).await
    }

    pub(crate) async fn track(self, write: StoreWrite) -> Result<(), sprag_store::Error> {
        self.note(Note::Tracking(write)).await
    }
}

fn to_commit_error(error: Error) -> CommitError {
    match error {
        Error::LockLost => CommitError::LockLost,
        error => CommitError::Unavailable(error.to_string()),
    }
}

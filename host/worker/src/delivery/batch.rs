//! Successful runs of one session that wait for a shared commit.

use std::sync::Arc;

use sprag_core::{
    call::StoredCall,
    circuit::Verdict,
    effect::Effect,
    machine::{self, Concluded},
};
use sprag_engine::{CommitError, Decided, Written};
use sprag_runtime::RunOutput;
use tokio::time::Instant;

use crate::{
    calls,
    context::{ClaimContext, Step},
    observer::{self, DeliveryObserver},
    resolver,
    shared_commit::{MAX_AGE, MAX_BYTES, size},
    state::Overlay,
};

/// What has to be reported once a staged message has committed.
pub(super) struct Staged<'a> {
    pub(super) observer: DeliveryObserver<'a>,
    pub(super) verdict: Verdict,
    pub(super) call: Option<&'a StoredCall>,
}

pub(crate) struct Batch<'a> {
    context: ClaimContext<'a>,
    pub(super) state: Arc<Overlay>,
    decisions: Vec<Decided>,
    staged: Vec<Staged<'a>>,
    began: Instant,
    bytes: usize,
    /// The step of the first message if the commit failed. [`Step::Repeat`]: all have to be processed singly.
    pub(crate) failure: Option<Step>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(context: ClaimContext<'a>) -> Self {
        let state = Arc::new(Overlay::new(Arc::clone(&context.endpoint.state)));
        Self { context, state, decisions: vec![], staged: vec![], began: Instant::now(), bytes: 0, failure: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.staged.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES || self.began.elapsed() >= MAX_AGE
    }

    /// Only an ordinary success can be staged. A large one commits alone, so that the flight recorder names its message
    /// if it crashes the host.
    pub(super) fn accepts(concluded: &Concluded, run: Option<&RunOutput>) -> bool {
        let Concluded::Commit(commit) = concluded else { return false };
        run.is_some_and(|run| !run.external)
            && machine::may_share_commit(commit)
            && commit.write().is_some_and(|write| size(&write.unit) < MAX_BYTES)
    }

    /// Commits the batch ahead of a message that cannot join it. Returns false if that message has to be repeated.
    pub(super) async fn commit_before(&mut self, next: &Concluded) -> bool {
        // Reads of the batch's uncommitted state cannot be validated.
        let write = if let Concluded::Commit(commit) = next { commit.write() } else { None };
        let has_reads = write.is_some_and(|write| !write.unit.reads.iter().all(calls::is_record_read));
        self.is_empty() || !has_reads && self.commit().await
    }

    pub(super) fn push(&mut self, mut decided: Decided, staged: Staged<'a>) {
        if let Some(Effect::Store(write)) = decided.commit.effects.first_mut() {
            self.bytes += size(&write.unit);
            // The overlay has the handler's own reads already.
            self.state.validate(write.unit.reads.drain(..).filter(calls::is_record_read));
            self.state.write(std::mem::take(&mut write.unit.writes));
        }
        self.decisions.push(decided);
        self.staged.push(staged);
    }

    /// Returns whether all staged runs took effect.
    pub(crate) async fn commit(&mut self) -> bool {
        let ClaimContext { endpoint, claim, pass, .. } = self.context;
        let (mut decisions, staged) = (std::mem::take(&mut self.decisions), std::mem::take(&mut self.staged));
        let Some(Effect::Store(first)) = decisions.first_mut().and_then(|it| it.commit.effects.first_mut()) else {
            return true;
        };
        (first.unit.reads, first.unit.writes) = self.state.take();
        let changes_data = !first.unit.writes.is_empty();
        let began = Instant::now();
        let result = claim.commit(decisions).await;
        let took = began.elapsed();
        endpoint.config.notify_change(staged[0].observer.arrival.session.as_ref().filter(|_| changes_data));
        for member in &staged {
            calls::notify(&endpoint.config, member.call);
        }
        match &result {
            Ok(_) => {}
            Err(
                CommitError::StateConflict
                | CommitError::EventChanged
                | CommitError::Refused(_)
                | CommitError::TooLarge(_),
            ) => {
                self.failure = Some(Step::Repeat);
                return false;
            }
            Err(error) => {
                staged.iter().for_each(|member| endpoint.store_faults.suspect(member.observer.provenance.key));
                self.failure = Some(Box::pin(staged[0].observer.not_committed(error)).await);
            }
        }
        let mut published = 0;
        for Staged { mut observer, verdict, .. } in staged {
            published += observer.committed(&result, took);
            observer.end();
            if let Ok(committed) = result {
                endpoint.config.intake.record(pass, verdict);
                resolver::after_commit(&endpoint.config, observer.arrival, committed.written, endpoint.now()).await;
            }
        }
        let Ok(committed) = result else { return false };
        observer::published(endpoint, published, committed);
        committed.written == Written::Done
    }
}

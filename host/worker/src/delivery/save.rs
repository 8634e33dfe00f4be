//! Takes part of a workflow's turn through steps 3 and 4, while the turn continues.

use std::sync::Arc;

use sprag_core::{
    run::{End, UnitOfWork, Version},
    time::Timestamp,
};
use sprag_engine::CommitError;
use sprag_macros::async_trait;
use sprag_runtime::RunOutput;
use tokio::time::Instant;

use super::{
    commit::commit_save,
    conclude::conclude,
    context::DeliveryContext,
    finished::{Run, count_for_limits, end_run, record_capacity, report_run},
};
use crate::{
    context::TURN,
    handlers::RunSummary,
    sql::Transaction,
    timers::not_run,
    workflows::{SaveFailed, Saver},
};

/// A turn then ends with a wake, because each save can add a line to the history of its one event.
const MAX_SAVES: u32 = 100;

/// Why a save has not taken effect.
pub(super) enum Unsaved {
    /// Another run has a lock that it needs, or has changed what it sends.
    Lock,
    Commit(Box<Run>, CommitError),
}

pub(super) struct DeliverySaver<'c, 'a, 'm> {
    context: &'c mut DeliveryContext<'a, 'm>,
    attempt: u32,
    transaction: Option<Arc<Transaction>>,
    began: Instant,
    /// The start of what has not been saved.
    started_at: Timestamp,
    since: Instant,
    saves: u32,
    unsaved: Option<Unsaved>,
}

impl<'c, 'a, 'm> DeliverySaver<'c, 'a, 'm> {
    pub(super) fn new(
        context: &'c mut DeliveryContext<'a, 'm>,
        attempt: u32,
        started_at: Timestamp,
        transaction: Option<Arc<Transaction>>,
    ) -> Self {
        let began = Instant::now();
        Self { context, attempt, transaction, began, started_at, since: began, saves: 0, unsaved: None }
    }

    pub(super) fn finish(self) -> Option<Unsaved> {
        self.unsaved
    }

    async fn commit(&mut self, run: &mut Run) -> Result<Version, CommitError> {
        let context = &mut *self.context;
        if let Some(error) = run.store_error() {
            return Err(error);
        }
        run.summary.note_result(&context.facts.arrival().event_id, &run.output.end);
        let concluded = conclude(context, run, self.attempt);
        commit_save(context, concluded, run).await
    }
}

#[async_trait]
impl Saver for DeliverySaver<'_, '_, '_> {
    async fn may_continue(&mut self, summary: &RunSummary) -> bool {
        let claim = self.context.claim;
        // The age of a queued message tells operators that a session is stuck.
        let is_old = self.began.elapsed() >= claim.endpoint.lock_duration;
        if self.saves == MAX_SAVES || is_old || !claim.is_admitted() || claim.must_yield(self.began, TURN) {
            return false;
        }
        // A circuit's probe ends with its first verdict.
        if claim.pass.is_probe() && !summary.steps.is_empty() {
            return false;
        }
        count_for_limits(claim, summary);
        claim.try_admit(self.context.facts.arrival()).await
    }

    async fn save(
        &mut self,
        unit: UnitOfWork,
        summary: RunSummary,
        is_during_try: bool,
    ) -> Result<Version, SaveFailed> {
        let output = RunOutput { unit, took: self.since.elapsed(), external: true, ..not_run(End::Done) };
        // The locks and memos of a try that is waiting go on. The steps before it have had neither.
        if !is_during_try && !end_run(self.context, &output, &summary).await {
            self.unsaved = Some(Unsaved::Lock);
            return Err(SaveFailed);
        }
        let (endpoint, arrival) = (self.context.claim.endpoint, self.context.facts.arrival());
        record_capacity(endpoint, &output, &summary);
        report_run(self.context, &output, &summary, self.attempt);
        let mut run =
            Run::new(output, summary, self.started_at, self.transaction.clone()).prepare_commit(endpoint, arrival);
        let version = match self.commit(&mut run).await {
            Ok(version) => version,
            Err(error) => {
                self.unsaved = Some(Unsaved::Commit(Box::new(run), error));
                return Err(SaveFailed);
            }
        };
        if !is_during_try {
            self.transaction.iter().for_each(|transaction| transaction.restart());
            self.context.memos.clear();
            self.context.locks.release();
            self.context.locks.begin_run(self.transaction.clone());
        }
        (self.saves, self.started_at, self.since) = (self.saves + 1, endpoint.dispatch_time(), Instant::now());
        Ok(version)
    }
}

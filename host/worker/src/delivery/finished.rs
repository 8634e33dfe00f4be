//! A finished run, or the part of a turn that it saves, on its way to a commit.

use std::sync::Arc;

use sprag_core::{
    call::Reply,
    machine::Arrival,
    outcome::kind,
    run::{End, UnitOfWork},
    time::Timestamp,
};
use sprag_engine::CommitError;
use sprag_runtime::{Interruption, RunOutput};
use tracing::warn;

use super::context::DeliveryContext;
use crate::{
    context::ClaimContext,
    endpoint::Endpoint,
    handlers::RunSummary,
    limits::Permit,
    outbox::outgoing,
    resource::{Resource, key_id},
    services::Receipt,
    sql::Transaction,
};

/// Passes the run's effects to its locks. Returns false if the run has to be repeated.
pub(super) async fn end_run(context: &DeliveryContext<'_, '_>, output: &RunOutput, summary: &RunSummary) -> bool {
    let has_succeeded =
        matches!(output.end, End::Done | End::Handoff { .. }) && summary.steps.iter().all(|step| step.error.is_none());
    let has_diverged = context.memos.take_divergence();
    let unit = (has_succeeded && !has_diverged).then_some(&output.unit);
    context.locks.end_run(unit, &context.memos).await && !has_diverged
}

pub(super) fn count_for_limits(claim: ClaimContext<'_>, summary: &RunSummary) {
    if claim.endpoint.config.limiter.is_some() && summary.counts_for_limits() {
        claim.permit.lock().iter_mut().for_each(Permit::count_run);
    }
}

pub(super) fn record_capacity(endpoint: &Endpoint, output: &RunOutput, summary: &RunSummary) {
    if let Some(end) = summary.observed_end(&output.end).filter(|_| output.interruption != Some(Interruption::Store)) {
        endpoint.capacity.record(&end, output.external);
    }
}

pub(super) fn report_run(
    context: &mut DeliveryContext<'_, '_>,
    output: &RunOutput,
    summary: &RunSummary,
    attempt: u32,
) {
    context.observer.ran(summary, attempt, output.took);
    if output.log_dropped > 0 {
        warn!(
            handler = %summary.handler,
            event = %context.facts.arrival().event_id,
            log_dropped = output.log_dropped,
            "log lines over the handler's limit were dropped"
        );
    }
}

fn uses_shared_state(unit: &UnitOfWork) -> bool {
    unit.writes.iter().any(|write| key_id(&write.key).is_some())
        || unit.reads.iter().any(|read| Resource::of_read(read).is_some())
}

/// A finished run. Dropping it rolls back SQL that no commit has ended.
pub(super) struct Run {
    pub(super) output: RunOutput,
    pub(super) summary: RunSummary,
    /// The reply to `$caller`, which is not among the outgoing messages.
    pub(super) reply: Option<Reply>,
    pub(super) started_at: Timestamp,
    /// Its result is transient, and an operator's skip is queued behind its message.
    pub(super) precedes_skip: bool,
    /// Set if a service's job has ended. Its worker keeps the result until this is settled.
    pub(super) receipt: Option<Receipt>,
    transaction: Option<Arc<Transaction>>,
    /// The run is part of a turn, and its commit has already been tried.
    pub(super) failed_save: Option<CommitError>,
}

impl Drop for Run {
    fn drop(&mut self) {
        // A pooled instance keeps its own reference to the transaction.
        self.transaction.iter().for_each(|transaction| transaction.end());
    }
}

impl Run {
    pub(super) fn new(
        output: RunOutput,
        summary: RunSummary,
        started_at: Timestamp,
        transaction: Option<Arc<Transaction>>,
    ) -> Self {
        Self {
            output,
            summary,
            reply: None,
            started_at,
            precedes_skip: false,
            receipt: None,
            transaction,
            failed_save: None,
        }
    }

    /// Separates the reply, addresses the outgoing messages, and ends a transaction that the commit does not need.
    pub(super) fn prepare_commit(mut self, endpoint: &Endpoint, arrival: &Arrival) -> Self {
        self.reply = Reply::take(&mut self.output.unit);
        if !matches!(self.output.end, End::Done | End::Handoff { .. }) {
            // At once, because on the embedded engine the transaction holds the writer.
            self.transaction.iter().for_each(|transaction| transaction.end());
        } else if let Err(failure) = outgoing::prepare(endpoint, arrival, &mut self.output.unit) {
            self = self.overruled(End::Failed { failure, retry_after: None });
        }
        // A run that shares only these reads with other sessions is serialisable at the time of its last query.
        if let Some(transaction) = &self.transaction
            && transaction.is_suspended()
            && !transaction.has_moved()
            && !uses_shared_state(&self.output.unit)
        {
            transaction.end();
        }
        self.output.unit.transaction = self.transaction.as_ref().and_then(|transaction| transaction.id());
        self
    }

    /// The same run with another result and without its effects.
    pub(super) fn overruled(mut self, end: End) -> Self {
        self.transaction.take().iter().for_each(|transaction| transaction.end());
        self.output.unit = UnitOfWork { recording: self.output.unit.recording.take(), ..UnitOfWork::default() };
        (self.output.end, self.reply) = (end, None);
        // No rollback reaches what a service's job has done.
        self.output.is_in_doubt = self.receipt.is_some();
        self
    }

    /// The result of a run whose commit was refused.
    pub(super) fn refused(self, mut text: String) -> Self {
        if let Some(transaction) = &self.transaction {
            text = transaction.explain(text);
        }
        self.overruled(End::failed(kind::COMPONENT_ERROR, text))
    }

    pub(super) fn conflicting_statement(&self) -> Option<Resource> {
        self.transaction.as_ref()?.conflicting_statement()
    }

    pub(super) fn had_sql_conflict(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.had_conflict())
    }

    /// A failure of the store during the run is treated like a failed commit, so that an outage uses up no deliveries.
    pub(super) fn store_error(&mut self) -> Option<CommitError> {
        match (&self.output.end, self.output.interruption) {
            _ if self.failed_save.is_some() => self.failed_save.take(),
            (End::Transient { text, .. }, Some(Interruption::Store)) => Some(CommitError::Unavailable(text.clone())),
            _ => self.had_sql_conflict().then_some(CommitError::StateConflict),
        }
    }
}

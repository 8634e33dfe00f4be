//! Step 2: runs the handler, or the workflow's turn.

use std::{pin::pin, sync::Arc, time::Duration};

use sprag_core::{
    call::Reply,
    identity,
    machine::{self, Arrival},
    message::MessageType,
    outcome::{Outcome, kind},
    run::{End, UnitOfWork},
    time::Timestamp,
};
use sprag_engine::{CommitError, commit_error};
use sprag_runtime::{RequestGate, RunInput, RunOutput, RunSql, waiting};
use tracing::warn;

use super::{admission, context::DeliveryContext, interruption, runner::Runner, store_errors};
use crate::{
    config::EndpointConfig,
    contention::LockingReader,
    context::Step,
    handlers::RunSummary,
    limits::Permit,
    outbox::outgoing,
    resource::{Resource, key_id},
    shared_commit,
    signal::Counters,
    sql::Transaction,
    timers,
    workflows::RunResources,
};

pub(super) enum Ran<'r> {
    Finished(&'r mut Run),
    /// The message cannot run now.
    Stop(Step),
}

/// Fills `last_run`, unless an earlier attempt has left a result there.
pub(super) async fn run<'r>(
    context: &mut DeliveryContext<'_, '_>,
    last_run: &'r mut Option<Run>,
    runner: Runner<'_>,
    attempt: u32,
) -> Result<Ran<'r>, CommitError> {
    if context.admission.is_none() {
        if runner.needs_permit() && !context.claim.try_admit(context.facts.arrival()).await {
            return Ok(Ran::Stop(Step::Limited));
        }
        if context.facts.call.is_none() && context.batch.as_ref().is_none_or(|batch| batch.is_empty()) {
            let endpoint = context.claim.endpoint;
            let age = endpoint.now().since(context.facts.arrival().enqueued_at);
            endpoint.pacer.yield_to_callers(&endpoint.config, age).await;
        }
        match admission::admit(context.claim, context.facts).await {
            Ok(admission) => context.admission = Some(admission),
            Err(step) => return Ok(Ran::Stop(step)),
        }
    }
    let run = loop {
        // For a repeat of the run, or for its commit.
        waiting::enter_gate().await;
        if let Some(run) = last_run.take() {
            break last_run.insert(run);
        }
        context.claim.endpoint.rollout.wait_until_announced().await;
        let interrupted = interruption::wait(context.claim.endpoint, context.observer.fence);
        let executed = tokio::select! {
            biased;
            executed = execute(context, runner, attempt) => executed?,
            step = interrupted, if matches!(runner, Runner::Turn(_)) => return step.map(Ran::Stop),
        };
        match executed {
            Ok(run) => *last_run = Some(run),
            Err(Obstacle::Batch) => return Ok(Ran::Stop(Step::Repeat)),
            Err(Obstacle::Lock) => {
                if !Box::pin(context.wait_for_locks()).await {
                    return Ok(Ran::Stop(Step::release(Duration::ZERO)));
                }
            }
        }
    };
    run.store_error().map_or(Ok(Ran::Finished(run)), Err)
}

/// Why a run has to be repeated before its result counts.
enum Obstacle {
    /// It could not finish ahead of the batch's commit.
    Batch,
    /// Another run has a lock that it needs, or has changed what it sends.
    Lock,
}

async fn execute(
    context: &mut DeliveryContext<'_, '_>,
    runner: Runner<'_>,
    attempt: u32,
) -> Result<Result<Run, Obstacle>, CommitError> {
    let (endpoint, batch) = (context.claim.endpoint, context.batch.as_deref());
    let (config, arrival, started_at) = (&endpoint.config, context.facts.arrival(), endpoint.now());
    if let Some(failure) = store_errors::verdict(endpoint, context.facts.provenance.key).await {
        let output = timers::not_run(End::Failed { failure, retry_after: None });
        return Ok(Ok(Run { output, summary: runner.summary(), reply: None, started_at, transaction: None }));
    }
    let rejection = config.nimbus.routing_keys.as_ref().and_then(|keys| keys.reject(&config.name, arrival));
    if let Some(end) = rejection.or(discard(config, arrival).await?) {
        // Without a version, the result counts against neither a canary nor the circuit breaker.
        let summary = RunSummary { version: None, ..runner.summary() };
        return Ok(Ok(Run { output: timers::not_run(end), summary, reply: None, started_at, transaction: None }));
    }
    let speculative = batch.is_some_and(|batch| !batch.is_empty());
    if speculative && !runner.can_run_ahead() {
        return Ok(Err(Obstacle::Batch));
    }
    // After every wait, because the message may have been erased meanwhile.
    let fence = context.observer.fence;
    fence.confirm().await?;
    let begin = |database| Transaction::new(Arc::clone(&config.store), config.name.clone(), database);
    let transaction = config.sql.clone().map(|database| Arc::new(begin(database).after_conflicts(context.conflicts)));
    let mut state = batch.map_or_else(|| Arc::clone(&endpoint.state), |batch| Arc::clone(&batch.state) as _);
    if !speculative {
        state = Arc::new(LockingReader { state, locks: Arc::clone(&context.locks) });
    }
    context.locks.begin_run(transaction.clone());
    let rollback = interruption::RollbackOnDrop(transaction.clone());
    Counters::add(&endpoint.counters.runs);
    let request_gate = fence.claim.is_unflushed().then(Arc::<RequestGate>::default);
    context.runs += 1;
    let running = pin!(runner.run(
        fence,
        RunResources {
            locks: Arc::clone(&context.locks),
            transaction: transaction.clone(),
            follows_conflict: context.conflicts > 0
        },
        context.runs > 1,
        RunInput {
            endpoint: config.name.clone(),
            decoded: Arc::clone(&arrival.decoded),
            message: Arc::clone(&arrival.message),
            message_id: identity::usable(arrival.wire_id.as_ref()).ok().cloned(),
            event_id: arrival.producer_id.clone(),
            event_type: arrival.event_type.clone(),
            session: arrival.session.clone(),
            enqueued_at: arrival.enqueued_at,
            attempt,
            delivery_count: machine::delivery_count(arrival, &context.known),
            source: arrival.source_text().to_owned(),
            id_seed: Some(endpoint.rules.seal.id_seed(arrival.source_text())),
            source_entity: config.source.clone(),
            destinations: config.destinations_for(&arrival.message),
            state,
            sql: transaction.clone().map(|transaction| transaction as Arc<dyn RunSql>),
            max_body: config.max_body,
            trace: context.observer.trace().or_else(|| arrival.decoded.trace.clone()),
            speculative,
            clock_skew: config.transport.clock_skew(),
            environment: None,
            is_query: false,
            record_success: machine::keeps_completed(&endpoint.rules, arrival),
            request_gate: request_gate.clone(),
            memos: Some(Arc::clone(&context.memos)),
            step: None,
            running_steps: match runner {
                Runner::Turn(_) => crate::workflows::step_progress::of_session(config, arrival.session.as_ref()),
                Runner::Handler(_) => None,
            },
        },
    ));
    let (mut output, summary) = match &request_gate {
        _ if speculative => match tokio::time::timeout(shared_commit::MAX_WAIT, running).await {
            Ok((output, summary)) if !output.external => (output, summary),
            _ => return Ok(Err(Obstacle::Batch)),
        },
        Some(gate) => {
            let output = fence.flush_before_requests(gate, running).await;
            output.inspect_err(|_| transaction.iter().for_each(|transaction| transaction.end()))?
        }
        None => running.await,
    };
    let has_succeeded =
        matches!(output.end, End::Done | End::Handoff { .. }) && summary.steps.iter().all(|step| step.error.is_none());
    let has_diverged = context.memos.take_divergence();
    let unit = (has_succeeded && !has_diverged).then_some(&output.unit);
    if !context.locks.end_run(unit, &context.memos) || has_diverged {
        transaction.iter().for_each(|transaction| transaction.end());
        return Ok(Err(if speculative { Obstacle::Batch } else { Obstacle::Lock }));
    }
    if config.limiter.is_some() && summary.counts_for_limits() {
        context.claim.permit.lock().iter_mut().for_each(Permit::count_run);
    }
    if let Some(end) = summary.observed_end(&output.end).filter(|_| !output.store_failed) {
        endpoint.capacity.record(&end, output.external);
    }
    context.observer.ran(&summary, attempt, output.took);
    if output.log_dropped > 0 {
        let log_dropped = output.log_dropped;
        warn!(handler = %summary.handler, event = %arrival.event_id, log_dropped, "log lines over the handler's limit were dropped");
    }
    rollback.disarm();
    let reply = Reply::take(&mut output.unit);
    let mut run = Run { output, summary, reply, started_at, transaction };
    if !matches!(run.output.end, End::Done | End::Handoff { .. }) {
        // At once, because on the embedded engine the transaction holds the writer.
        run.transaction.iter().for_each(|transaction| transaction.end());
    } else if let Err(failure) = outgoing::prepare(endpoint, arrival, &mut run.output.unit) {
        run = run.overruled(End::Failed { failure, retry_after: None });
    }
    // A run that shares nothing but these reads with other sessions is serialisable at the time of its last query.
    if let Some(transaction) = &run.transaction
        && transaction.is_suspended()
        && !transaction.has_moved()
        && !uses_shared_state(&run.output.unit)
    {
        transaction.end();
    }
    run.output.unit.transaction = run.transaction.as_ref().and_then(|transaction| transaction.id());
    Ok(Ok(run))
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
    transaction: Option<Arc<Transaction>>,
}

impl Drop for Run {
    fn drop(&mut self) {
        // A pooled instance keeps its own reference to the transaction.
        self.transaction.iter().for_each(|transaction| transaction.end());
    }
}

impl Run {
    /// The same run with another result and without its effects.
    pub(super) fn overruled(mut self, end: End) -> Self {
        self.transaction.take().iter().for_each(|transaction| transaction.end());
        self.output.unit = UnitOfWork { recording: self.output.unit.recording.take(), ..UnitOfWork::default() };
        (self.output.end, self.reply) = (end, None);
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
    fn store_error(&self) -> Option<CommitError> {
        match &self.output.end {
            End::Transient { text, .. } if self.output.store_failed => Some(CommitError::Unavailable(text.clone())),
            _ => self.had_sql_conflict().then_some(CommitError::StateConflict),
        }
    }
}

/// Applies the intake's filter, except to the retries of a skipped event that an operator has resubmitted.
async fn discard(config: &EndpointConfig, arrival: &Arrival) -> Result<Option<End>, CommitError> {
    let end = config.intake.discard(arrival);
    if end.is_none() || arrival.kind != MessageType::Retry {
        return Ok(end);
    }
    let history = config.store.history(&config.name, &arrival.event_id).await.map_err(commit_error)?;
    let was_skipped = history.iter().any(|line| line.outcome == Some(Outcome::Skipped));
    Ok(end.filter(|_| !was_skipped))
}

//! Step 2: runs the handler, the workflow's turn, or the service's job.

use std::{pin::pin, sync::Arc, time::Duration};

use sprag_core::{
    identity,
    machine::{self, Arrival},
    message::MessageType,
    outcome::Outcome,
    run::End,
    time::Timestamp,
};
use sprag_engine::{CommitError, commit_error};
use sprag_runtime::{Interruption, RequestGate, RunInput, RunMode, RunSql, StateReader, waiting};

use super::{
    admission,
    context::DeliveryContext,
    finished::{Run, count_for_limits, end_run, record_capacity, report_run},
    interruption,
    runner::Runner,
    save::{DeliverySaver, Unsaved},
    service::ServiceRun,
    store_errors,
};
use crate::{
    config::EndpointConfig, contention::LockingReader, context::Step, endpoint::Endpoint, facts::Facts,
    handlers::RunSummary, shared_commit, signal::Counters, sql::Transaction, timers, workflows::RunResources,
};

/// Lets other runs finish before a message that had no memory is offered again.
const MEMORY_DELAY: Duration = Duration::from_secs(1);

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
            Err(Obstacle::Stop) => return Ok(Ran::Stop(Step::release(Duration::ZERO))),
            Err(Obstacle::Memory(text)) => {
                context.observer.put_back(text, MEMORY_DELAY);
                return Ok(Ran::Stop(Step::release(MEMORY_DELAY)));
            }
            Err(Obstacle::Lock) => {
                if !Box::pin(context.wait_for_locks()).await {
                    return Ok(Ran::Stop(Step::release(Duration::ZERO)));
                }
            }
        }
    };
    match run.store_error() {
        Some(error) => Err(error),
        // The event has completed, so the failure is left to a wake.
        None if context.has_saved && run.output.end != End::Done => Ok(Ran::Stop(Step::Repeat)),
        None => Ok(Ran::Finished(run)),
    }
}

/// Why a run has to be repeated before its result counts.
enum Obstacle {
    /// It could not finish ahead of the batch's commit.
    Batch,
    /// Another run has a lock that it needs, or has changed what it sends.
    Lock,
    /// The host has ended it to free its memory.
    Memory(String),
    /// The host stops, and leaves a service's job under its worker's lease.
    Stop,
}

async fn execute(
    context: &mut DeliveryContext<'_, '_>,
    runner: Runner<'_>,
    attempt: u32,
) -> Result<Result<Run, Obstacle>, CommitError> {
    // Before the claim is confirmed, so that no later holder's runs can have an earlier time.
    let started_at = context.claim.endpoint.dispatch_time();
    if let Some((end, summary)) = result_without_run(context.claim.endpoint, context.facts, runner).await? {
        let output = timers::not_run(end);
        return Ok(Ok(Run::new(output, summary, started_at, None)));
    }
    let speculative = context.batch.as_ref().is_some_and(|batch| !batch.is_empty());
    if speculative && !runner.can_run_ahead() {
        return Ok(Err(Obstacle::Batch));
    }
    // After every wait, because the message may have been erased meanwhile.
    let fence = context.observer.fence;
    fence.confirm().await?;

    // Declared before `running`, so that an early return drops the run first and then rolls its SQL back.
    let transaction = begin_run(context);
    let rollback = interruption::RollbackOnDrop(transaction.clone());
    Counters::add(&context.claim.endpoint.counters.runs);
    let request_gate = fence.claim.is_unflushed().then(Arc::<RequestGate>::default);
    context.runs += 1;
    waiting::set_in_workflow(matches!(runner, Runner::Turn(_)));
    let input = RunInput {
        dispatched_at: started_at,
        ..run_input(context, runner, attempt, speculative, transaction.as_ref(), request_gate.clone())
    };
    let (mut receipt, mut precedes_skip) = (None, false);
    let (output, summary) = if let Some(service) = ServiceRun::of(context, runner) {
        let Some(ended) = Box::pin(service.run(input)).await? else { return Ok(Err(Obstacle::Stop)) };
        (receipt, precedes_skip) = (ended.receipt, ended.precedes_skip);
        (ended.output, runner.summary())
    } else {
        let (resources, is_repeated) = (run_resources(context, transaction.clone()), context.runs > 1);
        let mut saver = DeliverySaver::new(context, attempt, started_at, transaction.clone());
        let finished = {
            let running = pin!(runner.run(fence, resources, &mut saver, is_repeated, input));
            match &request_gate {
                _ if speculative => match tokio::time::timeout(shared_commit::MAX_WAIT, running).await {
                    Ok((output, summary)) if output.interruption != Some(Interruption::Batch) => (output, summary),
                    _ => return Ok(Err(Obstacle::Batch)),
                },
                Some(gate) => {
                    let output = fence.flush_before_requests(gate, running).await;
                    output.inspect_err(|_| transaction.iter().for_each(|transaction| transaction.end()))?
                }
                None => running.await,
            }
        };
        match saver.finish() {
            None => finished,
            Some(Unsaved::Lock) => return Ok(Err(Obstacle::Lock)),
            Some(Unsaved::Commit(mut run, error)) => {
                run.failed_save = Some(error);
                return Ok(Ok(*run));
            }
        }
    };

    let lacks_memory = output.interruption == Some(Interruption::Memory);
    if !end_run(context, &output, &summary).await || lacks_memory {
        transaction.iter().for_each(|transaction| transaction.end());
        return Ok(Err(match output.end {
            _ if speculative => Obstacle::Batch,
            End::Transient { text, .. } if lacks_memory => Obstacle::Memory(text),
            _ => Obstacle::Lock,
        }));
    }
    let endpoint = context.claim.endpoint;
    if output.interruption != Some(Interruption::Outage) {
        count_for_limits(context.claim, &summary);
        record_capacity(endpoint, &output, &summary);
    }
    report_run(context, &output, &summary, attempt);
    rollback.disarm();
    let mut run = Run::new(output, summary, started_at, transaction);
    (run.receipt, run.precedes_skip) = (receipt, precedes_skip);
    let mut run = run.prepare_commit(endpoint, context.facts.arrival());
    let is_transient =
        matches!(run.output.end, End::Transient { .. }) && run.output.interruption != Some(Interruption::Store);
    if is_transient && !precedes_skip && context.known.answer.is_pending() {
        run.precedes_skip = Box::pin(endpoint.has_queued_skip(context.claim.claim.session())).await?;
    }
    Ok(Ok(run))
}

/// The result of a message that must not run: the store keeps failing on it, or NimBus routing or the intake's filter
/// rejects it.
async fn result_without_run(
    endpoint: &Endpoint,
    facts: &Facts,
    runner: Runner<'_>,
) -> Result<Option<(End, RunSummary)>, CommitError> {
    if let Some(failure) = store_errors::verdict(endpoint, facts.provenance.key).await {
        return Ok(Some((End::Failed { failure, retry_after: None }, runner.summary())));
    }
    let config = &endpoint.config;
    let arrival = facts.arrival();
    let rejection = config.nimbus.routing_keys.as_ref().and_then(|keys| keys.reject(&config.name, arrival));
    let end = rejection.or(discard(config, arrival).await?);
    // Without a version, the result counts against neither a canary nor the circuit breaker.
    Ok(end.map(|end| (end, RunSummary { version: None, ..runner.summary() })))
}

/// Registers the run with its locks. Returns its SQL transaction, if the endpoint has a database.
fn begin_run(context: &DeliveryContext<'_, '_>) -> Option<Arc<Transaction>> {
    let config = &context.claim.endpoint.config;
    let begin = |database| Transaction::new(Arc::clone(&config.store), config.name.clone(), database);
    let transaction = config
        .sql
        .clone()
        .map(|database| Arc::new(begin(database).after_conflicts(context.conflicts, &context.sql_history)));
    context.locks.begin_run(transaction.clone());
    transaction
}

fn run_resources(context: &DeliveryContext<'_, '_>, transaction: Option<Arc<Transaction>>) -> RunResources {
    RunResources { locks: Arc::clone(&context.locks), transaction, follows_conflict: context.conflicts > 0 }
}

fn run_input(
    context: &DeliveryContext<'_, '_>,
    runner: Runner<'_>,
    attempt: u32,
    speculative: bool,
    transaction: Option<&Arc<Transaction>>,
    request_gate: Option<Arc<RequestGate>>,
) -> RunInput {
    let endpoint = context.claim.endpoint;
    let config = &endpoint.config;
    let arrival = context.facts.arrival();
    RunInput {
        endpoint: config.name.clone(),
        decoded: Arc::clone(&arrival.decoded),
        message: Arc::clone(&arrival.message),
        message_id: identity::usable(arrival.wire_id.as_ref()).ok().cloned(),
        event_id: arrival.producer_id.clone(),
        event_type: arrival.event_type.clone(),
        session: arrival.session.clone(),
        is_ordered: endpoint.rules.sessions,
        enqueued_at: arrival.enqueued_at,
        attempt,
        delivery_count: machine::delivery_count(arrival, &context.known),
        source: arrival.source_text().to_owned(),
        id_seed: Some(endpoint.rules.seal.id_seed(&arrival.id_source())),
        dispatched_at: Timestamp::default(),
        source_entity: config.source.clone(),
        destinations: config.destinations_for(&arrival.message),
        state: state_reader(context, speculative),
        sql: transaction.map(|transaction| Arc::clone(transaction) as Arc<dyn RunSql>),
        max_body: config.max_body,
        trace: context.observer.trace().or_else(|| arrival.decoded.trace.clone()),
        mode: if speculative { RunMode::Speculative } else { RunMode::Message },
        clock_skew: config.transport.clock_skew(),
        environment: None,
        record_success: machine::keeps_completed(&endpoint.rules, arrival),
        request_gate,
        memos: Some(Arc::clone(&context.memos)),
        running_steps: match runner {
            Runner::Turn(_) => crate::workflows::step_progress::of_session(config, arrival.session.as_ref()),
            Runner::Handler(_) => None,
        },
    }
}

/// Reads through the batch's uncommitted state, if there is a batch. A speculative run takes no locks for its reads.
fn state_reader(context: &DeliveryContext<'_, '_>, speculative: bool) -> Arc<dyn StateReader> {
    let batch = context.batch.as_deref();
    let state = batch.map_or_else(|| Arc::clone(&context.claim.endpoint.state), |batch| Arc::clone(&batch.state) as _);
    if speculative { state } else { Arc::new(LockingReader { state, locks: Arc::clone(&context.locks) }) }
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

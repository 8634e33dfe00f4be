//! The path of one message, in four steps with a file each:
//!
//! 1. [`decide`] asks the machine whether the message needs a run.
//! 2. [`run`] runs its handler, its workflow's turn, or its job in a [`service`].
//! 3. [`conclude`] asks the machine what the run's result means.
//! 4. [`commit`] applies the decision, or stages it in a [`Batch`].
//!
//! A workflow's turn can [`save`] during its run, which applies steps 3 and 4 to its progress so far.
//!
//! If an attempt fails before it takes effect, [`recover`] chooses between another attempt and a redelivery.
//!
//! Several modules at the crate's root guard this path. `limits` applies rate and concurrency limits, `contention`
//! orders runs on shared keys, and `rollout` handles hosts with different handler versions. `fence` and `erasure` stop
//! writes after a lost lock or an erasure. `suspects` and `store_faults` find a message that causes crashes or store
//! errors. A query bypasses this path: see `query`, and `session_changes` for those that wait.

mod admission;
mod batch;
mod commit;
mod conclude;
mod context;
mod decide;
mod finished;
mod interruption;
mod last_try;
mod recover;
mod run;
mod runner;
mod save;
mod service;
mod skipped;
mod store_errors;
mod unapplied;

use std::{pin::pin, sync::Arc, time::Duration};

use sprag_core::{
    effect::Effect,
    machine::{Claim, Concluded},
};
use sprag_engine::CommitError;
use tokio::time::Instant;

pub(crate) use self::batch::Batch;
use self::{
    commit::commit,
    conclude::conclude,
    context::DeliveryContext,
    decide::{Decision, decide},
    finished::Run,
    recover::{Recovery, recover},
    run::{Ran, run},
};
use crate::{
    context::{ClaimContext, Incoming, Live, Processed, Step},
    endpoint::Endpoint,
    facts::Facts,
    handlers,
    workflows::{self, WorkflowFacts},
};

/// Takes a message as far as it can go. With a `batch`, an ordinary success is staged there instead of committed.
/// `too_large` is the reason from an earlier [`Step::TooLarge`].
pub(crate) async fn process<'a>(
    claim: ClaimContext<'a>,
    live: &mut Live,
    incoming: &'a Incoming,
    facts: &'a Facts,
    batch: Option<&mut Batch<'a>>,
    too_large: Option<&str>,
) -> Processed {
    let (endpoint, before) = (claim.endpoint, live.clone());
    let arrival = facts.arrival();
    let handler = handlers::select(&*endpoint.handlers, &endpoint.config.name, &endpoint.config.formats, arrival);
    let handler = match service::check_type(endpoint, arrival, handler).await {
        Ok(handler) => handler,
        Err(error) => return release_for_store(endpoint, facts, &error).await.into(),
    };
    let mut workflow = None;
    if arrival.reuse.is_none() && workflows::may_concern(&endpoint.workflows, arrival, &before.state, &handler) {
        let step_tries = claim.step_tries.get_or_init(Arc::default);
        let known = facts.known(claim, &before, &handler, too_large);
        let Facts { workflows: records, passes_block, .. } = facts;
        let routing =
            workflows::route(&endpoint.workflows, step_tries, arrival, &known, &handler, records, *passes_block);
        match Box::pin(routing).await {
            Ok(found) if *passes_block && found.turn.is_none() => return Step::Drain.into(),
            Ok(found) => workflow = Some(found),
            Err(error) => return release_for_store(endpoint, facts, &error).await.into(),
        }
    }
    let mut known = facts.known(claim, &before, &handler, too_large);
    known.workflow = workflow.as_ref().and_then(WorkflowFacts::decided);
    known.claim =
        workflow.as_ref().and_then(|workflow| workflow.turn.as_ref()).map_or(known.claim, |turn| turn.claim());
    if known.claim == Claim::Nobody && workflows::is_unreadable_signal(&endpoint.workflows, arrival) {
        known.claim = Claim::UnreadableSignal;
    }
    let mut context = DeliveryContext::new(claim, incoming, facts, known, &handler, live, batch);
    context.workflow = workflow.as_ref();
    let step = {
        let fence = context.observer.fence;
        let attempts = pin!(attempt_until_done(&mut context));
        if facts.crashes.is_last_try {
            Box::pin(last_try::supervise(endpoint, fence, facts, attempts)).await
        } else {
            attempts.await
        }
    };
    if matches!(step, Step::Repeat | Step::Limited | Step::TooLarge(_)) {
        *incoming.memos.lock() = Some(Arc::clone(&context.memos));
    } else {
        context.memos.clear();
    }
    context.finish(step).await
}

async fn release_for_store(endpoint: &Endpoint, facts: &Facts, error: &sprag_store::Error) -> Step {
    endpoint.wait_for_store(error).await;
    facts.lease.release().await;
    Step::release(Duration::ZERO)
}

async fn attempt_until_done(context: &mut DeliveryContext<'_, '_>) -> Step {
    let mut last_run = None;
    loop {
        let began = Instant::now();
        let error = match attempt(context, &mut last_run).await {
            Ok(step) => return step,
            Err(error) => error,
        };
        match Box::pin(recover(context, &mut last_run, error, began.elapsed())).await {
            Recovery::TryAgain => {}
            Recovery::Stop(step) => return step,
        }
    }
}

async fn attempt(context: &mut DeliveryContext<'_, '_>, last_run: &mut Option<Run>) -> Result<Step, CommitError> {
    let concluded = match decide(context).await? {
        Decision::Stop(step) => return Ok(step),
        Decision::Commit(commit) => Concluded::Commit(commit),
        Decision::Run { runner, attempt } => match run(context, last_run, runner, attempt).await? {
            Ran::Stop(step) => return Ok(step),
            Ran::Finished(run) => {
                run.summary.note_result(&context.facts.arrival().event_id, &run.output.end);
                conclude(context, run, attempt)
            }
        },
    };
    if context.facts.passes_block && !keeps_session_state(&concluded) {
        return Ok(Step::Drain);
    }
    let strands = handlers::strands(&concluded);
    let step = commit(context, concluded, last_run.as_ref()).await?;
    // After any other step, the job's result stays for the next delivery.
    if matches!(step, Step::Settled | Step::Postponed | Step::PutBack { .. })
        && let Some(receipt) = last_run.as_mut().and_then(|run| run.receipt.take())
    {
        receipt.settle();
    }
    if strands && matches!(step, Step::Settled) {
        let endpoint = context.claim.endpoint;
        endpoint.handlers.note_stranded(&endpoint.config.name, context.facts.arrival());
    }
    Ok(step)
}

fn keeps_session_state(concluded: &Concluded) -> bool {
    let is_neutral =
        |effect: &Effect| matches!(effect, Effect::Store(_) | Effect::CancelScheduled(_) | Effect::Complete);
    matches!(concluded, Concluded::Commit(commit) if commit.effects.iter().all(is_neutral))
}

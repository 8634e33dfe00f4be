//! Step 4: applies a decision. Nothing here watches for a shutdown, so a decided commit is never cancelled.

use std::time::Duration;

use sprag_core::{
    call::StoredCall,
    circuit::Verdict,
    effect::{Commit, Effect, StoreWrite},
    machine::{self, Concluded},
    message::Origin,
    run::{End, Version},
};
use sprag_engine::{CommitError, Committed, Written, commit_error};
use sprag_runtime::Interruption;
use tokio::time::Instant;
use tracing::warn;

use super::{
    batch::{Batch, Staged},
    context::DeliveryContext,
    finished::Run,
    service,
    skipped::SkippedMessage,
    unapplied::Unapplied,
};
use crate::{
    calls,
    config::EndpointConfig,
    context::{Live, Step, decided},
    erasure, observer,
    outbox::requesters,
    resolver, session_changes,
    workflows::{self, WorkflowError, WorkflowRecords},
};

/// `run` is the run that led to `concluded`, if there was one.
pub(super) async fn commit(
    context: &mut DeliveryContext<'_, '_>,
    concluded: Concluded,
    run: Option<&Run>,
) -> Result<Step, CommitError> {
    let (endpoint, arrival) = (context.claim.endpoint, context.facts.arrival());
    let output = run.map(|run| &run.output);
    let is_outage = output.is_some_and(|output| output.interruption == Some(Interruption::Outage));
    let verdict = run.map(|run| verdict_of(&endpoint.config, run));
    if let Some(batch) = context.batch.take_if(|_| !Batch::accepts(&concluded, output))
        && !batch.commit_before(&concluded).await
    {
        return Ok(Step::Repeat);
    }
    let commit = match concluded {
        Concluded::Commit(commit) => commit,
        Concluded::PutBack { delay, note, postpone } => {
            return Ok(Box::pin(put_back(context, delay, *note, postpone, verdict, is_outage)).await);
        }
    };
    let mut prepared = prepare(context, commit, run).await?;
    if let (Some(batch), Some(verdict)) = (context.batch.take(), verdict) {
        let staged = Staged { observer: context.observer.take(), verdict, call: context.facts.call.as_deref() };
        batch.push(decided(context.delivery, arrival, prepared.answered.take().unwrap_or(prepared.commit)), staged);
        *context.live = prepared.after;
        return Ok(Step::Staged);
    }
    if output.is_some_and(|output| output.end == End::Done) {
        context.claim.prefetch_successor();
    }
    apply(context, prepared, verdict).await?;
    Ok(Step::Settled)
}

/// Commits part of a turn, and leaves its message unsettled. Returns the new version of its record.
pub(super) async fn commit_save(
    context: &mut DeliveryContext<'_, '_>,
    concluded: Concluded,
    run: &Run,
) -> Result<Version, CommitError> {
    let Concluded::Commit(mut commit) = concluded else { unreachable!("only a transient result decides nothing") };
    machine::leave_unsettled(&mut commit);
    let prepared = prepare(context, commit, Some(run)).await?;
    let verdict = verdict_of(&context.claim.endpoint.config, run);
    let committed = apply(context, prepared, Some(verdict)).await?;
    if committed.written == Written::AlreadyDecided {
        return Err(CommitError::EventChanged);
    }
    context.has_saved = true;
    context.observer.note_saved();
    committed.record_version.ok_or_else(|| CommitError::Unavailable("the engine has not reported a version".to_owned()))
}

fn verdict_of(config: &EndpointConfig, run: &Run) -> Verdict {
    let end =
        run.summary.observed_end(&run.output.end).filter(|_| run.output.interruption != Some(Interruption::Outage));
    end.map_or(Verdict::Nothing, |end| config.intake.verdict(&end))
}

struct Prepared {
    commit: Commit,
    /// The same with a response for NimBus's resolver or a requester.
    answered: Option<Commit>,
    /// The session's state after it.
    after: Live,
}

/// Adds what depends on the store, or on other systems.
async fn prepare(
    context: &mut DeliveryContext<'_, '_>,
    mut commit: Commit,
    run: Option<&Run>,
) -> Result<Prepared, CommitError> {
    let (endpoint, arrival) = (context.claim.endpoint, context.facts.arrival());
    let (config, output) = (&endpoint.config, run.map(|run| &run.output));
    service::cancel_if_skipped(endpoint, arrival, &commit).await.map_err(commit_error)?;
    if let Some(run) = run {
        let is_turn = context.workflow.is_some_and(|workflow| workflow.turn.is_some());
        let guarded = erasure::guard_recording(config, &mut commit, &run.output.end, is_turn, run.started_at);
        guarded.await.map_err(commit_error)?;
    }
    if let Some(workflow) = context.workflow {
        let records = WorkflowRecords(config);
        let dropped = workflows::drop_received_copies(records, &workflow.records, &mut commit, context.known.now);
        Box::pin(dropped).await.map_err(|error| match error {
            WorkflowError::Store(error) => commit_error(error),
            error => CommitError::Unavailable(error.to_string()),
        })?;
    }
    let after = Live::after(&context.known, arrival, &commit);
    context.observer.committing(context.known.state, &after.state, &mut commit);
    if context.has_saved {
        return Ok(Prepared { commit, answered: None, after });
    }
    let answered = resolver::respond(
        config,
        &endpoint.answered_types,
        arrival,
        &context.known,
        &commit,
        output,
        context.observer.trace(),
    )
    .await;
    let mut answered = answered.map_err(|error| CommitError::Unavailable(error.to_string()))?;
    if let Some(write) = commit.write().filter(|write| requesters::may_be_due(arrival, write)) {
        let notice = Box::pin(requesters::notice(config, arrival, context.known.answer, write)).await;
        if let Some(mut notice) = notice.map_err(|error| CommitError::Unavailable(error.to_string()))?
            && let Some(Effect::Store(write)) = answered.get_or_insert_with(|| commit.clone()).effects.first_mut()
        {
            context.observer.trace().iter().for_each(|trace| notice.message.set_trace(trace));
            context.observer.count_added_message();
            write.unit.outgoing.push(notice);
        }
    }
    if SkippedMessage::is_possible(arrival, context.known.answer, &commit)
        && let Some(skipped) = Box::pin(SkippedMessage::find(config, arrival)).await.map_err(commit_error)?
    {
        std::iter::once(&mut commit).chain(&mut answered).for_each(|commit| skipped.store_in(commit));
    }
    Ok(Prepared { commit, answered, after })
}

async fn apply(
    context: &mut DeliveryContext<'_, '_>,
    Prepared { commit, answered, after }: Prepared,
    verdict: Option<Verdict>,
) -> Result<Committed, CommitError> {
    let (endpoint, arrival) = (context.claim.endpoint, context.facts.arrival());
    let config = &endpoint.config;
    let (ends_lease, began) = (commit.write().is_some_and(|write| write.lease.is_some()), Instant::now());
    let callers = context.workflow.map(|workflow| calls::callers_of_workflows(&workflow.records, &commit));
    let changed_session = arrival.session.as_ref().filter(|_| session_changes::changes_data(&commit));
    let unapplied = Unapplied::of(arrival, context.workflow, &commit);
    let writes_record = |call: &&StoredCall| calls::is_written(&commit, &call.key);
    let call = context.call().filter(|call| !context.has_saved || writes_record(call)).map(|call| call.key.clone());
    let result = submit(context, commit, answered).await;
    config.notify_change(changed_session);
    for key in call.iter().chain(callers.iter().flatten()) {
        calls::notify_key(config, key);
    }
    let published = context.observer.committed(&result, began.elapsed());
    let committed = result?;
    if ends_lease {
        context.facts.lease.mark_ended();
    }
    observer::published(endpoint, published, committed);
    resolver::after_commit(config, arrival, committed.written, endpoint.now()).await;
    verdict.into_iter().for_each(|verdict| config.intake.record(context.claim.pass, verdict));
    if let Some(unapplied) = unapplied {
        Box::pin(unapplied.report(endpoint, &context.facts.identified)).await;
    }
    *context.live = after;
    Ok(committed)
}

/// The decision matters more than the response in `answered`, so a refused commit is tried again without it. A SQL
/// transaction has only one try.
async fn submit(
    context: &DeliveryContext<'_, '_>,
    commit: Commit,
    answered: Option<Commit>,
) -> Result<Committed, CommitError> {
    let (claim, delivery, arrival) = (&context.claim, context.delivery, context.facts.arrival());
    let Some(answered) = answered else { return claim.commit_one(delivery, arrival, commit).await };
    match claim.commit_one(delivery, arrival, answered).await {
        Err(CommitError::Refused(why)) if commit.write().is_none_or(|write| write.unit.transaction.is_none()) => {
            let committed = claim.commit_one(delivery, arrival, commit).await?;
            let config = &claim.endpoint.config;
            match config.resolver {
                Some(_) => resolver::log_unanswered(config, arrival, &why),
                None => requesters::log_unanswered(config, &arrival.event_id, &why),
            }
            Ok(committed)
        }
        result => result,
    }
}

/// A transient result decides nothing. `postpone` lets the message wait outside its session's queue.
async fn put_back(
    context: &mut DeliveryContext<'_, '_>,
    delay: Duration,
    note: StoreWrite,
    postpone: Option<Commit>,
    verdict: Option<Verdict>,
    is_outage: bool,
) -> Step {
    let (config, arrival) = (&context.claim.endpoint.config, context.facts.arrival());
    let text = note.history.as_ref().and_then(|line| Some(line.error.as_ref()?.text.clone())).unwrap_or_default();
    // If the history cannot be read, the note reports the store's error.
    let is_known = |history: Vec<_>| machine::is_known_wait(&history, &text);
    if is_outage && config.store.history(&config.name, &arrival.event_id).await.is_ok_and(is_known) {
        context.observer.keeps_waiting(&text, delay);
    } else {
        if let Err(step) = context.observer.note(note).await {
            return step;
        }
        calls::notify(config, context.call());
        context.observer.put_back(text, delay);
    }
    verdict.into_iter().for_each(|verdict| config.intake.record(context.claim.pass, verdict));
    let put_back = Step::PutBack { counted: arrival.origin == Origin::Main && !is_outage, delay };
    let Some(commit) = postpone else { return put_back };
    let after = Live::after(&context.known, arrival, &commit);
    if let Err(error) = context.claim.commit_one(context.delivery, arrival, commit).await {
        warn!(endpoint = %config.name, event = %arrival.event_id, %error, "the retry could not be scheduled; the message will be redelivered");
        return put_back;
    }
    calls::notify(config, context.call());
    *context.live = after;
    Step::Postponed
}

//! The path of one message: decide, run, conclude, commit.

use std::time::Duration;

use sprag_clock::random;
use sprag_core::{
    effect::Commit,
    machine::{self, Arrival, Claim, Concluded, Known, Next},
    message::{Delivery, MessageType, Origin},
    run::End,
};
use sprag_engine::{CommitError, Committed, Decided, commit_error};
use tokio::time::Instant;
use tracing::{error, warn};

use crate::{
    batch::{Batch, Staged},
    calls::{self, Call},
    context::{ClaimContext, Live, Step},
    endpoint::Endpoint,
    facts::Facts,
    handlers::{self, Resolved},
    observer::{self, DeliveryObserver},
    resolver,
    run::{self, Run},
    store_faults,
    trace::Ending,
};

/// Takes a message as far as it can go. With a `batch`, an ordinary success is staged there instead of committed.
/// A message that is to be put back may come with the span of that settlement.
pub(crate) async fn process<'a>(
    context: ClaimContext<'a>,
    live: &mut Live,
    delivery: &Delivery,
    facts: Facts,
    mut batch: Option<&mut Batch<'a>>,
    too_large: Option<&str>,
) -> (Step, Option<Ending>) {
    let ClaimContext { endpoint, pass, .. } = context;
    let (config, rules) = (&endpoint.config, &endpoint.rules);
    let (arrival, answer, before) = (facts.arrival(), &facts.identified.answer, live.clone());
    if arrival.kind == MessageType::Event && before.state.is_blocked_by(&arrival.event_id) && answer.decision.is_none()
    {
        warn!(endpoint = %config.name, event = %arrival.event_id, "a copy of the message that blocks its session is completed without a run");
    }
    let resolved = handlers::route(&*endpoint.handlers, &config.name, &config.formats, arrival);
    let known = Known {
        now: endpoint.now(),
        state: &before.state,
        state_changed: before.changed,
        answer,
        action: facts.action.as_ref(),
        claim: resolved.claim(),
        host_ended: facts.crashes.count,
        lease: facts.lease.known(),
        too_large,
    };
    let attempts = answer.outcome.as_ref().map_or(0, |stored| stored.attempts);
    let mut observer = DeliveryObserver::new(endpoint, delivery, arrival, attempts);
    let (mut admission, mut run, mut conflicts) = (None, None::<Run>, 0);
    if known.claim == Claim::Nobody
        && let Some(step) = Box::pin(leave_to_other_host(context, arrival, &known, &observer)).await
    {
        facts.lease.let_go().await;
        return (step, observer.end());
    }
    let mut call = Call::of(config, arrival, answer, &before.state).map(Box::new);

    let step = 'message: loop {
        let attempt_began = Instant::now();
        let error = 'attempt: {
            // The messages of a batch are new to the store. Their commit verifies that they have no record either.
            if let Some(call) = call.as_mut().filter(|_| batch.is_none())
                && let Err(error) = Box::pin(call.load()).await
            {
                break 'attempt commit_error(error);
            }
            let next = match call.as_ref().is_some_and(|call| call.is_repeat()) {
                true => Next::Commit(machine::drop_repeated_call(rules, arrival, &known)),
                false => machine::decide(rules, arrival, &known),
            };

            // Run the handler if the machine asks for it.
            let mut concluded = match (next, &resolved) {
                (Next::Commit(commit), _) => Concluded::Commit(commit),
                (Next::Drain, _) => break 'message Step::Drain,
                (Next::Run { attempt }, Resolved::Handler(handler)) => {
                    if let Some(call) = call.as_ref().filter(|_| !rules.sessions && batch.is_none()) {
                        match Box::pin(call.reserve()).await {
                            Ok(true) => continue 'message,
                            Ok(false) => {}
                            Err(error) => break 'attempt commit_error(error),
                        }
                    }
                    if admission.is_none() {
                        match run::admit(context, &facts, &observer).await {
                            Ok(admitted) => admission = Some(admitted),
                            Err(step) => break 'message step,
                        }
                    }
                    if run.is_none() {
                        run = Run::execute(endpoint, (handler, attempt), &facts, batch.as_deref(), &mut observer).await;
                    }
                    let Some(run) = &mut run else { break 'message Step::Repeat };
                    if let Some(error) = run.store_error() {
                        break 'attempt error;
                    }
                    let known = Known { now: endpoint.now(), ..known.clone() };
                    machine::conclude(rules, arrival, &known, run.ended(&**handler, attempt))
                }
                (Next::PutBack | Next::Run { .. }, _) => break 'message Step::release(config.back_off),
            };
            let reply = run.as_ref().and_then(|run| run.reply.as_ref());
            match (&call, &mut concluded) {
                (Some(call), Concluded::Commit(commit)) => call.update_commit(commit, reply),
                (Some(call), Concluded::PutBack { note, .. }) => call.update(note, None),
                (None, _) if reply.is_some() => {
                    warn!(endpoint = %config.name, event = %arrival.event_id, "the reply to $caller is dropped, because the message was not sent as a call");
                }
                (None, _) => {}
            }
            let output = run.as_ref().map(|run| &run.output);
            let verdict = output.map(|output| config.intake.verdict(&output.end));

            // Anything else than an ordinary success ends the batch. Reads of its uncommitted state cannot be validated.
            let decision = if let Concluded::Commit(commit) = &concluded { Some(commit) } else { None };
            let can_stage = output.is_some_and(|output| !output.external) && decision.is_some_and(Batch::accepts);
            if !can_stage && let Some(batch) = batch.take().filter(|batch| !batch.is_empty()) {
                let write = decision.and_then(Commit::write);
                let has_reads = write.is_some_and(|write| !write.unit.reads.iter().all(calls::is_record_read));
                if has_reads || !batch.commit().await {
                    break 'message Step::Repeat;
                }
            }

            // A transient result decides nothing.
            let mut commit = match concluded {
                Concluded::Commit(commit) => commit,
                Concluded::PutBack { delay, note, postpone } => {
                    let text = note.history.as_ref().and_then(|line| Some(line.error.as_ref()?.text.clone()));
                    Box::pin(observer.note(*note)).await;
                    call.iter().for_each(|call| call.notify());
                    observer.put_back(arrival, text.unwrap_or_default(), delay);
                    verdict.into_iter().for_each(|verdict| config.intake.record(pass, verdict));
                    let put_back = Step::PutBack { counted: arrival.origin == Origin::Main, delay };
                    let Some(commit) = postpone else { break 'message put_back };
                    let (state, changed) = machine::after_commit(&known, arrival, &commit);
                    if let Err(error) = context.commit_one(delivery, arrival, commit).await {
                        warn!(endpoint = %config.name, event = %arrival.event_id, %error, "the retry could not be scheduled; the message will be redelivered");
                        break 'message put_back;
                    }
                    *live = Live { state, changed };
                    break 'message Step::Postponed;
                }
            };

            // Stage or commit.
            let (state, changed) = machine::after_commit(&known, arrival, &commit);
            observer.committing(arrival, known.state, &state, &mut commit);
            let answered = match resolver::respond(config, arrival, &known, &commit, output, observer.trace()).await {
                Ok(answered) => answered,
                Err(error) => break 'attempt CommitError::Unavailable(error.to_string()),
            };
            if let (Some(batch), Some(verdict)) = (batch.take(), verdict) {
                run::discharge(endpoint, admission, &facts, &Step::Staged);
                let (delivery, message_id) = (delivery.clone(), arrival.message_id.clone());
                let decided = Decided { delivery, message_id, commit: answered.unwrap_or(commit) };
                let call = call.map(|call| call.into_key());
                batch.push(decided, Staged { facts, observer, verdict, call });
                return (Step::Staged, None);
            }
            if output.is_some_and(|output| output.end == End::Done) {
                context.prefetch_successor();
            }
            let (ends_lease, began) = (commit.write().is_some_and(|write| write.lease.is_some()), Instant::now());
            let result = submit(context, delivery, arrival, commit, answered).await;
            call.iter().for_each(|call| call.notify());
            let published = observer.committed(arrival, &result, began.elapsed());
            let committed = match result {
                Ok(committed) => committed,
                Err(error) => break 'attempt error,
            };
            if ends_lease {
                facts.lease.has_ended();
            }
            observer::published(endpoint, published, committed);
            resolver::after_commit(config, arrival, committed.written, endpoint.now()).await;
            verdict.into_iter().for_each(|verdict| config.intake.record(pass, verdict));
            *live = Live { state, changed };
            break 'message Step::Settled;
        };

        // Nothing was committed: run again, conclude with another result, or leave it to the redelivery.
        match (&error, run.take()) {
            (CommitError::StateConflict, Some(conflicting)) => {
                observer.conflicted();
                conflicts += 1;
                match machine::after_conflict(conflicts, conflicting.had_sql_conflict()) {
                    Ok(delay) => {
                        drop(conflicting);
                        tokio::time::sleep(delay.mul_f64(random())).await;
                    }
                    Err(end) => run = Some(conflicting.overruled(end)),
                }
            }
            (CommitError::Refused(text), Some(refused)) if !matches!(refused.output.end, End::Failed { .. }) => {
                run = Some(refused.refused(text.clone()));
            }
            (_, uncommitted) => {
                drop(uncommitted);
                break Box::pin(not_committed(context, &facts, &observer, &error, attempt_began.elapsed())).await;
            }
        }
    };
    drop(run);
    run::discharge(endpoint, admission, &facts, &step);
    facts.lease.let_go().await;
    (step, observer.end())
}

/// Releases a message that would end here for lack of a handler, if another host may have one.
async fn leave_to_other_host(
    context: ClaimContext<'_>,
    arrival: &Arrival,
    known: &Known<'_>,
    observer: &DeliveryObserver<'_>,
) -> Option<Step> {
    let Endpoint { config, rules, rollout, gate, .. } = context.endpoint;
    let needs_handler = || machine::decide(rules, arrival, &Known { claim: Claim::NotReady, ..known.clone() });
    if !rollout.has_peers(&config.name) || needs_handler() != Next::PutBack {
        return None;
    }
    match rollout.is_claimed_elsewhere(config, arrival).await {
        Ok(false) => None,
        Ok(true) => {
            let delay = context.claim.leave_to_other_hosts(config.back_off);
            observer.put_back(arrival, "left to a host that has a handler for this type".to_owned(), delay);
            Some(Step::release(delay))
        }
        Err(error) => {
            gate.log(&config.name, &error);
            Some(Step::release(config.back_off))
        }
    }
}

/// Reports an attempt that took no effect, and finds out whether the message or an outage is the cause.
async fn not_committed(
    context: ClaimContext<'_>,
    facts: &Facts,
    observer: &DeliveryObserver<'_>,
    error: &CommitError,
    took: Duration,
) -> Step {
    if matches!(error, CommitError::Unavailable(_) | CommitError::Refused(_))
        && let Some(delay) = store_faults::record(context, facts, error.to_string(), took).await
    {
        return observer.failed_alone(facts.arrival(), error, delay);
    }
    observer.not_committed(facts.arrival(), facts.provenance, error).await
}

/// The decision matters more than the resolver's response, so a refused commit is tried again without the response.
/// A SQL transaction has only one try.
async fn submit(
    context: ClaimContext<'_>,
    delivery: &Delivery,
    arrival: &Arrival,
    commit: Commit,
    answered: Option<Commit>,
) -> Result<Committed, CommitError> {
    let Some(answered) = answered else { return context.commit_one(delivery, arrival, commit).await };
    match context.commit_one(delivery, arrival, answered).await {
        Err(CommitError::Refused(why)) if commit.write().is_none_or(|write| write.unit.transaction.is_none()) => {
            let committed = context.commit_one(delivery, arrival, commit).await?;
            error!(endpoint = %context.endpoint.config.name, event = %arrival.event_id, "no response was sent to the resolver: {why}");
            Ok(committed)
        }
        result => result,
    }
}

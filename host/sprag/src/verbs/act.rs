//! Operator actions: accepted by the host, applied by the session's loop, followed here until they have ended.

use std::time::{Duration, Instant};

use serde::Serialize;
use sprag_api::{
    EventActionRequest, GroupAction, RepairSession, SkipSession, Wait,
    outcomes::{ActionOutcome, OutcomeQuery, OutcomeState, Receipt},
    view::{
        Action, ActionCounts, Copied, Done, EndpointTurned, EventDetail, GroupResult, Listing, SessionSkip, base64,
    },
};
use sprag_assembly::{
    failure::{Exit, Failure, Outcome},
    terminal::{self, BAD, GOOD, WAITING},
};
use sprag_clock::Backoff;
use sprag_core::{
    action::NEXT_TRY,
    ids::{ActionId, EndpointName, EventId},
    workflow::keys,
};

use super::{
    jobs::{JobFollower, describe_actions},
    send::wait::Waiter,
};
use crate::{
    args::{
        FollowArgs, HandoffCommand, PlainArgs, PurgeInboxArgs, ResubmitArgs, SessionArgs, SkipArgs, headers, read_body,
    },
    client::{Client, encode},
    output,
};

pub(crate) fn resubmit(args: ResubmitArgs) -> Outcome {
    let client = Client::connect(&args.follow.plain.host)?;
    let mut request = args.request;
    if let Some(keys) = &args.group.group {
        return on_group(&client.without_timeout(), keys, "resubmit", request, args.group.request, &args.follow);
    }
    let event = args.event.as_deref().expect("clap asks for an event without a group");
    request.headers = headers(&args.headers)?;
    if let Some(body) = &args.body {
        request.body_base64 = Some(base64(&read_body(body, args.binary)?));
    }
    match &request.to {
        Some(to) => send_copy(&client, event, to, &request, &args.follow),
        None => on_event(&client, event, "resubmit", &request, &args.follow),
    }
}

/// A copy is a new message at its endpoint, so it is followed like a sent one.
fn send_copy(
    client: &Client,
    event: &str,
    to: &EndpointName,
    request: &EventActionRequest,
    follow: &FollowArgs,
) -> Outcome {
    let path = format!("events/{}", encode(event));
    let mut followed = None;
    if !follow.no_wait {
        let original: EventDetail = client.fetch(&path, &serde_json::json!({ "endpoint": request.endpoint }))?;
        let waiter = Waiter::at(client, to, follow)?;
        followed = Some((waiter.track_copy(&original.event)?, waiter));
    }
    let copied: Copied = client.submit(&format!("{path}/resubmit"), request)?;
    let exit = output::confirm(follow.plain.json, &copied, "a copy was sent")?;
    followed.map_or(Ok(exit), |(tracked, waiter)| waiter.wait(&[(tracked.sent_as(&copied.sent), copied.sent)]))
}

pub(crate) fn skip(args: SkipArgs) -> Outcome {
    let client = Client::connect(&args.follow.plain.host)?;
    let request = EventActionRequest { endpoint: args.scope.endpoint, reason: Some(args.reason), ..Default::default() };
    if let Some(keys) = &args.group.group {
        return on_group(&client.without_timeout(), keys, "skip", request, args.group.request, &args.follow);
    }
    let event = args.event.as_deref().expect("clap asks for an event without a group");
    on_event(&client, event, "skip", &request, &args.follow)
}

pub(crate) fn handoff(command: HandoffCommand) -> Outcome {
    let (verb, args) = match command {
        HandoffCommand::Complete(args) => ("handoff/complete", args),
        HandoffCommand::Fail(args) => ("handoff/fail", args),
    };
    let client = Client::connect(&args.follow.plain.host)?;
    let request = EventActionRequest { endpoint: args.scope.endpoint, reason: args.reason, ..Default::default() };
    on_event(&client, &args.event, verb, &request, &args.follow)
}

pub(crate) fn skip_session(args: SessionArgs<SkipSession>) -> Outcome {
    let client = Client::connect(&args.follow.plain.host)?;
    let skip: SessionSkip = client.submit(&format!("sessions/{}/skip", encode(&args.session)), &args.request)?;
    let blocker = skip.blocked_by.as_ref().map_or_else(
        || "no blocking event".to_owned(),
        |event| format!("the blocking event {}", terminal::id(event.as_str())),
    );
    let takes = format!("{blocker}, {} parked and {} queued until {}", skip.parked, skip.queued, skip.cut_off);
    let session = terminal::id(skip.session.as_str());
    let Some(id) = skip.action else {
        let text = format!("would skip in session {session} of {}: {takes}", skip.endpoint);
        return output::result(args.follow.plain.json, &skip, &text);
    };
    anstream::eprintln!("skipping in session {session} of {}: {takes}", skip.endpoint);
    if args.follow.no_wait {
        if args.follow.plain.json {
            output::json(&skip)?;
        }
        return Ok(Exit::Done);
    }
    let action = wait(&client, id, deadline(&args.follow))?;
    told(&action, args.follow.plain.json)
}

pub(crate) fn mend_session(args: &SessionArgs<RepairSession>) -> Outcome {
    let client = Client::connect(&args.follow.plain.host)?;
    let action = client.submit(&format!("sessions/{}/mend", encode(&args.session)), &args.request)?;
    accepted(&client, &action, &args.follow)
}

pub(crate) fn change_intake(name: &str, verb: &str, request: &impl Serialize, plain: &PlainArgs) -> Outcome {
    let client = Client::connect(&plain.host)?;
    let turned: EndpointTurned = client.submit(&format!("endpoints/{}/{verb}", encode(name)), request)?;
    let endpoint = &turned.endpoint;
    let why = endpoint.reasons.join("; ");
    let why = if why.is_empty() { String::new() } else { format!(" ({})", terminal::one_line(&why)) };
    output::result(plain.json, &turned, &format!("{} is {}{why}", endpoint.endpoint, endpoint.state))
}

pub(crate) fn purge_inbox(args: &PurgeInboxArgs) -> Outcome {
    if !args.yes {
        return Err(Failure::usage(format!(
            "this deletes the inbox records of {:?} before {}; duplicates of those messages will be processed again",
            args.request.endpoint, args.request.before
        ))
        .help("add --yes to confirm"));
    }
    let done: Done = Client::connect(&args.host)?.without_timeout().submit("inbox/purge", &args.request)?;
    anstream::eprintln!("deleted: {}", done.count);
    Ok(Exit::Done)
}

fn deadline(follow: &FollowArgs) -> Instant {
    // An `Instant` overflows on very long timeouts; 136 years is as good as no limit.
    sprag_clock::real::instant() + follow.timeout.min(Duration::from_secs(u32::MAX.into()))
}

fn on_event(client: &Client, event: &str, verb: &str, request: &EventActionRequest, follow: &FollowArgs) -> Outcome {
    let action: Action = client.submit(&format!("events/{}/{verb}", encode(event)), request)?;
    // The repair of a signal is an action on its workflow's failed event.
    let is_on_workflow = action.event_id.as_ref().is_some_and(|id| id.as_str() != event && is_wake(id));
    if is_on_workflow && !follow.no_wait {
        let corrected = request.body_base64.is_some().then(|| event.into());
        return follow_repair(client, action.id, corrected, follow);
    }
    accepted(client, &action, follow)
}

fn is_wake(event: &EventId) -> bool {
    keys::slot_in(event.as_str()).is_some()
}

/// Waits until the workflow has acted on the corrected or dropped signal.
fn follow_repair(client: &Client, id: ActionId, signal: Option<EventId>, follow: &FollowArgs) -> Outcome {
    let deadline = deadline(follow);
    let mut action = wait(client, id, deadline)?;
    let query = OutcomeQuery { receipts: vec![Receipt { action: Some(id), event_id: signal, ..Receipt::default() }] };
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
    while action.state == "applied" && !action.failed {
        let outcomes: Listing<ActionOutcome> = client.submit("outcomes", &query)?;
        let Some(outcome) = outcomes.items.into_iter().next() else { break };
        let left = deadline.saturating_duration_since(sprag_clock::real::instant());
        if outcome.state == OutcomeState::Open && left.is_zero() {
            if follow.plain.json {
                output::json(&action)?;
            }
            anstream::eprintln!("{WAITING}still open:{WAITING:#} {}", terminal::safe(&outcome.text));
            return Ok(Exit::TryAgain);
        }
        if outcome.state != OutcomeState::Open {
            action.failed = outcome.state == OutcomeState::Failed;
            action.text = Some(outcome.text);
            break;
        }
        std::thread::park_timeout(backoff.next_delay().min(left));
    }
    told(&action, follow.plain.json)
}

fn accepted(client: &Client, action: &Action, follow: &FollowArgs) -> Outcome {
    if follow.no_wait {
        return output::confirm(follow.plain.json, action, &format!("accepted as action {}", action.id));
    }
    let deadline = deadline(follow);
    let action = wait(client, action.id, deadline)?;
    let exit = told(&action, follow.plain.json)?;
    // This action only ends a delay, and the event runs after it.
    if action.text.as_deref() == Some(NEXT_TRY) {
        return Waiter::at(client, &action.endpoint, follow)?.wait_for_run(&action, deadline);
    }
    Ok(exit)
}

fn told(action: &Action, as_json: bool) -> Outcome {
    if as_json {
        output::json(action)?;
    }
    let text = action.text.as_deref().map(terminal::safe).unwrap_or_default();
    match action.state.as_str() {
        "applied" if action.failed => {
            anstream::eprintln!("{BAD}failed:{BAD:#} {text}");
            Ok(Exit::Failed)
        }
        "applied" => {
            anstream::eprintln!("{GOOD}applied:{GOOD:#} {text}");
            Ok(Exit::Done)
        }
        "conflict" => {
            anstream::eprintln!("{BAD}conflict:{BAD:#} {text}");
            Ok(Exit::Failed)
        }
        _ => {
            anstream::eprintln!(
                "{WAITING}still open:{WAITING:#} action {} is queued for its session; follow it with `sprag audit`",
                action.id
            );
            Ok(Exit::TryAgain)
        }
    }
}

/// The action when it has ended or the time is over.
fn wait(client: &Client, id: ActionId, deadline: Instant) -> Result<Action, Failure> {
    loop {
        let left = deadline.saturating_duration_since(sprag_clock::real::instant()).min(Duration::from_secs(20));
        let request = Wait { wait: Some(format!("{}ms", left.as_millis())) };
        let action: Action = client.fetch(&format!("actions/{id}"), &request)?;
        if !action.is_open() || left.is_zero() {
            return Ok(action);
        }
    }
}

/// `common` has the arguments that a group shares with a single event.
fn on_group(
    client: &Client,
    keys: &str,
    verb: &str,
    common: EventActionRequest,
    group: GroupAction,
    follow: &FollowArgs,
) -> Outcome {
    if common.endpoint.is_some() {
        return Err(Failure::usage("--endpoint cannot be used with --group: the group determines the endpoint"));
    }
    let request = GroupAction { reason: common.reason, ..group };
    let mut job = JobFollower::new(client);
    let path = format!("groups/{}/{verb}", encode(keys));
    let result: GroupResult = job.request(&path, |path| client.submit(path, &request))?;
    if result.dry_run {
        if follow.plain.json {
            output::json(&result)?;
        } else {
            for event in &result.events {
                output::line(&terminal::id(event.as_str()))?;
            }
            anstream::eprintln!("would {verb} {} failures until {}", result.count, result.cut_off);
            tell_refused(&result);
        }
        return Ok(Exit::Done);
    }
    anstream::eprintln!("{} of {} failures until {} accepted", result.accepted, result.count, result.cut_off);
    tell_refused(&result);
    if follow.plain.json {
        output::json(&result)?;
    }
    if follow.no_wait {
        return Ok(if result.refused.is_empty() { Exit::Done } else { Exit::Failed });
    }
    let counts = if result.accepted == 0 { ActionCounts::default() } else { job.await_actions(deadline(follow))? };
    let refused = result.refused.len() as u64;
    let (exit, style) = match (counts.failed + counts.conflict + refused, counts.open) {
        (0, 0) => (Exit::Done, GOOD),
        (0, _) => (Exit::TryAgain, WAITING),
        _ => (Exit::Failed, BAD),
    };
    let advice = if counts.failed > 0 { "; see `sprag events groups`" } else { "" };
    anstream::eprintln!("{style}{}{style:#}{advice}", describe_actions(counts, refused));
    Ok(exit)
}

fn tell_refused(result: &GroupResult) {
    for refused in &result.refused {
        anstream::eprintln!("  {}: {}", terminal::id(refused.event_id.as_str()), terminal::safe(&refused.text));
    }
}

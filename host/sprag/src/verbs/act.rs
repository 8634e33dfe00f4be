//! Operator actions: accepted by the host, applied by the session's loop, followed here until they have ended.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use sprag_api::{
    time::Time,
    view::{Action, Copied, Done, EndpointTurned, GroupResult, SessionSkip, base64},
};
use sprag_core::ids::ActionId;

use crate::{
    cli::{
        FollowArgs, GroupArgs, HandoffArgs, HandoffVerb, MendSessionArgs, PlainArgs, PurgeInboxArgs, ResubmitArgs,
        SkipArgs, SkipSessionArgs,
    },
    client::{Client, encode},
    failure::{Exit, Failure, Outcome},
    output::{self, BAD, GOOD, WAITING},
    verbs::send::{headers, read_body},
};

pub(crate) fn resubmit(args: ResubmitArgs) -> Outcome {
    let client = Client::connect(&args.follow.host)?;
    if let Some(group) = &args.group.group {
        return on_group(&client, group, "resubmit", args.reason.as_deref(), &args.group, &args.follow);
    }
    let event = args.event.as_deref().expect("clap asks for an event without a group");
    let mut input = json!({
        "endpoint": args.follow.endpoint, "reason": args.reason, "again": args.again, "to": args.to, "headers": headers(&args.headers)?,
    });
    if let Some(body) = &args.body {
        input["body_base64"] = base64(&read_body(body, args.binary)?).into();
    }
    if args.original {
        input["original"] = true.into();
    }
    if args.to.is_some() {
        let copied: Copied = client.post(&format!("events/{}/resubmit", encode(event)), &[], &input)?;
        if args.follow.json {
            output::json(&copied)?;
        } else {
            output::unaudited(copied.audit_error.as_deref());
            anstream::eprintln!("a copy was sent");
        }
        return Ok(Exit::Done);
    }
    on_event(&client, event, "resubmit", &input, &args.follow)
}

pub(crate) fn skip(args: SkipArgs) -> Outcome {
    let client = Client::connect(&args.follow.host)?;
    if let Some(group) = &args.group.group {
        return on_group(&client, group, "skip", Some(&args.reason), &args.group, &args.follow);
    }
    let event = args.event.as_deref().expect("clap asks for an event without a group");
    on_event(&client, event, "skip", &json!({ "endpoint": args.follow.endpoint, "reason": args.reason }), &args.follow)
}

pub(crate) fn handoff(args: HandoffArgs) -> Outcome {
    let (verb, args) = match args.verb {
        HandoffVerb::Complete(args) => ("handoff/complete", args),
        HandoffVerb::Fail(args) => ("handoff/fail", args),
    };
    let client = Client::connect(&args.follow.host)?;
    on_event(
        &client,
        &args.event,
        verb,
        &json!({ "endpoint": args.follow.endpoint, "reason": args.reason }),
        &args.follow,
    )
}

pub(crate) fn skip_session(args: SkipSessionArgs) -> Outcome {
    let client = Client::connect(&args.follow.host)?;
    let input = json!({ "endpoint": args.follow.endpoint, "reason": args.reason, "dry_run": args.dry_run });
    let skip: SessionSkip = client.post(&format!("sessions/{}/skip", encode(&args.session)), &[], &input)?;
    let blocker = skip.blocked_by.as_ref().map_or_else(
        || "no blocking event".to_owned(),
        |event| format!("the blocking event {}", output::id(event.as_str())),
    );
    let takes = format!("{blocker}, {} parked and {} queued until {}", skip.parked, skip.queued, skip.cut_off);
    let session = output::id(skip.session.as_str());
    let Some(id) = skip.action else {
        if args.follow.json {
            output::json(&skip)?;
        } else {
            output::line(&format!("would skip in session {session} of {}: {takes}", skip.endpoint))?;
        }
        return Ok(Exit::Done);
    };
    anstream::eprintln!("skipping in session {session} of {}: {takes}", skip.endpoint);
    if args.follow.no_wait {
        if args.follow.json {
            output::json(&skip)?;
        }
        return Ok(Exit::Done);
    }
    let action = wait(&client, id, deadline(&args.follow))?;
    told(&action, args.follow.json)
}

pub(crate) fn mend_session(args: &MendSessionArgs) -> Outcome {
    let client = Client::connect(&args.follow.host)?;
    let input = json!({ "endpoint": args.follow.endpoint, "reason": args.reason });
    accepted(&client, &format!("sessions/{}/mend", encode(&args.session)), &input, &args.follow)
}

pub(crate) fn pause_endpoint(name: &str, reason: &str, plain: &PlainArgs) -> Outcome {
    intake_changed(name, "pause", &json!({ "reason": reason }), plain)
}

pub(crate) fn resume_endpoint(name: &str, reason: Option<&String>, plain: &PlainArgs) -> Outcome {
    intake_changed(name, "resume", &json!({ "reason": reason }), plain)
}

fn intake_changed(name: &str, verb: &str, input: &serde_json::Value, plain: &PlainArgs) -> Outcome {
    let client = Client::connect(&plain.host)?;
    let turned: EndpointTurned = client.post(&format!("endpoints/{}/{verb}", encode(name)), &[], input)?;
    output::unaudited(turned.audit_error.as_deref());
    if plain.json {
        output::json(&turned)?;
    } else {
        let endpoint = turned.endpoint;
        let why = endpoint.reasons.join("; ");
        let why = if why.is_empty() { String::new() } else { format!(" ({})", output::one_line(&why)) };
        output::line(&format!("{} is {}{why}", endpoint.endpoint, endpoint.state))?;
    }
    Ok(Exit::Done)
}

pub(crate) fn purge_inbox(args: &PurgeInboxArgs) -> Outcome {
    if !args.yes {
        return Err(Failure::usage(format!(
            "this deletes the inbox records of {:?} before {}; duplicates of those messages will be processed again",
            args.endpoint, args.before
        ))
        .help("add --yes to confirm"));
    }
    let done: Done = Client::connect(&args.host)?.post(
        "inbox/purge",
        &[],
        &json!({ "endpoint": args.endpoint, "before": Time(args.before), "reason": args.reason }),
    )?;
    output::unaudited(done.audit_error.as_deref());
    anstream::eprintln!("deleted: {}", done.count);
    Ok(Exit::Done)
}

fn deadline(follow: &FollowArgs) -> Instant {
    // An `Instant` overflows on very long timeouts; 136 years is as good as no limit.
    Instant::now() + follow.timeout.min(Duration::from_secs(u32::MAX.into()))
}

fn on_event(client: &Client, event: &str, verb: &str, input: &Value, follow: &FollowArgs) -> Outcome {
    accepted(client, &format!("events/{}/{verb}", encode(event)), input, follow)
}

fn accepted(client: &Client, path: &str, input: &Value, follow: &FollowArgs) -> Outcome {
    let action: Action = client.post(path, &[], input)?;
    if follow.no_wait {
        return told_open(&action, follow.json);
    }
    let action = wait(client, action.id, deadline(follow))?;
    told(&action, follow.json)
}

fn told_open(action: &Action, as_json: bool) -> Outcome {
    if as_json {
        output::json(action)?;
    } else {
        anstream::eprintln!("accepted as action {}", action.id);
    }
    Ok(Exit::Done)
}

fn told(action: &Action, as_json: bool) -> Outcome {
    if as_json {
        output::json(action)?;
    }
    let text = action.text.as_deref().map(output::safe).unwrap_or_default();
    match action.state.as_str() {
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
        let left = deadline.saturating_duration_since(Instant::now()).min(Duration::from_secs(20));
        let action: Action = client.get(&format!("actions/{id}"), &[("wait", format!("{}ms", left.as_millis()))])?;
        if !action.is_open() || left.is_zero() {
            return Ok(action);
        }
    }
}

fn on_group(
    client: &Client,
    key: &str,
    verb: &str,
    reason: Option<&str>,
    group: &GroupArgs,
    follow: &FollowArgs,
) -> Outcome {
    if follow.endpoint.is_some() {
        return Err(Failure::usage("--endpoint cannot be used with --group: the group determines the endpoint"));
    }
    let input = json!({
        "session": group.session, "digest": group.digest, "since": group.since.map(Time), "until": group.until.map(Time),
        "reason": reason, "dry_run": group.dry_run,
    });
    let result: GroupResult = client.post(&format!("groups/{}/{verb}", encode(key)), &[], &input)?;
    if result.dry_run {
        if follow.json {
            output::json(&result)?;
        } else {
            for event in &result.events {
                output::line(&output::id(event.as_str()))?;
            }
            anstream::eprintln!("would {verb} {} failures until {}", result.count, result.cut_off);
            tell_refused(&result);
        }
        return Ok(Exit::Done);
    }
    anstream::eprintln!("{} of {} failures until {} accepted", result.accepted, result.count, result.cut_off);
    tell_refused(&result);
    if follow.json {
        output::json(&result)?;
    }
    if follow.no_wait {
        return Ok(if result.refused.is_empty() { Exit::Done } else { Exit::Failed });
    }
    let deadline = deadline(follow);
    let (mut applied, mut conflicts, mut open) = (0, 0, 0);
    for id in &result.actions {
        match wait(client, *id, deadline)?.state.as_str() {
            "applied" => applied += 1,
            "conflict" => conflicts += 1,
            _ => open += 1,
        }
    }
    anstream::eprintln!("{GOOD}applied {applied}{GOOD:#}, conflicts {conflicts}, still open {open}");
    Ok(match (conflicts + result.refused.len(), open) {
        (0, 0) => Exit::Done,
        (0, _) => Exit::TryAgain,
        _ => Exit::Failed,
    })
}

fn tell_refused(result: &GroupResult) {
    for refused in &result.refused {
        anstream::eprintln!("  {}: {}", output::id(refused.event_id.as_str()), output::safe(&refused.text));
    }
}

//! `send --wait` and `resubmit`: follows sent messages to their outcomes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use serde::Serialize;
use serde_json::json;
use sprag_api::view::{Action, Endpoint, Event, EventDetail, Listing, Sent};
use sprag_assembly::{
    failure::{Exit, Failure},
    terminal::{self, FAINT},
};
use sprag_core::{
    format::{self, FormatConfig},
    ids::{EndpointName, EventId, MessageId},
    machine,
    message::property,
    outcome::Outcome,
};
use sprag_server::wire::NewMessage;

use super::lookup::{EndpointResult, Lookup, Tracked, pause, retry_once};
use crate::{
    args::{FollowArgs, SendArgs},
    client::{Client, encode},
    output,
    verbs::{known_types, list::show_log, readers},
};

pub(super) const UNMATCHED_HELP: &str = "check the filters of the topic's subscriptions";

/// A remote broker may still be forwarding a message that is in no endpoint's queue yet.
const ROUTING_TIME: Duration = Duration::from_secs(2);

/// How outcomes are printed.
enum Format {
    Text,
    Json,
    JsonLines,
    /// The caller has printed its own JSON.
    Silent,
}

#[derive(Serialize)]
struct WaitReport<'a> {
    #[serde(flatten)]
    sent: &'a Sent,
    events: &'a [EndpointResult],
}

pub(crate) struct Waiter<'a> {
    client: &'a Client,
    timeout: Duration,
    format: Format,
    endpoints: Vec<Endpoint>,
    /// Where the messages are sent. `None` for an operator's copy.
    entity: Option<&'a str>,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(client: &'a Client, args: &'a SendArgs) -> Result<Self, Failure> {
        let format = match (args.json, &args.lines) {
            (true, None) => Format::Json,
            (true, Some(_)) => Format::JsonLines,
            (false, _) => Format::Text,
        };
        let endpoints = readers::find(client, &args.entity)?;
        Ok(Self { client, timeout: args.timeout, format, endpoints, entity: Some(&args.entity) })
    }

    /// For messages that go to one endpoint.
    pub(crate) fn at(client: &'a Client, endpoint: &EndpointName, follow: &FollowArgs) -> Result<Self, Failure> {
        let mut endpoints = client.get::<Listing<Endpoint>>("endpoints")?.items;
        endpoints.retain(|it| it.endpoint == *endpoint);
        let format = if follow.plain.json { Format::Silent } else { Format::Text };
        Ok(Self { client, timeout: follow.timeout, format, endpoints, entity: None })
    }

    fn lookup(&self) -> Lookup<'_> {
        Lookup::live(self.client, &self.endpoints)
    }

    /// Call this before copying the event. The copy keeps the event's id.
    pub(crate) fn track_copy(&self, event: &Event) -> Result<Tracked, Failure> {
        self.lookup().with_earlier_events(Tracked {
            id: event.event_id.as_str().into(),
            envelope_id: Some(event.event_id.clone()),
            session: event.session.clone(),
            due: None,
            before: Vec::new(),
            reuse_id: None,
            reused_before: BTreeMap::new(),
        })
    }

    /// Call this before sending the messages, which must have ids.
    pub(super) fn track(&self, messages: &[&NewMessage]) -> Result<Vec<Tracked>, Failure> {
        let tracked = messages.iter().map(|message| Self::identify(message)).collect::<Result<Vec<_>, _>>()?;
        let lookup = self.lookup().before_sending(&tracked);
        tracked.into_iter().map(|tracked| lookup.with_earlier_events(tracked)).collect()
    }

    fn identify(message: &NewMessage) -> Result<Tracked, Failure> {
        let message = message.clone().sent_at(sprag_clock::now()).into_message().map_err(Failure::usage)?;
        let decoded = format::decode(&message, &FormatConfig::default());
        let envelope_id = decoded.event_id.clone();
        let envelope_id = envelope_id.or_else(|| message.text_property(property::EVENT_ID).map(EventId::from));
        let id = message.message_id.clone().ok_or_else(|| Failure::usage("--wait needs a message id"))?;
        let reuse_id = machine::reuse_id(envelope_id.as_ref().map_or(id.as_str(), EventId::as_str), &message, &decoded);
        Ok(Tracked {
            id,
            envelope_id,
            session: message.session_id,
            due: message.scheduled_for,
            before: Vec::new(),
            reuse_id: Some(reuse_id),
            reused_before: BTreeMap::new(),
        })
    }

    /// Prints every message's outcomes. A failure takes precedence over an unfinished message in the exit code.
    pub(crate) fn wait(&self, messages: &[(Tracked, Sent)]) -> Result<Exit, Failure> {
        let started = sprag_clock::real::instant();
        let sent_at = sprag_clock::now();
        let mut exits = Vec::new();
        let mut unsupported_at = BTreeSet::<String>::new();
        // The events of the messages before `prefetched_until`.
        let (live, mut prefetched, mut prefetched_until) = (self.lookup(), self.lookup(), 0);
        for (index, (message, sent)) in messages.iter().enumerate() {
            if let Some(entity) = self.entity.filter(|_| index >= prefetched_until && index + 1 < messages.len()) {
                let count;
                (prefetched, count) = self.lookup().after_leaving(entity, &messages[index..])?;
                prefetched_until = index + count;
            }
            let polled = (index < prefetched_until).then(|| prefetched.poll(message)).transpose()?;
            // A remote broker may have been forwarding the message then, so only a result is conclusive.
            let mut conclusive = polled.filter(|(events, waiting)| !events.is_empty() && waiting.is_empty());
            let routed_at = message.due.unwrap_or(sent_at).max(sent_at).after(ROUTING_TIME);
            let (events, problem) = loop {
                if sent.unmatched {
                    break (Vec::new(), Some(unmatched(&message.id)));
                }
                let is_routed = sprag_clock::now() >= routed_at;
                let is_late = started.elapsed() >= self.timeout;
                let (events, waiting) = conclusive.take().map_or_else(|| live.poll(message), Ok)?;
                if waiting.is_empty() && (is_routed || events.iter().any(|it| !it.duplicate || message.due.is_none())) {
                    let problem = events.is_empty().then(|| not_received(&message.id));
                    break (events, problem);
                }
                if is_late {
                    break (events, Some(timed_out(&message.id, &waiting)));
                }
                pause((started.elapsed() / 10).clamp(Duration::from_millis(10), Duration::from_millis(500)));
            };
            let report = WaitReport { sent, events: &events };
            match self.format {
                Format::Json => output::json(&report)?,
                Format::JsonLines => output::json_line(&report)?,
                Format::Text => events.iter().try_for_each(print)?,
                Format::Silent => {}
            }
            exits.extend(events.iter().map(|result| exit_code(result.detail.event.outcome)));
            exits.extend(problem.inspect(Failure::report).map(|problem| problem.exit));
            let unsupported = events.iter().filter(|result| has_no_handler(&result.detail));
            unsupported_at.extend(unsupported.map(|result| result.detail.event.endpoint.to_string()));
        }
        for endpoint in &unsupported_at {
            anstream::eprintln!("{}", known_types::describe_endpoint(self.client, endpoint));
        }
        Ok([Exit::Failed, Exit::TryAgain].into_iter().find(|exit| exits.contains(exit)).unwrap_or(Exit::Done))
    }

    /// Prints the outcome of the run that follows an operator's action on a delayed event.
    pub(crate) fn wait_for_run(&self, action: &Action, deadline: Instant) -> Result<Exit, Failure> {
        let id = action.event_id.as_ref().map_or("", EventId::as_str);
        loop {
            let (path, query) = (format!("events/{}", encode(id)), json!({ "endpoint": action.endpoint }));
            let detail: EventDetail = retry_once(|| self.client.fetch(&path, &query))?;
            let mut since_action = detail.history.iter().rev().take_while(|entry| entry.by.is_none());
            let exit = exit_code(detail.event.outcome);
            if exit != Exit::TryAgain || since_action.any(|entry| entry.started_at.is_some()) {
                if !matches!(self.format, Format::Silent) {
                    print(&EndpointResult { detail, duplicate: false })?;
                }
                return Ok(exit);
            }
            if sprag_clock::real::instant() >= deadline {
                return Err(timed_out(&id.into(), &[action.endpoint.as_str()]));
            }
            pause(Duration::from_millis(50));
        }
    }
}

fn has_no_handler(EventDetail { event, .. }: &EventDetail) -> bool {
    event.outcome == Outcome::Unsupported
        || event.error.as_ref().is_some_and(|error| error.kind == sprag_core::outcome::kind::NO_HANDLER)
}

fn exit_code(outcome: Outcome) -> Exit {
    match outcome {
        Outcome::Completed | Outcome::Skipped | Outcome::Handoff => Exit::Done,
        Outcome::Failed | Outcome::DeadLettered | Outcome::Unsupported => Exit::Failed,
        Outcome::Pending | Outcome::Deferred => Exit::TryAgain,
    }
}

fn unmatched(id: &MessageId) -> Failure {
    Failure::failed(format!("{} matched no subscription and was discarded", terminal::id(id.as_str())))
        .help(UNMATCHED_HELP)
}

fn not_received(id: &MessageId) -> Failure {
    Failure::failed(format!("{} was sent, but no endpoint of this host recorded it", terminal::id(id.as_str())))
        .help("check the entity's readers and filters; if the endpoint sets id_from, pass that value as --id")
}

fn timed_out(id: &MessageId, endpoints: &[&str]) -> Failure {
    let at = if endpoints.is_empty() { String::new() } else { format!(" at {}", endpoints.join(", ")) };
    Failure::new(
        Exit::TryAgain,
        format!("timed out: {} was sent but has no outcome yet{at}", terminal::id(id.as_str())),
    )
    .help("raise --timeout, or look for a pause, a missing handler or an outage with `sprag endpoints`")
}

fn print(EndpointResult { detail, duplicate }: &EndpointResult) -> Result<(), Failure> {
    let event = &detail.event;
    let id = terminal::id(event.event_id.as_str());
    let endpoint = terminal::id(event.endpoint.as_str());
    let outcome = event.outcome.name();
    let style = terminal::of_outcome(event.outcome);
    if *duplicate {
        return output::line(&format!("{FAINT}duplicate{FAINT:#} {id} at {endpoint}: already {outcome}"));
    }
    let attempt = detail.history.iter().rfind(|entry| entry.started_at.is_some());
    let error = event.error.as_ref().or_else(|| attempt?.error.as_ref());
    let why = error.map(|error| format!("{}: {}", error.kind, error.text)).or_else(|| event.reason.clone());
    let why = why.map(|why| format!(": {}", terminal::safe(&why).replace('\n', "\n  "))).unwrap_or_default();
    output::line(&format!("{style}{outcome}{style:#} {id} at {endpoint}{why}"))?;
    attempt.into_iter().try_for_each(show_log)?;
    match (event.outcome, detail.retry_at) {
        (Outcome::Failed, Some(at)) => anstream::eprintln!("it will be retried at {at}"),
        (Outcome::Failed, None) => {
            anstream::eprintln!("fix the cause, then run `sprag resubmit {id} --endpoint {endpoint}`");
        }
        (Outcome::Deferred, _) => {
            anstream::eprintln!("it is parked behind another event; see `sprag sessions --blocked`")
        }
        _ => {}
    }
    Ok(())
}

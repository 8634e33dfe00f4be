//! `send --wait` and `resubmit`: follows sent messages to their outcomes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use sprag_api::view::{Action, Endpoint, Event, EventDetail, Listing, PeekedMessage, Sent};
use sprag_assembly::{
    failure::{Exit, Failure},
    terminal::{self, FAINT},
};
use sprag_core::{
    format::{self, FormatConfig},
    ids::{EndpointName, EventId, MessageId, SessionId},
    machine,
    message::property,
    outcome::{Outcome, kind},
    reserved_ids,
    time::Timestamp,
};

use crate::{
    args::{FollowArgs, SendArgs},
    client::{Client, encode},
    output,
    verbs::{known_types, list::show_log, readers},
};

pub(super) const UNMATCHED_HELP: &str = "check the filters of the topic's subscriptions";

const NOT_FOUND: &str = "SPR0201";
const RATE_LIMITED: &str = "SPR0218";
/// A remote broker may still be forwarding a message that is in no endpoint's queue yet.
const ROUTING_TIME: Duration = Duration::from_secs(2);

/// A message to follow.
pub(crate) struct Tracked {
    id: MessageId,
    /// The id in its envelope, under which endpoints record it.
    envelope_id: Option<EventId>,
    session: Option<SessionId>,
    due: Option<Timestamp>,
    /// The event that had this id before the send, per endpoint. Its outcome must not be mistaken for the new one.
    before: Vec<Option<EventDetail>>,
    /// The event id that the message gets if a different one has used its id.
    reuse_id: Option<String>,
    /// The endpoints at which that event existed before the send, each with its number of duplicates.
    reused_before: BTreeMap<EndpointName, u32>,
}

impl Tracked {
    /// Adds the id that the host has chosen.
    pub(crate) fn sent_as(self, sent: &Sent) -> Self {
        Self { id: sent.message_id.clone().unwrap_or(self.id), ..self }
    }
}

/// How outcomes are printed.
enum Format {
    Text,
    Json,
    JsonLines,
    /// The caller has printed its own JSON.
    Silent,
}

#[derive(Serialize)]
struct EndpointResult {
    #[serde(flatten)]
    detail: EventDetail,
    /// The outcome is that of an earlier message with the same id.
    duplicate: bool,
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
}

impl<'a> Waiter<'a> {
    pub(super) fn new(client: &'a Client, args: &'a SendArgs) -> Result<Self, Failure> {
        let format = match (args.json, &args.lines) {
            (true, None) => Format::Json,
            (true, Some(_)) => Format::JsonLines,
            (false, _) => Format::Text,
        };
        Ok(Self { client, timeout: args.timeout, format, endpoints: readers::find(client, &args.entity)? })
    }

    /// For messages that go to one endpoint.
    pub(crate) fn at(client: &'a Client, endpoint: &EndpointName, follow: &FollowArgs) -> Result<Self, Failure> {
        let mut endpoints = client.get::<Listing<Endpoint>>("endpoints")?.items;
        endpoints.retain(|it| it.endpoint == *endpoint);
        let format = if follow.plain.json { Format::Silent } else { Format::Text };
        Ok(Self { client, timeout: follow.timeout, format, endpoints })
    }

    /// Call this before copying the event. The copy keeps the event's id.
    pub(crate) fn track_copy(&self, event: &Event) -> Result<Tracked, Failure> {
        self.with_earlier_events(Tracked {
            id: event.event_id.as_str().into(),
            envelope_id: Some(event.event_id.clone()),
            session: event.session.clone(),
            due: None,
            before: Vec::new(),
            reuse_id: None,
            reused_before: BTreeMap::new(),
        })
    }

    /// Call this before sending the message, which must have an id.
    pub(super) fn track(&self, message: &sprag_server::wire::NewMessage) -> Result<Tracked, Failure> {
        let message = message.clone().sent_at(sprag_clock::now()).into_message().map_err(Failure::usage)?;
        let decoded = format::decode(&message, &FormatConfig::default());
        let envelope_id = decoded.event_id.clone();
        let envelope_id = envelope_id.or_else(|| message.text_property(property::EVENT_ID).map(EventId::from));
        let id = message.message_id.clone().ok_or_else(|| Failure::usage("--wait needs a message id"))?;
        let reuse_id = machine::reuse_id(envelope_id.as_ref().map_or(id.as_str(), EventId::as_str), &message, &decoded);
        self.with_earlier_events(Tracked {
            id,
            envelope_id,
            session: message.session_id,
            due: message.scheduled_for,
            before: Vec::new(),
            reuse_id: Some(reuse_id),
            reused_before: BTreeMap::new(),
        })
    }

    fn with_earlier_events(&self, tracked: Tracked) -> Result<Tracked, Failure> {
        let (mut before, mut reused_before) = (Vec::new(), BTreeMap::new());
        for endpoint in &self.endpoints {
            let event = self.event(endpoint, &tracked, true)?;
            if let Some(id) = tracked.reuse_id.as_ref().filter(|_| event.is_some())
                && let Some(reuse) = self.event_by_id(endpoint, id)?
            {
                reused_before.insert(endpoint.endpoint.clone(), reuse.duplicates);
            }
            before.push(event);
        }
        Ok(Tracked { before, reused_before, ..tracked })
    }

    /// Prints every message's outcomes. A failure takes precedence over an unfinished message in the exit code.
    pub(crate) fn wait(&self, messages: &[(Tracked, Sent)]) -> Result<Exit, Failure> {
        let started = sprag_clock::real::instant();
        let sent_at = sprag_clock::now();
        let mut exits = Vec::new();
        let mut unsupported_at = BTreeSet::<String>::new();
        for (message, sent) in messages {
            let routed_at = message.due.unwrap_or(sent_at).max(sent_at).after(ROUTING_TIME);
            let (events, problem) = loop {
                if sent.unmatched {
                    break (Vec::new(), Some(unmatched(&message.id)));
                }
                let is_routed = sprag_clock::now() >= routed_at;
                let is_late = started.elapsed() >= self.timeout;
                let (events, waiting) = self.poll(message)?;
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
            let detail: EventDetail =
                self.get(&format!("events/{}", encode(id)), &json!({ "endpoint": action.endpoint }))?;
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

    /// The results so far, and the endpoints that have yet to process the message.
    fn poll(&self, message: &Tracked) -> Result<(Vec<EndpointResult>, Vec<&str>), Failure> {
        let mut results = Vec::new();
        let mut waiting = Vec::new();
        for (endpoint, before) in self.endpoints.iter().zip(&message.before) {
            let mut event = self.event(endpoint, message, before.is_some())?;
            let progress = |event: &Option<EventDetail>| event.as_ref().map(|it| (runs(it), it.duplicates));
            if progress(&event) == progress(before) {
                if self.may_be_queued(endpoint, message)? {
                    waiting.push(endpoint.endpoint.as_str());
                    continue;
                }
                // An outcome is recorded before its message leaves the queue, so this second read is conclusive.
                event = self.event(endpoint, message, before.is_some())?;
            }
            // The event can be that of another message with this id, which was ahead in the queue.
            let is_decided = event.as_ref().is_some_and(|it| it.event.outcome != Outcome::Pending);
            if is_decided && lists(&self.queued(endpoint, message)?, message) {
                waiting.push(endpoint.endpoint.as_str());
                continue;
            }
            let is_unchanged = event.is_some() && progress(&event) == progress(before);
            if let Some(result) = self.reuse(endpoint, message, is_unchanged)? {
                results.push(result);
                continue;
            }
            let Some(mut detail) = event else { continue };
            let duplicate = before.as_ref().is_some_and(|before| runs(before) == runs(&detail));
            // Without an inbox a repeated id runs again, but a final outcome on record is never replaced.
            if !duplicate
                && before
                    .as_ref()
                    .is_some_and(|it| it.event.event_id == detail.event.event_id && it.event.outcome.is_final())
                && let Some(run) = detail.history.iter().rfind(|entry| entry.started_at.is_some())
            {
                detail.event.outcome = run.outcome.unwrap_or(Outcome::Pending);
                detail.event.error = run.error.clone();
                detail.event.reason = run.reason.clone();
            }
            if detail.event.outcome == Outcome::Pending {
                waiting.push(endpoint.endpoint.as_str());
            }
            results.push(EndpointResult { detail, duplicate });
        }
        Ok((results, waiting))
    }

    /// A subscription's filter may have excluded the message.
    fn may_be_queued(&self, endpoint: &Endpoint, message: &Tracked) -> Result<bool, Failure> {
        let page = self.queued(endpoint, message)?;
        Ok(page.next.is_some() || lists(&page, message))
    }

    /// Only one page is read, because pages include bodies.
    fn queued(&self, endpoint: &Endpoint, message: &Tracked) -> Result<Listing<PeekedMessage>, Failure> {
        let session = message.session.as_ref().filter(|_| endpoint.requires_session == Some(true));
        self.get("peek", &json!({ "entity": endpoint.source, "limit": 20, "session": session }))
    }

    /// The message's dead letter, if a different message has used its id. An endpoint with its own format settings
    /// derives another event id, so the latest such dead letter counts if the message has left no other trace.
    fn reuse(
        &self,
        endpoint: &Endpoint,
        message: &Tracked,
        has_no_trace: bool,
    ) -> Result<Option<EndpointResult>, Failure> {
        let Some(id) = &message.reuse_id else { return Ok(None) };
        if let Some(detail) = self.event_by_id(endpoint, id)? {
            let before = message.reused_before.get(&endpoint.endpoint);
            let is_reached = before != Some(&detail.duplicates);
            return Ok(is_reached.then(|| EndpointResult { duplicate: before.is_some(), detail }));
        }
        let Some(id) = machine::without_suffix(id).filter(|_| has_no_trace) else { return Ok(None) };
        let filter = json!({ "endpoint": endpoint.endpoint, "id": format!("{id}~"), "session": message.session });
        let detail = self.first_event(endpoint, filter, true)?;
        Ok(detail.map(|detail| EndpointResult { duplicate: detail.duplicates > 0, detail }))
    }

    /// The latest event with the message's id and session. If another message owns the id, that is `ID~SUFFIX`.
    fn event(
        &self,
        endpoint: &Endpoint,
        message: &Tracked,
        may_be_taken: bool,
    ) -> Result<Option<EventDetail>, Failure> {
        let given = message.envelope_id.iter().map(EventId::as_str).chain([message.id.as_str()]);
        // An id that is reserved for a webhook or a schedule always gets a suffix.
        let suffixed = Vec::from_iter(given.clone().filter(|id| id.contains([':', '@'])).map(reserved_ids::suffixed));
        let mut ids = suffixed.iter().map(String::as_str).chain(given);
        let Some(owner) = ids.find_map(|id| self.event_by_id(endpoint, id).transpose()).transpose()? else {
            return Ok(None);
        };
        let is_same_session = owner.event.session == message.session;
        if is_same_session && !may_be_taken {
            return Ok(Some(owner));
        }
        let id = format!("{}~", owner.event.event_id);
        let since = is_same_session.then_some(owner.event.updated_at);
        let filter = json!({ "endpoint": endpoint.endpoint, "id": id, "session": message.session, "since": since });
        Ok(self.first_event(endpoint, filter, false)?.or(Some(owner)))
    }

    /// The first listed event that began as the dead letter `id-reused`, or the first that did not.
    fn first_event(
        &self,
        endpoint: &Endpoint,
        mut filter: Value,
        wants_reuse: bool,
    ) -> Result<Option<EventDetail>, Failure> {
        loop {
            let page: Listing<Event> = self.get("events", &filter)?;
            for event in page.items.iter().filter(|event| wants_reuse || !is_reuse(event)) {
                let detail = self.event_by_id(endpoint, event.event_id.as_str())?;
                if detail.as_ref().is_some_and(|detail| began_as_reuse(detail) == wants_reuse) {
                    return Ok(detail);
                }
            }
            if page.next.is_none() {
                return Ok(None);
            }
            filter["after"] = json!(page.next);
        }
    }

    fn event_by_id(&self, endpoint: &Endpoint, id: &str) -> Result<Option<EventDetail>, Failure> {
        match self.get(&format!("events/{}", encode(id)), &json!({ "endpoint": endpoint.endpoint })) {
            Err(failure) if failure.code.as_deref() == Some(NOT_FOUND) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Retries once: polling can reach a token's rate limit, and `sprag dev` closes connections when it restarts.
    fn get<T: DeserializeOwned>(&self, path: &str, query: &Value) -> Result<T, Failure> {
        match self.client.fetch(path, query) {
            Err(failure) if failure.exit == Exit::TryAgain || failure.code.as_deref() == Some(RATE_LIMITED) => {
                pause(Duration::from_secs(1));
                self.client.fetch(path, query)
            }
            result => result,
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the interval of a bounded poll")]
fn pause(time: Duration) {
    std::thread::sleep(time);
}

fn lists(page: &Listing<PeekedMessage>, message: &Tracked) -> bool {
    page.items.iter().any(|it| it.message.message_id.as_ref() == Some(&message.id))
}

fn is_reuse(event: &Event) -> bool {
    event.error.as_ref().is_some_and(|error| error.kind == kind::ID_REUSED)
}

/// A resubmission replaces the event's error, but not its history.
fn began_as_reuse(detail: &EventDetail) -> bool {
    let mut errors = detail.history.iter().filter_map(|entry| entry.error.as_ref());
    is_reuse(&detail.event) || errors.any(|error| error.kind == kind::ID_REUSED)
}

fn has_no_handler(EventDetail { event, .. }: &EventDetail) -> bool {
    event.outcome == Outcome::Unsupported
        || event.error.as_ref().is_some_and(|error| error.kind == sprag_core::outcome::kind::NO_HANDLER)
}

fn runs(detail: &EventDetail) -> (EventId, usize) {
    (detail.event.event_id.clone(), detail.history.iter().filter(|entry| entry.started_at.is_some()).count())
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

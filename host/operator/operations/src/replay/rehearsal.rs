//! Rehearses the repair of a session: replays its failed message and then its parked ones over one state overlay.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use bytes::Bytes;
use sprag_api::{
    Caller, Error, Result,
    replay::{EventReplay, Rehearsal, RehearsalEnd, RehearsalRequest, ReplayReport},
    view::SessionLine,
};
use sprag_core::{
    identity,
    ids::{Digest, EventId, EventType, HandlerName, MessageId},
    machine::{self, Arrival},
    message::MessageType,
    run::StateWrite,
    session_state::BlockKind,
    timer::{self, Timer},
    workflow::control::Control,
};
use sprag_endpoints::{MaskBudget, ReportMask, caller_of, kept::as_first_delivery};
use sprag_replay::{NotHandled, Recording, Replay, Report, RunContext, Sandbox, StateChange, Status, stub::Stubs};
use sprag_runtime::StateReader as _;
use sprag_transport::Peeked;
use sprag_worker::{
    EndpointConfig, dead_letters,
    handlers::{self, Resolved},
    state::{Overlay, StoreState},
};

use super::{ReplayService, cannot_load, parked::ParkedMessages, parse_stubs, recording};
use crate::{listings, sessions};

/// Bounds the reports and state writes of one rehearsal, which are all in memory.
const MAX_BYTES: usize = 64 << 20;

pub(super) async fn rehearse(
    service: &ReplayService,
    request: RehearsalRequest,
    component: Option<Bytes>,
    caller: &Caller,
) -> Result<Rehearsal> {
    let stubs = parse_stubs(request.stubs.as_deref())?;
    let (endpoint, line, queued) = find_session(service, &request).await?;
    let scope = format!("session {}", request.session);
    service.audit_inputs(Some(&endpoint.name), caller, &scope, component.as_ref(), request.stubs.is_some()).await?;
    let mut parked = ParkedMessages::list(endpoint, &request.session, &caller.cancellation).await?;
    let mut rehearser = Rehearser {
        service,
        endpoint,
        stubs,
        versions: Versions { component, ..Versions::default() },
        state: Arc::new(Overlay::new(Arc::new(StoreState(Arc::clone(&endpoint.records.it))))),
        finished: HashSet::new(),
        mask: None,
        items: Vec::new(),
        bytes: 0,
    };
    let mut stop = None;
    if let Some(block) = &line.blocked_by
        && let Some(id) = &block.event_id
    {
        stop = rehearser.run_blocker(id, block.kind == BlockKind::Handoff.name()).await?;
    }
    let end = loop {
        if let Some(end) = stop {
            break end;
        }
        if rehearser.bytes > MAX_BYTES && parked.remaining() > 0 {
            break RehearsalEnd::SizeLimit;
        }
        let Some(peeked) = parked.next().await? else { break RehearsalEnd::Drained };
        stop = rehearser.run_parked(&peeked).await?;
    };
    rehearser.versions.check_upload_ran()?;
    let items = rehearser.items;
    let remaining = parked.remaining();
    let summary = summarize(&items, end, remaining, queued);
    Ok(Rehearsal { endpoint: line.endpoint, session: line.session, items, end, remaining, queued, summary })
}

/// The session's endpoint, its status and the number of its queued messages.
async fn find_session<'h>(
    service: &'h ReplayService,
    request: &RehearsalRequest,
) -> Result<(&'h EndpointConfig, SessionLine, u64)> {
    let mut found = sessions::find_everywhere(&service.directory, &request.session, request.endpoint.as_ref()).await?;
    found.retain(|(_, line, _)| line.blocked_by.is_some() || line.parked > 0);
    if found.len() > 1 {
        return Err(sessions::ambiguous(&request.session, &found));
    }
    let name = request.session.as_str();
    match found.pop() {
        None => Err(Error::NotFound(format!("no session {name:?} is blocked or has parked messages"))),
        Some((_, line, _)) if sessions::is_unreadable(&line) => Err(Error::Conflict(format!(
            "the state of session {name:?} cannot be read; run `sprag repair-session` first"
        ))),
        Some((endpoint, line, info)) => Ok((endpoint, line, info.active)),
    }
}

fn summarize(items: &[EventReplay], end: RehearsalEnd, remaining: u64, queued: u64) -> String {
    let last = items.last().map_or("", |item| item.event_id.as_str());
    let messages = |count: u64, kind: &str| format!("{count} {kind} message{}", if count == 1 { "" } else { "s" });
    let mut summary = match end {
        RehearsalEnd::Drained => "the session would be unblocked, with no message left parked".to_owned(),
        RehearsalEnd::Blocked => format!("the session would block at {last}"),
        RehearsalEnd::NeedsStub => format!("stopped at {last}, whose request needs a stub"),
        RehearsalEnd::SizeLimit => format!("stopped after {last}, at {} MiB of reports and writes", MAX_BYTES >> 20),
    };
    if remaining > 0 {
        summary += &format!("; {} not reached", messages(remaining, "parked"));
    }
    if queued > 0 {
        summary += &format!("; {} not rehearsed", messages(queued, "queued"));
    }
    summary
}

/// Its methods return the end of the rehearsal if the session would not continue after their message.
struct Rehearser<'a> {
    service: &'a ReplayService,
    endpoint: &'a EndpointConfig,
    stubs: Stubs,
    versions: Versions,
    state: Arc<Overlay>,
    /// The source ids whose later copies would be duplicates.
    finished: HashSet<MessageId>,
    /// Hides the masked values of all messages so far.
    mask: Option<ReportMask>,
    items: Vec<EventReplay>,
    bytes: usize,
}

impl Rehearser<'_> {
    async fn run_blocker(&mut self, id: &EventId, is_handoff: bool) -> Result<Option<RehearsalEnd>> {
        let endpoint = self.endpoint;
        let event = listings::find(&self.service.directory, id.as_str(), Some(&endpoint.name)).await?.1.outcome;
        if is_handoff {
            self.finished.extend(event.source_id.filter(|_| !endpoint.nimbus.has_topology));
            let why_not = Some("it waits for its handoff, which is assumed to complete".to_owned());
            let event_id = event.event_id;
            let endpoint = endpoint.name.clone();
            let event_type = event.event_type;
            self.items.push(EventReplay { event_id, endpoint, event_type, report: None, why_not });
            return Ok(None);
        }
        let Some(message) = endpoint.records.kept_message(&endpoint.name, id).await? else {
            return Err(Error::Conflict(format!("the message of event {:?} is no longer stored", id.as_str())));
        };
        let kept = as_first_delivery(message, event.enqueued_at);
        // Like a resubmission, it takes its ids from the event.
        let arrival = Arrival {
            event_id: id.clone(),
            producer_id: machine::without_suffix(id.as_str()).unwrap_or(id.as_str()).into(),
            stands_for: event.source_id,
            session: event.session,
            ..dead_letters::read(endpoint, &self.service.seal, &kept)
        };
        if matches!(Control::of(&arrival.message), Some(Control::Wake { .. })) {
            let text =
                format!("event {:?} continues a workflow, which cannot be replayed; use a scenario", id.as_str());
            return Err(Error::Conflict(text));
        }
        let Some(handler) = self.route(&arrival)? else {
            self.pass_over(&arrival, "no handler takes its type".to_owned());
            return Ok(Some(RehearsalEnd::Blocked));
        };
        let recorded = recording(endpoint, id, event.attempts).await?;
        self.run(&arrival, handler, event.attempts, recorded, "failed, without a recording").await
    }

    async fn run_parked(&mut self, peeked: &Peeked) -> Result<Option<RehearsalEnd>> {
        let endpoint = self.endpoint;
        let arrival = dead_letters::identify(endpoint, &self.service.seal, peeked).await?;
        let stored = dead_letters::check(endpoint, &arrival).await?;
        // A resubmission also runs an event that was dead-lettered.
        let is_done = if arrival.kind == MessageType::Event { stored.is_done() } else { stored.source_recorded };
        let why_not = if !dead_letters::is_of_event(&arrival) || arrival.unsigned_control.is_some() {
            "it is a control message"
        } else if is_done || arrival.source_id().is_some_and(|id| self.finished.contains(id)) {
            "it is a duplicate"
        } else if let Some(handler) = self.route(&arrival)? {
            let attempts = stored.outcome.map_or(0, |outcome| outcome.attempts);
            return self.run(&arrival, handler, attempts, None, "parked").await;
        } else {
            "no handler takes its type, so it would be unsupported"
        };
        self.pass_over(&arrival, why_not.to_owned());
        Ok(None)
    }

    fn route(&self, arrival: &Arrival) -> Result<Option<HandlerName>> {
        let EndpointConfig { name, formats, .. } = self.endpoint;
        match handlers::route(&*self.service.handlers, name, formats, arrival) {
            Resolved::Handler(handler) => Ok(Some(handler.name().clone())),
            Resolved::Nobody if arrival.decoded.malformed.is_some() => Ok(None),
            Resolved::Nobody => Ok(self.versions.adding(&arrival.event_type)),
            Resolved::NotReady => {
                Err(Error::Conflict(format!("a handler of endpoint {name} is not loaded; see `sprag handlers`")))
            }
        }
    }

    /// `status` is shown in place of the recorded result if there is none.
    async fn run(
        &mut self,
        arrival: &Arrival,
        handler: HandlerName,
        attempts: u32,
        recorded: Option<Recording>,
        status: &str,
    ) -> Result<Option<RehearsalEnd>> {
        let service = self.service;
        let endpoint = self.endpoint;
        if !self.take_timer(arrival).await? {
            self.pass_over(arrival, "its timer was cancelled or replaced".to_owned());
            return Ok(None);
        }
        let is_recorded = recorded.is_some();
        let context = self.context(arrival, attempts);
        let recording = match recorded {
            Some(mut recording) => {
                // The repair is a new attempt at the present time.
                recording.context.attempt = context.attempt;
                recording.context.finished_at = context.finished_at;
                recording.wall_clock.clear();
                recording
            }
            None => Recording::empty(handler.clone(), context),
        };
        let state = &self.state;
        let replay = || Replay {
            recording: recording.clone(),
            message: Arc::clone(&arrival.message),
            decoded: Arc::clone(&arrival.decoded),
            destinations: endpoint.destinations_for(&arrival.message),
            current_state: Some(Arc::clone(state) as _),
        };
        let (report, writes, digest) = self.versions.replay(service, &handler, replay, &self.stubs).await?;
        let result = report.after.status;
        if result == Status::Completed {
            self.apply(writes);
        }
        self.state.discard_reads();
        // A discarded or dead-lettered message is final even without an inbox.
        let is_finished =
            if result == Status::Completed { endpoint.inbox.is_some() } else { !arrival.may_share_source_id() };
        if is_finished {
            self.finished.extend(arrival.source_id().cloned());
        }

        let mask = ReportMask::new(service.masking.masks(), &endpoint.formats, &arrival.message, &report);
        let caller = caller_of(&arrival.message);
        let inherited = service.masking.caller_words(caller.as_ref(), &mut MaskBudget::for_item()).await?;
        let mask = mask.with_words(inherited).after(self.mask.take());
        let mut shown = mask.apply(&report, recording.digest, digest);
        self.mask = Some(mask);
        if !is_recorded {
            shown.before = status.to_owned();
            shown.verdict = if report.stopped_at.is_some() { "needs-stub" } else { result.name() }.to_owned();
        }
        self.add(arrival, Some(shown), None);
        Ok(match result {
            _ if report.stopped_at.is_some() => Some(RehearsalEnd::NeedsStub),
            Status::Failed | Status::Transient | Status::Handoff => Some(RehearsalEnd::Blocked),
            Status::Completed | Status::Discarded | Status::DeadLettered => None,
        })
    }

    /// Whether the message runs. That of a timer does so only once, and only while the timer is set.
    async fn take_timer(&self, arrival: &Arrival) -> Result<bool> {
        let Some(Timer { id, name }) = Timer::of(&arrival.message) else { return Ok(true) };
        let key = timer::key(arrival.session.as_ref(), name);
        let stored = self.state.get(&self.endpoint.name, &key).await;
        let is_set =
            stored.map_err(|error| Error::Unavailable(error.to_string()))?.is_some_and(|(value, _)| value == id);
        if is_set {
            self.state.write(vec![StateWrite { key, value: None, ttl: None }]);
        }
        Ok(is_set)
    }

    fn context(&self, arrival: &Arrival, attempts: u32) -> RunContext {
        let endpoint = self.endpoint;
        RunContext {
            delivery_count: None,
            endpoint: endpoint.name.clone(),
            source_entity: endpoint.source.clone(),
            source: arrival.source_text().to_owned(),
            id_seed: Some(self.service.seal.id_seed(&arrival.id_source())),
            message_id: identity::usable(arrival.wire_id.as_ref()).ok().cloned(),
            event_id: arrival.producer_id.clone(),
            event_type: arrival.event_type.clone(),
            session: arrival.session.clone(),
            attempt: attempts.saturating_add(1),
            enqueued_at: arrival.enqueued_at,
            finished_at: self.service.directory.now_at(endpoint),
            max_body: endpoint.max_body,
            database: endpoint.sql.as_deref().map(str::to_owned),
            trace: arrival.decoded.trace.clone().map(|trace| (trace.traceparent, trace.tracestate)),
        }
    }

    fn apply(&mut self, changes: Vec<StateChange>) {
        let write = |change: StateChange| StateWrite { key: change.key, value: change.value.map(|it| it.0), ttl: None };
        let writes: Vec<StateWrite> = changes.into_iter().map(write).collect();
        self.bytes += writes.iter().map(|it| it.key.len() + it.value.as_ref().map_or(0, Bytes::len)).sum::<usize>();
        self.state.write(writes);
    }

    fn pass_over(&mut self, arrival: &Arrival, why_not: String) {
        self.add(arrival, None, Some(why_not));
    }

    fn add(&mut self, arrival: &Arrival, report: Option<ReplayReport>, why_not: Option<String>) {
        let event_id = arrival.event_id.clone();
        let event_type = arrival.event_type.clone();
        let item = EventReplay { event_id, endpoint: self.endpoint.name.clone(), event_type, report, why_not };
        self.bytes += serde_json::to_vec(&item).map_or(0, |json| json.len());
        self.items.push(item);
    }
}

/// Chooses the component for each message. A session can involve several handlers, of which an upload replaces one.
#[derive(Default)]
struct Versions {
    component: Option<Bytes>,
    sandboxes: HashMap<HandlerName, Sandboxes>,
    upload_ran: bool,
    /// Why the upload first did not suit a message.
    refusal: Option<String>,
}

struct Sandboxes {
    deployed: Sandbox,
    upload: Option<Sandbox>,
}

impl Versions {
    /// Returns the report, the state writes and the version that ran.
    async fn replay(
        &mut self,
        service: &ReplayService,
        name: &HandlerName,
        replay: impl Fn() -> Replay + Send + Sync,
        stubs: &Stubs,
    ) -> Result<(Report, Vec<StateChange>, Digest)> {
        if !self.sandboxes.contains_key(name) {
            let sandboxes = self.load(service, name, &replay().recording.context).await?;
            self.sandboxes.insert(name.clone(), sandboxes);
        }
        let Sandboxes { deployed, upload } = &self.sandboxes[name];
        if let Some(upload) = upload {
            match upload.replay_with_stubs(replay(), stubs.clone()).await {
                Ok((report, writes)) => {
                    self.upload_ran = true;
                    return Ok((report, writes, upload.digest()));
                }
                Err(error @ NotHandled::EventType { .. }) => _ = self.refusal.get_or_insert(error.to_string()),
                Err(error) => return Err(Error::Conflict(error.to_string())),
            }
        }
        let replayed = deployed.replay_with_stubs(replay(), stubs.clone()).await;
        let (report, writes) = replayed.map_err(|error| Error::Conflict(error.to_string()))?;
        Ok((report, writes, deployed.digest()))
    }

    async fn load(&mut self, service: &ReplayService, name: &HandlerName, context: &RunContext) -> Result<Sandboxes> {
        let handler = service.deployed(name, context)?;
        let deployed = Sandbox::new(&handler).map_err(|error| Error::Conflict(cannot_load(name, &error)))?;
        let Some(bytes) = &self.component else { return Ok(Sandboxes { deployed, upload: None }) };
        let upload = Sandbox::load(&handler, bytes.to_vec()).await;
        // It may lack the grants of this handler and be meant for another.
        if let Err(error) = &upload {
            self.refusal.get_or_insert(cannot_load(name, error));
        }
        // An upload that claims `*` must not take the messages of the endpoint's other handlers.
        let is_alone =
            service.catalog.as_ref().is_some_and(|catalog| catalog.handlers_of(&context.endpoint).len() == 1);
        let upload = upload.ok().filter(|upload| is_alone || upload.is_new_version());
        if upload.is_none() {
            self.refusal.get_or_insert(format!("it shares no event type with handler {name}"));
        }
        Ok(Sandboxes { deployed, upload })
    }

    /// The handler whose upload adds a type that no deployed handler takes.
    fn adding(&self, event_type: &EventType) -> Option<HandlerName> {
        let adds = |it: &Sandboxes| it.upload.as_ref().is_some_and(|upload| upload.claims(event_type));
        self.sandboxes.iter().find(|(_, sandboxes)| adds(sandboxes)).map(|(name, _)| name.clone())
    }

    /// Keeps a rehearsal of the deployed version from passing for one of the upload.
    fn check_upload_ran(&self) -> Result<()> {
        match &self.refusal {
            Some(why) if !self.upload_ran => Err(Error::Invalid(format!("no message ran on the upload: {why}"))),
            _ => Ok(()),
        }
    }
}

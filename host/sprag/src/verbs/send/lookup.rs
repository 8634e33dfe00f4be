//! Finds the events of sent messages, singly or many in one request.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use sprag_api::{
    EventLookup,
    view::{Endpoint, Event, EventDetail, Listing, PeekedMessage, Sent},
};
use sprag_assembly::failure::{Exit, Failure};
use sprag_core::{
    ids::{EndpointName, EventId, MessageId, SessionId},
    machine,
    outcome::{Outcome, kind},
    reserved_ids,
    time::Timestamp,
};

use crate::client::Client;

const RATE_LIMITED: &str = "SPR0218";
/// The most messages whose events are held at a time.
const MAX_PREFETCHED: usize = 500;

/// A message to follow.
pub(crate) struct Tracked {
    pub(super) id: MessageId,
    /// The id in its envelope, under which endpoints record it.
    pub(super) envelope_id: Option<EventId>,
    pub(super) session: Option<SessionId>,
    pub(super) due: Option<Timestamp>,
    /// The event that had this id before the send, per endpoint. Its outcome must not be mistaken for the new one.
    pub(super) before: Vec<Option<EventDetail>>,
    /// The event id that the message gets if a different one has used its id.
    pub(super) reuse_id: Option<String>,
    /// The endpoints at which that event existed before the send, each with its number of duplicates.
    pub(super) reused_before: BTreeMap<EndpointName, u32>,
}

impl Tracked {
    /// Adds the id that the host has chosen.
    pub(crate) fn sent_as(self, sent: &Sent) -> Self {
        Self { id: sent.message_id.clone().unwrap_or(self.id), ..self }
    }

    /// The ids that its event can have, in the order in which they are tried.
    fn event_ids(&self) -> Vec<String> {
        let given = self.envelope_id.iter().map(EventId::as_str).chain([self.id.as_str()]);
        // An id that is reserved for a webhook or a schedule always gets a suffix.
        let suffixed = given.clone().filter(|id| id.contains([':', '@'])).map(reserved_ids::suffixed);
        let mut ids = Vec::from_iter(suffixed.chain(given.map(str::to_owned)));
        ids.dedup();
        ids
    }
}

#[derive(Serialize)]
pub(super) struct EndpointResult {
    #[serde(flatten)]
    pub(super) detail: EventDetail,
    /// The outcome is that of an earlier message with the same id.
    pub(super) duplicate: bool,
}

pub(super) struct Lookup<'a> {
    client: &'a Client,
    endpoints: &'a [Endpoint],
    prefetched: HashMap<(EndpointName, String), Option<EventDetail>>,
    /// The messages had left their queues before their events were fetched, so those events are conclusive.
    has_left_queues: bool,
}

impl<'a> Lookup<'a> {
    /// Asks the host each time.
    pub(super) fn live(client: &'a Client, endpoints: &'a [Endpoint]) -> Self {
        Self { client, endpoints, prefetched: HashMap::new(), has_left_queues: false }
    }

    /// For messages that are about to be sent.
    pub(super) fn before_sending(self, messages: &[Tracked]) -> Self {
        self.prefetch(&Vec::from_iter(messages.iter().flat_map(Tracked::event_ids)))
    }

    /// For the leading messages that have certainly left every queue, whose number it returns too. `entity` is the
    /// queue or topic that they were sent to.
    pub(super) fn after_leaving(self, entity: &str, messages: &[(Tracked, Sent)]) -> Result<(Self, usize), Failure> {
        let mut count = messages.len().min(MAX_PREFETCHED);
        for endpoint in self.endpoints {
            let page = self.peek(endpoint, None)?;
            // A subscription, or a queue that receives forwarded messages, has numbers of its own.
            let oldest = page.items.first().map(|it| it.sequence_number).filter(|_| endpoint.source.as_str() == entity);
            let has_left = |(message, sent): &&(Tracked, Sent)| {
                let is_older = sent.sequence_number.zip(oldest).is_some_and(|(own, oldest)| own < oldest);
                message.due.is_none() && (is_older || page.next.is_none() && !lists(&page, message))
            };
            count = messages[..count].iter().take_while(has_left).count();
        }
        let ids = messages[..count].iter().flat_map(|(it, _)| it.event_ids().into_iter().chain(it.reuse_id.clone()));
        Ok((Self { has_left_queues: true, ..self.prefetch(&Vec::from_iter(ids)) }, count))
    }

    fn prefetch(mut self, ids: &[String]) -> Self {
        for endpoint in self.endpoints {
            for ids in ids.chunks(EventLookup::MAX_IDS) {
                // One ambiguous id fails the request. Each id that is needed is then looked up, and reports its error.
                let events = self.look_up(endpoint, ids).unwrap_or_default();
                self.prefetched.extend(ids.iter().map(|id| (endpoint.endpoint.clone(), id.clone())).zip(events));
            }
        }
        self
    }

    pub(super) fn with_earlier_events(&self, tracked: Tracked) -> Result<Tracked, Failure> {
        let (mut before, mut reused_before) = (Vec::new(), BTreeMap::new());
        for endpoint in self.endpoints {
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

    /// The results so far, and the endpoints that have yet to process the message.
    pub(super) fn poll(&self, message: &Tracked) -> Result<(Vec<EndpointResult>, Vec<&'a str>), Failure> {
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
        if self.has_left_queues {
            return Ok(Listing::whole(Vec::new()));
        }
        self.peek(endpoint, message.session.as_ref().filter(|_| endpoint.requires_session == Some(true)))
    }

    fn peek(&self, endpoint: &Endpoint, session: Option<&SessionId>) -> Result<Listing<PeekedMessage>, Failure> {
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
        let ids = message.event_ids();
        let Some(owner) = ids.iter().find_map(|id| self.event_by_id(endpoint, id).transpose()).transpose()? else {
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
        match self.prefetched.get(&(endpoint.endpoint.clone(), id.to_owned())) {
            Some(event) => Ok(event.clone()),
            None => Ok(self.look_up(endpoint, &[id.to_owned()])?.pop().flatten()),
        }
    }

    fn look_up(&self, endpoint: &Endpoint, ids: &[String]) -> Result<Vec<Option<EventDetail>>, Failure> {
        let request = EventLookup { endpoint: endpoint.endpoint.clone(), ids: ids.to_vec() };
        Ok(retry_once(|| self.client.post::<Listing<_>>("event-lookups", &request))?.items)
    }

    fn get<T: DeserializeOwned>(&self, path: &str, query: &Value) -> Result<T, Failure> {
        retry_once(|| self.client.fetch(path, query))
    }
}

/// Polling can reach a token's rate limit, and `sprag dev` closes connections when it restarts.
pub(super) fn retry_once<T>(request: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    match request() {
        Err(failure) if failure.exit == Exit::TryAgain || failure.code.as_deref() == Some(RATE_LIMITED) => {
            pause(Duration::from_secs(1));
            request()
        }
        result => result,
    }
}

#[expect(clippy::disallowed_methods, reason = "the interval of a bounded poll")]
pub(super) fn pause(time: Duration) {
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

fn runs(detail: &EventDetail) -> (EventId, usize) {
    (detail.event.event_id.clone(), detail.history.iter().filter(|entry| entry.started_at.is_some()).count())
}

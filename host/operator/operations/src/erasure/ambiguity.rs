//! Refuses a request that could erase more, or less, than its sender means.
//!
//! Session ids and state keys are unique only at one endpoint: customer 17 and order 17 have nothing in common.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use sprag_api::{
    Error, Result,
    erasure::{Forget, NotReached, UnfinishedWorkflow},
};
use sprag_core::{
    ids::{EndpointName, EntityName, SessionId},
    session_keys, timer,
    workflow::{Workflow, keys},
};
use sprag_engine::{Caused, Selection};
use sprag_store::{
    Store,
    query::{EventFilter, EventRow, Page},
};

use super::Job;
use crate::{recovery::engine::erasure_marker, sources::is_same};

/// Something that a request selects.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Selector {
    Session(SessionId),
    Prefix(String),
    Key(String),
}

impl Selector {
    fn describe(&self) -> String {
        match self {
            Self::Session(session) => format!("the session {:?}", session.as_str()),
            Self::Prefix(prefix) => format!("the state prefix {prefix:?}"),
            Self::Key(key) => format!("the state key {key:?}"),
        }
    }
}

/// Where an id has one meaning.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Endpoint(EndpointName),
    /// A queue, topic or subscription that no endpoint reads.
    Entity(EntityName),
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Endpoint(name) => write!(formatter, "{name}"),
            Self::Entity(name) => write!(formatter, "the queue {name}"),
        }
    }
}

/// The places in which each selector finds data.
type Locations = BTreeMap<Selector, BTreeSet<Place>>;

fn list(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

impl Job<'_> {
    /// Returns a note on what an erasure at named endpoints leaves. It names no session, because jobs store it.
    pub(super) async fn check_endpoints(&self, request: &Forget) -> Result<Option<NotReached>> {
        if request.all_endpoints {
            return Ok(None);
        }
        let (locations, known) = self.locate().await?;
        if request.endpoints.is_empty() {
            let Some((selector, places)) = locations.iter().find(|(_, it)| it.len() > 1) else { return Ok(None) };
            return Err(Error::Conflict(format!(
                "{} exists at several endpoints or queues ({}), where it may belong to different people. Choose with \
                 --endpoint NAME, or add --all-endpoints to erase it everywhere",
                selector.describe(),
                list(places)
            )));
        }
        if let Some(name) = request.endpoints.iter().find(|name| !known.contains(*name)) {
            let text = format!("there is no endpoint {:?}; the endpoints are {}", name.as_str(), list(&known));
            return Err(Error::NotFound(text));
        }
        let is_covered = |place: &Place| matches!(place, Place::Endpoint(it) if self.selection.covers_endpoint(it));
        for (selector, places) in &locations {
            let is_called = matches!(selector, Selector::Session(session) if !request.sessions.contains(session));
            if is_called && !places.iter().any(is_covered) {
                return Err(Error::Conflict(format!(
                    "--follow-calls leads to {} at {}; add that endpoint with --endpoint",
                    selector.describe(),
                    list(places)
                )));
            }
        }
        let others = BTreeSet::from_iter(locations.values().flatten().filter(|place| !is_covered(place)));
        let found = if others.is_empty() { String::new() } else { format!(" (found at: {})", list(others)) };
        let text = format!("Data with the same session ids or keys at other endpoints{found}, and in other queues.");
        Ok(Some(NotReached::new("other-endpoints", text)))
    }

    /// Also returns all endpoints that an erasure could visit.
    async fn locate(&self) -> Result<(Locations, BTreeSet<EndpointName>)> {
        let mut locations = self.locate_messages().await?;
        let mut known = BTreeSet::new();
        let mut add = |selector, endpoint: &EndpointName| {
            locations.entry(selector).or_default().insert(Place::Endpoint(endpoint.clone()));
        };
        for store in &self.stores {
            let mut endpoints = self.endpoints_in(store).await?;
            for session in &self.selection.sessions {
                for endpoint in read_events(&**store, session).await?.into_iter().map(|row| row.endpoint) {
                    add(Selector::Session(session.clone()), &endpoint);
                    endpoints.insert(endpoint);
                }
            }
            for endpoint in &endpoints {
                for selector in self.find_state(&**store, endpoint).await? {
                    add(selector, endpoint);
                }
            }
            known.extend(endpoints);
        }
        Ok((locations, known))
    }

    /// The places of the sessions' queued messages. Those that a session has published belong to their sender's place.
    async fn locate_messages(&self) -> Result<Locations> {
        let mut locations = Locations::new();
        // For each session, the entity of each message that no endpoint will read.
        let mut unread = BTreeMap::<SessionId, Vec<EntityName>>::new();
        let everywhere = Selection { scope: None, ..self.selection.clone() };
        for (session, entity) in self.config.queues.locate_sessions(&everywhere).await? {
            let readers = self.sources.iter().filter(|(_, source)| receives_from(source, &entity));
            let readers = Vec::from_iter(readers.map(|(endpoint, _)| Place::Endpoint(endpoint.clone())));
            if readers.is_empty() {
                unread.entry(session).or_default().push(entity);
            } else {
                locations.entry(Selector::Session(session)).or_default().extend(readers);
            }
        }
        for (session, entities) in unread {
            if entities.len() as u64 > self.count_published(&session).await? {
                let places = entities.into_iter().map(Place::Entity);
                locations.entry(Selector::Session(session)).or_default().extend(places);
            }
        }
        Ok(locations)
    }

    /// Counts the messages that the session's runs have published under its own id, and that no endpoint will read.
    async fn count_published(&self, session: &SessionId) -> Result<u64> {
        let mut sources = Vec::from_iter(self.sources.values().cloned());
        sources.extend(self.sources.values().filter_map(topic_of));
        let mut selection = Selection { sources, ..Selection::default() };
        for store in &self.stores {
            for row in read_events(&**store, session).await? {
                for line in store.history(&row.endpoint, &row.outcome.event_id).await? {
                    let Some(published) = &line.published else { continue };
                    for message in published.first.iter().filter(|it| it.session.as_ref() == Some(session)) {
                        let caused = Caused { session: message.session.clone(), parent: line.message_id.clone() };
                        selection.caused.extend(message.message_id.clone().map(|id| (id, caused)));
                    }
                }
            }
        }
        if selection.caused.is_empty() {
            return Ok(0);
        }
        Ok(self.config.queues.count_messages(&selection).await?.caused)
    }

    /// The selectors that find something in the endpoint's state.
    async fn find_state(&self, store: &dyn Store, endpoint: &EndpointName) -> Result<Vec<Selector>> {
        let mut found = Vec::new();
        for session in &self.selection.sessions {
            for prefix in [session_keys::prefix(session), timer::key(Some(session), ""), keys::records_of(session)] {
                if !store.state_scan(endpoint, &prefix, None, 1).await?.is_empty() {
                    found.push(Selector::Session(session.clone()));
                    break;
                }
            }
        }
        for prefix in &self.requested_prefixes {
            if !store.state_scan(endpoint, prefix, None, 1).await?.is_empty() {
                found.push(Selector::Prefix(prefix.clone()));
            }
        }
        for key in &self.requested_keys {
            if store.state_get(endpoint, key).await?.is_some() {
                found.push(Selector::Key(key.clone()));
            }
        }
        Ok(found)
    }

    /// Leaves out the workflows that an interrupted erasure has stopped, and unreadable ones: neither can end.
    pub(super) async fn find_unfinished(&self) -> Result<Vec<UnfinishedWorkflow>> {
        let store = &self.config.store;
        let mut found = Vec::new();
        for endpoint in self.endpoints_in(store).await?.iter().filter(|it| self.selection.covers_endpoint(it)) {
            for session in &self.selection.sessions {
                let rows = store.state_scan(endpoint, &keys::records_of(session), None, u32::MAX).await?;
                if rows.is_empty() || store.state_get(endpoint, &erasure_marker(session)).await?.is_some() {
                    continue;
                }
                let workflows = rows.iter().filter_map(|(_, row)| Workflow::decode(&row.value).ok());
                found.extend(workflows.filter(Workflow::is_running).map(|workflow| UnfinishedWorkflow {
                    endpoint: endpoint.clone(),
                    session: session.clone(),
                    event_type: workflow.event_type,
                }));
            }
        }
        Ok(found)
    }
}

/// `None` unless the source is a subscription.
fn topic_of(source: &EntityName) -> Option<EntityName> {
    source.as_str().rsplit_once('/').map(|(topic, _)| topic.into())
}

/// A scheduled message waits in its topic.
fn receives_from(source: &EntityName, entity: &EntityName) -> bool {
    is_same(source, entity) || topic_of(source).is_some_and(|topic| is_same(&topic, entity))
}

async fn read_events(store: &dyn Store, session: &SessionId) -> Result<Vec<EventRow>> {
    let filter = EventFilter { session: Some(session.clone()), ..EventFilter::default() };
    let mut page = Page { after: None, limit: 1_000 };
    let mut rows = Vec::new();
    loop {
        let listing = store.events(&filter, &page).await?;
        rows.extend(listing.items);
        page.after = listing.next;
        if page.after.is_none() {
            return Ok(rows);
        }
    }
}

pub(super) fn refuse_unfinished(workflows: &[UnfinishedWorkflow]) -> Result<()> {
    let Some(UnfinishedWorkflow { endpoint, session, event_type }) = workflows.first() else { return Ok(()) };
    let others = if workflows.len() > 1 { format!(", and so are {} more", workflows.len() - 1) } else { String::new() };
    Err(Error::Conflict(format!(
        "the workflow {event_type} of session {:?} at {endpoint} is still running{others}. An erased workflow cannot \
         compensate. Let it end, or cancel it with `sprag workflows cancel --session ID --reason TEXT --yes`, or \
         erase it as it is with --force",
        session.as_str()
    )))
}

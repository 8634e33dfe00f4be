//! Refuses a request that could erase more, or less, than its sender means.
//!
//! Session ids and state keys are unique only at one endpoint: customer 17 and order 17 have nothing in common.

use std::collections::{BTreeMap, BTreeSet};

use sprag_api::{
    Error, Result,
    erasure::{Forget, NotReached, UnfinishedWorkflow},
};
use sprag_core::{
    ids::{EndpointName, SessionId},
    session_keys, timer,
    workflow::{Workflow, keys},
};
use sprag_engine::Selection;
use sprag_store::{
    Store,
    query::{EventFilter, Page},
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

/// The endpoints at which each selector finds data.
type Locations = BTreeMap<Selector, BTreeSet<EndpointName>>;

fn list<'a>(endpoints: impl IntoIterator<Item = &'a EndpointName>) -> String {
    Vec::from_iter(endpoints.into_iter().map(EndpointName::as_str)).join(", ")
}

impl Job<'_> {
    /// Returns a note on what an erasure at named endpoints leaves. It names no session, because jobs store it.
    pub(super) async fn check_endpoints(&self, request: &Forget) -> Result<Option<NotReached>> {
        if request.all_endpoints {
            return Ok(None);
        }
        let (locations, known) = self.locate().await?;
        if request.endpoints.is_empty() {
            let Some((selector, endpoints)) = locations.iter().find(|(_, it)| it.len() > 1) else { return Ok(None) };
            return Err(Error::Conflict(format!(
                "{} exists at several endpoints ({}), where it may belong to different people. Choose with --endpoint \
                 NAME, or add --all-endpoints",
                selector.describe(),
                list(endpoints)
            )));
        }
        if let Some(name) = request.endpoints.iter().find(|name| !known.contains(*name)) {
            let text = format!("there is no endpoint {:?}; the endpoints are {}", name.as_str(), list(&known));
            return Err(Error::NotFound(text));
        }
        for (selector, endpoints) in &locations {
            let is_called = matches!(selector, Selector::Session(session) if !request.sessions.contains(session));
            if is_called && !endpoints.iter().any(|it| self.selection.covers_endpoint(it)) {
                return Err(Error::Conflict(format!(
                    "--follow-calls leads to {} at {}; add that endpoint with --endpoint",
                    selector.describe(),
                    list(endpoints)
                )));
            }
        }
        let others = BTreeSet::from_iter(locations.values().flatten().filter(|it| !self.selection.covers_endpoint(it)));
        let found = if others.is_empty() { String::new() } else { format!(" (found at: {})", list(others)) };
        let text = format!("Data with the same session ids or keys at other endpoints{found}, and in other queues.");
        Ok(Some(NotReached::new("other-endpoints", text)))
    }

    /// Also returns all endpoints that an erasure could visit.
    async fn locate(&self) -> Result<(Locations, BTreeSet<EndpointName>)> {
        let mut locations = Locations::new();
        let mut known = BTreeSet::new();
        let mut add = |selector, endpoint: &EndpointName| {
            locations.entry(selector).or_default().insert(endpoint.clone());
        };
        if self.sources.len() > 1 {
            let everywhere = Selection { scope: None, ..self.selection.clone() };
            for (session, entity) in BTreeSet::from_iter(self.config.queues.locate_sessions(&everywhere).await?) {
                for (endpoint, _) in self.sources.iter().filter(|(_, source)| is_same(source, &entity)) {
                    add(Selector::Session(session.clone()), endpoint);
                }
            }
        }
        for store in &self.stores {
            let mut endpoints = self.endpoints_in(store).await?;
            for session in &self.selection.sessions {
                for endpoint in endpoints_with_events(&**store, session).await? {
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

async fn endpoints_with_events(store: &dyn Store, session: &SessionId) -> Result<BTreeSet<EndpointName>> {
    let filter = EventFilter { session: Some(session.clone()), ..EventFilter::default() };
    let mut page = Page { after: None, limit: 1_000 };
    let mut endpoints = BTreeSet::new();
    loop {
        let listing = store.events(&filter, &page).await?;
        endpoints.extend(listing.items.into_iter().map(|row| row.endpoint));
        page.after = listing.next;
        if page.after.is_none() {
            return Ok(endpoints);
        }
    }
}

pub(super) fn refuse_unfinished(workflows: &[UnfinishedWorkflow]) -> Result<()> {
    let Some(UnfinishedWorkflow { endpoint, session, event_type }) = workflows.first() else { return Ok(()) };
    let others = if workflows.len() > 1 { format!(", and so are {} more", workflows.len() - 1) } else { String::new() };
    Err(Error::Conflict(format!(
        "the workflow {event_type} of session {:?} at {endpoint} is still running{others}. An erased workflow cannot \
         compensate. Let it end, or cancel it with `sprag workflows cancel`, or erase it as it is with --force",
        session.as_str()
    )))
}

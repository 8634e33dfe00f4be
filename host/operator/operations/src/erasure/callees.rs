//! Finds the sessions of the workflows that a session has called.

use std::collections::BTreeSet;

use sprag_api::{Error, Result, erasure::NotReached};
use sprag_core::{
    ids::{EndpointName, SequenceNumber, SessionId},
    workflow::{
        Phase, Workflow,
        control::{Control, is_call_id},
        keys,
    },
};
use sprag_endpoints::EndpointDirectory;
use sprag_store::query::{EventFilter, Page};
use sprag_transport::Part;
use sprag_worker::{
    EndpointConfig,
    handlers::{Handlers, Resolved},
};

use super::state::read_caller_links;
use crate::sent_messages::{SentMessage, SentMessages};

/// A session's parked messages are not in the order of their numbers. The engine also ends a page at a size limit.
const PEEK_SIZE: usize = 100_000;

#[derive(Default)]
pub(super) struct Callees {
    /// The first level has the requested sessions, and each further one what the one before it has called.
    pub(super) levels: Vec<BTreeSet<SessionId>>,
    /// Called sessions that also work for others. They are not followed.
    shared: BTreeSet<SessionId>,
    /// Sessions whose calls may be incomplete.
    unreadable: BTreeSet<SessionId>,
}

impl Callees {
    pub(super) fn called(&self) -> BTreeSet<SessionId> {
        self.levels.iter().skip(1).flatten().cloned().collect()
    }

    pub(super) fn not_reached(&self) -> Vec<NotReached> {
        let list = |sessions: &BTreeSet<SessionId>| {
            Vec::from_iter(sessions.iter().map(|it| format!("{:?}", it.as_str()))).join(", ")
        };
        let mut notes = Vec::new();
        if !self.shared.is_empty() {
            let text =
                format!("Called sessions that also have the workflows or calls of others: {}.", list(&self.shared));
            notes.push(NotReached::new("shared-callees", text));
        }
        if !self.unreadable.is_empty() {
            let text =
                format!("Calls that only an unreadable or partly erased journal has, in {}.", list(&self.unreadable));
            notes.push(NotReached::new("unknown-callees", text));
        }
        notes
    }
}

pub(super) struct CalleeSearch<'a> {
    pub(super) directory: &'a EndpointDirectory,
    pub(super) handlers: &'a dyn Handlers,
    /// The endpoints to search. Empty for all.
    pub(super) named_endpoints: Vec<EndpointName>,
}

impl CalleeSearch<'_> {
    pub(super) async fn find(&self, requested: &BTreeSet<SessionId>) -> Result<Callees> {
        let mut found = Callees::default();
        let mut selected = requested.clone();
        let mut level = requested.clone();
        while !level.is_empty() {
            let mut next = BTreeSet::new();
            for session in &level {
                for callee in self.called_by(session, &mut found.unreadable).await? {
                    if selected.contains(&callee) {
                        continue;
                    }
                    if self.is_shared(&callee, &selected).await? {
                        found.shared.insert(callee);
                    } else {
                        found.shared.remove(&callee);
                        selected.insert(callee.clone());
                        next.insert(callee);
                    }
                }
            }
            found.levels.push(std::mem::replace(&mut level, next));
        }
        Ok(found)
    }

    fn endpoints(&self) -> impl Iterator<Item = &EndpointConfig> {
        let is_searched = |name: &EndpointName| self.named_endpoints.is_empty() || self.named_endpoints.contains(name);
        self.directory.endpoints().iter().filter(move |endpoint| endpoint.is_atomic() && is_searched(&endpoint.name))
    }

    async fn called_by(
        &self,
        session: &SessionId,
        unreadable: &mut BTreeSet<SessionId>,
    ) -> Result<BTreeSet<SessionId>> {
        let mut called = BTreeSet::new();
        let mut sent = SentMessages::new(session);
        for endpoint in self.endpoints() {
            let prefix = keys::callees_of(session);
            for (key, _) in endpoint.store.state_scan(&endpoint.name, &prefix, None, u32::MAX).await? {
                called.insert(key[prefix.len()..].into());
            }
            // A record without its journal must not prevent its erasure.
            for workflow in read_workflows(endpoint, session).await? {
                let Some(workflow) = workflow else {
                    unreadable.insert(session.clone());
                    continue;
                };
                match sent.add_calls(endpoint, &workflow).await {
                    Err(Error::Conflict(_)) => _ = unreadable.insert(session.clone()),
                    result => result?,
                }
            }
        }
        if self.named_endpoints.is_empty() {
            sent.add_published(self.directory, None, usize::MAX).await?;
        }
        for endpoint in &self.named_endpoints {
            sent.add_published(self.directory, Some(endpoint), usize::MAX).await?;
        }
        for call in sent.messages.into_iter().filter(|message| message.is_call) {
            if !called.contains(&call.session) && self.is_for_workflow(&call).await? {
                called.insert(call.session);
            }
        }
        Ok(called)
    }

    /// The session of a plain handler, such as that of a warehouse, usually has the data of many callers.
    async fn is_for_workflow(&self, call: &SentMessage) -> Result<bool> {
        let Some(endpoint) = self.directory.reader_of(&call.entity) else { return Ok(false) };
        if let Resolved::Handler(handler) =
            self.handlers.resolve(&endpoint.name, std::slice::from_ref(&call.event_type))
            && handler.workflows().iter().any(|definition| definition.event_type == call.event_type)
        {
            return Ok(true);
        }
        let key = keys::record(&call.session, &keys::slot(&call.event_type));
        Ok(endpoint.store.state_get(&endpoint.name, &key).await?.is_some())
    }

    /// Whether a session has a workflow or a call that no selected session has led to.
    async fn is_shared(&self, session: &SessionId, selected: &BTreeSet<SessionId>) -> Result<bool> {
        for endpoint in self.endpoints() {
            let mut chains = read_caller_links(&*endpoint.store, &endpoint.name, session).await?;
            // In this order, a call that is processed meanwhile is found in one of the two.
            chains.extend(callers_of_messages(endpoint, session).await?);
            chains.extend(callers_of_events(endpoint, session).await?);
            for workflow in read_workflows(endpoint, session).await?.into_iter().flatten() {
                if workflow.phase != Phase::NotStarted {
                    chains
                        .push(workflow.return_address().iter().flat_map(|it| it.calling_sessions()).cloned().collect());
                }
            }
            if chains.iter().any(|callers| !callers.iter().any(|caller| selected.contains(caller))) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// `None` for a record that cannot be decoded.
async fn read_workflows(endpoint: &EndpointConfig, session: &SessionId) -> Result<Vec<Option<Workflow>>> {
    let rows = endpoint.store.state_scan(&endpoint.name, &keys::records_of(session), None, u32::MAX).await?;
    Ok(rows.iter().map(|(_, row)| Workflow::decode(&row.value).ok()).collect())
}

/// The calling sessions of each call from a workflow that is queued or parked.
async fn callers_of_messages(endpoint: &EndpointConfig, session: &SessionId) -> Result<Vec<Vec<SessionId>>> {
    let mut chains = Vec::new();
    for part in [Part::Active, Part::Parked] {
        let mut from = Some(SequenceNumber(0));
        while let Some(start) = from {
            let page = endpoint.transport.peek(&endpoint.source, part, Some(session), start, PEEK_SIZE).await?;
            from = page.iter().map(|peeked| SequenceNumber(peeked.sequence.0.saturating_add(1))).max();
            for peeked in page {
                if let Some(Control::Call(address)) = Control::of(&peeked.message) {
                    chains.push(address.calling_sessions().cloned().collect());
                }
            }
        }
    }
    Ok(chains)
}

/// The calling sessions of each call from a workflow whose answer is still kept.
async fn callers_of_events(endpoint: &EndpointConfig, session: &SessionId) -> Result<Vec<Vec<SessionId>>> {
    let filter =
        EventFilter { endpoint: Some(endpoint.name.clone()), session: Some(session.clone()), ..EventFilter::default() };
    let mut chains = Vec::new();
    let mut page = Page { after: None, limit: 1_000 };
    loop {
        let listing = endpoint.store.events(&filter, &page).await?;
        for id in listing.items.into_iter().filter_map(|row| row.outcome.source_id).filter(is_call_id) {
            let address = endpoint.call_records().read(id.as_str()).await?.record.and_then(|record| record.return_to);
            chains.extend(address.map(|address| address.calling_sessions().cloned().collect()));
        }
        page.after = listing.next;
        if page.after.is_none() {
            return Ok(chains);
        }
    }
}

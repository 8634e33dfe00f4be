//! The messages that a session has sent to other sessions.
//!
//! Journals have every call of a stored workflow. Histories also have published messages, and outlast ended workflows.

use std::collections::BTreeSet;

use sprag_api::Result;
use sprag_core::{
    effect::Published,
    ids::{EndpointName, EntityName, EventType, MessageId, SessionId},
    workflow::{Details, Entry, SentCall, Wait, Workflow, control::is_call_id, keys},
};
use sprag_endpoints::{EndpointDirectory, journal};
use sprag_store::query::{EventFilter, Page};
use sprag_worker::EndpointConfig;

const EVENTS_STEP: u32 = 250;

pub(crate) struct SentMessage {
    pub(crate) id: Option<MessageId>,
    pub(crate) entity: EntityName,
    pub(crate) session: SessionId,
    pub(crate) event_type: EventType,
    pub(crate) is_call: bool,
}

impl From<SentCall> for SentMessage {
    fn from(SentCall { id, entity, session, event_type, .. }: SentCall) -> Self {
        Self { id: Some(id), entity, session, event_type, is_call: true }
    }
}

pub(crate) fn open_calls(workflow: &Workflow) -> impl Iterator<Item = SentMessage> {
    workflow.operations.values().filter_map(|operation| match &operation.wait {
        Wait::Call(call) => call.sent.clone().map(SentMessage::from),
        _ => None,
    })
}

/// Collects each message once, in the order in which they are added.
pub(crate) struct SentMessages {
    sender: SessionId,
    calls: BTreeSet<MessageId>,
    pub(crate) messages: Vec<SentMessage>,
    /// Published messages that the histories count but do not list.
    pub(crate) unlisted: u64,
}

impl SentMessages {
    pub(crate) fn new(sender: &SessionId) -> Self {
        Self { sender: sender.clone(), calls: BTreeSet::new(), messages: Vec::new(), unlisted: 0 }
    }

    fn add(&mut self, message: SentMessage) {
        let is_known = message.is_call && message.id.as_ref().is_some_and(|id| !self.calls.insert(id.clone()));
        if message.session != self.sender && !is_known {
            self.messages.push(message);
        }
    }

    /// The open calls come first.
    pub(crate) async fn add_calls(&mut self, endpoint: &EndpointConfig, workflow: &Workflow) -> Result<()> {
        open_calls(workflow).for_each(|call| self.add(call));
        journal::visit(endpoint, workflow, |_, entry| {
            if let Entry::Finished { details: Some(Details::Call(call)), .. } = entry {
                self.add(call.into());
            }
            Ok(())
        })
        .await
    }

    /// Reads the histories of about `max_events` of each store's latest events. Returns whether those were all.
    pub(crate) async fn add_published(
        &mut self,
        directory: &EndpointDirectory,
        endpoint: Option<&EndpointName>,
        max_events: usize,
    ) -> Result<bool> {
        let filter =
            EventFilter { endpoint: endpoint.cloned(), session: Some(self.sender.clone()), ..EventFilter::default() };
        let mut is_complete = true;
        for store in directory.stores().iter() {
            let mut page = Page { after: None, limit: EVENTS_STEP };
            let mut events = 0;
            loop {
                let listing = store.events(&filter, &page).await?;
                events += listing.items.len();
                for row in listing.items {
                    let history = store.history(&row.endpoint, &row.outcome.event_id).await?;
                    history.into_iter().filter_map(|line| line.published).for_each(|it| self.add_run(*it));
                }
                page.after = listing.next;
                if page.after.is_none() || events >= max_events {
                    break;
                }
            }
            is_complete &= page.after.is_none();
        }
        Ok(is_complete)
    }

    fn add_run(&mut self, published: Published) {
        self.unlisted += u64::from(published.count).saturating_sub(published.first.len() as u64);
        for message in published.first {
            let Some(session) = message.session else { continue };
            let id = message.message_id;
            // An answer goes back to the caller, which this session has not chosen.
            if id.as_ref().is_some_and(|id| keys::slot_in(id.as_str()).is_some()) {
                continue;
            }
            let is_call = id.as_ref().is_some_and(is_call_id);
            self.add(SentMessage { id, entity: message.entity, session, event_type: message.event_type, is_call });
        }
    }
}

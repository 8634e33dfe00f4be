//! Describes one session at all endpoints: what it waits for, what it has, and the sessions that it has sent to.

mod failures;
mod linked;
mod timers;
mod waits;

use std::sync::Arc;

use sprag_api::{
    Error, EventFilter, Events as _, HandlerState as _, Page, PlaceFilter, Queues as _, Result, SessionDetails, Viewer,
    state::StateFilter,
    view::{Listing, SessionDetail},
};
use sprag_core::{ids::SessionId, session_keys};
use sprag_endpoints::EndpointDirectory;
use sprag_macros::async_trait;
use sprag_worker::EndpointConfig;

use self::failures::FailureReader;
use crate::{
    error_masks::ErrorMaskService, events::EventService, queues::QueueService, sent_messages::SentMessages,
    state::StateService, workflows::WorkflowService,
};

const MAX_WAITS: usize = 100;
/// How many of the latest events are searched for published messages.
const MAX_SENDING_EVENTS: usize = 500;

pub(crate) struct SessionDetailService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) error_masks: Arc<ErrorMaskService>,
    pub(crate) events: Arc<EventService>,
    pub(crate) queues: Arc<QueueService>,
    pub(crate) state: Arc<StateService>,
    pub(crate) workflows: Arc<WorkflowService>,
}

#[async_trait]
impl SessionDetails for SessionDetailService {
    async fn session(&self, session: &SessionId, viewer: &Viewer) -> Result<SessionDetail> {
        let reader = FailureReader {
            directory: &self.directory,
            error_masks: &self.error_masks,
            workflows: &self.workflows,
            viewer,
        };
        let mut detail = self.read_listings(session, &reader).await?;
        let own = reader.read(session, |_| true).await?;
        let mut sent = SentMessages::new(session);
        for (endpoint, workflow) in &own.stored {
            detail.waiting.extend(waits::of_workflow(endpoint, workflow));
            match sent.add_calls(endpoint, workflow).await {
                Err(Error::Conflict(why)) => {
                    detail.notes.push(format!("The calls of {} are incomplete: {why}.", workflow.event_type))
                }
                result => result?,
            }
        }
        detail.workflows = own.lines;
        detail.waiting.extend(own.failures);
        detail.notes.extend(own.note);
        for endpoint in self.directory.selected(viewer.endpoint.as_ref())? {
            // A remote broker that is down must not hide what the stores know.
            if let Err(error) = self.read_source(endpoint, &mut detail).await {
                detail
                    .notes
                    .push(format!("The messages and timers at endpoint {} cannot be read: {error}.", endpoint.name));
            }
        }
        reader.add_transient_errors(&mut detail).await?;
        if !sent.add_published(&self.directory, viewer.endpoint.as_ref(), MAX_SENDING_EVENTS).await? {
            detail.notes.push(format!(
                "Linked sessions cover all calls, but only what the last {MAX_SENDING_EVENTS} events have published."
            ));
        }
        linked::add(&reader, sent, &mut detail).await?;
        finish(detail)
    }
}

impl SessionDetailService {
    async fn read_listings(&self, session: &SessionId, reader: &FailureReader<'_>) -> Result<SessionDetail> {
        let endpoint = &reader.viewer.endpoint;
        let filter =
            EventFilter { endpoint: endpoint.clone(), session: Some(session.clone()), ..EventFilter::default() };
        let size = Page::default().limit;
        let mut events = self.events.events(filter.clone(), Page::default()).await?;
        // While PostgreSQL builds the index by session, a page can stop before it has reached the session's events.
        while events.next.is_some() && events.items.len() < size as usize {
            let page = Page { after: events.next.take(), limit: size - events.items.len() as u32 };
            let older = self.events.events(filter.clone(), page).await?;
            events.items.extend(older.items);
            events.next = older.next;
        }
        reader.mask(&mut events.items).await?;
        let state_prefix = session_keys::prefix(session);
        let filter = StateFilter { endpoint: endpoint.clone(), prefix: Some(state_prefix.clone()) };
        let mut state = self.state.list_state(filter, Page::default()).await?;
        if !reader.viewer.sees_values {
            state.items.iter_mut().for_each(|entry| entry.preview = None);
        }
        Ok(SessionDetail {
            session: session.clone(),
            waiting: Vec::new(),
            events,
            parked: Listing::whole(Vec::new()),
            timers: Vec::new(),
            workflows: Vec::new(),
            state,
            state_prefix,
            linked: Vec::new(),
            notes: Vec::new(),
        })
    }

    /// Adds what an endpoint's queue has of the session.
    async fn read_source(&self, endpoint: &EndpointConfig, detail: &mut SessionDetail) -> Result<()> {
        let session = detail.session.clone();
        for timer in timers::read(endpoint, &session).await? {
            detail.waiting.push(waits::of_timer(&session, &timer));
            detail.timers.push(timer);
        }
        if !endpoint.engine.settings().await?.requires_session {
            return Ok(());
        }
        let Some(info) = endpoint.transport.session(&endpoint.source, &session).await? else { return Ok(()) };
        let parked = info.parked;
        detail.waiting.extend(waits::of_queue(endpoint, info).await?);
        if parked > 0 {
            let filter =
                PlaceFilter { endpoint: Some(endpoint.name.clone()), session: Some(session), ..PlaceFilter::default() };
            let listing = self.queues.parked(filter, Page::default()).await?;
            if listing.next.is_some() {
                let shown = listing.items.len();
                detail
                    .notes
                    .push(format!("The first {shown} of {parked} parked messages at {} are shown.", endpoint.name));
            }
            detail.parked.items.extend(listing.items);
        }
        Ok(())
    }
}

fn finish(mut detail: SessionDetail) -> Result<SessionDetail> {
    let SessionDetail { session, waiting, events, parked, workflows, state, notes, .. } = &mut detail;
    if waiting.is_empty()
        && events.items.is_empty()
        && parked.items.is_empty()
        && workflows.is_empty()
        && state.items.is_empty()
        && notes.is_empty()
    {
        let session = session.as_str();
        return Err(Error::NotFound(format!(
            "there is no session {session:?} with events, messages, workflows or state"
        )));
    }
    // Of two failures, the earlier one is usually the cause.
    waiting.sort_by_key(|wait| (wait.kind, wait.since));
    if waiting.len() > MAX_WAITS {
        notes.push(format!("The first {MAX_WAITS} of {} waits are shown.", waiting.len()));
        waiting.truncate(MAX_WAITS);
    }
    detail.timers.sort_by_key(|timer| timer.due_at);
    Ok(detail)
}

//! The outcome of a message that was sent and not called. It has no call record, so its event gives the answer.

use sprag_api::{
    Error, Result,
    call::{Answer, CallState, CallStatus},
};
use sprag_core::{
    call::{Progress, Ticket},
    effect::{HistoryKind, OutcomeWrite},
    format,
    ids::{MessageId, SequenceNumber, SessionId},
    machine::without_suffix,
    message::Message,
    outcome::{Outcome, kind},
    workflow::keys,
};
use sprag_store::query::{EventFilter, Page};
use sprag_transport::Part;
use sprag_worker::EndpointConfig;

/// A queue has no index of ids, so a search reads only this many of its messages.
const SEARCH_LIMIT: usize = 1_000;
const SHARED_ID: &str = "several messages have it; give each message its own id";

#[derive(PartialEq, Eq)]
enum Search {
    Found,
    Absent,
    Incomplete,
}

/// `None` if the endpoint has no event for the id. The caller must then check that the id has no call record, because
/// a call has an event too.
pub(super) async fn find_event(endpoint: &EndpointConfig, id: &MessageId) -> Result<Option<OutcomeWrite>> {
    let rows = endpoint.store.find_events(id.as_str()).await?.into_iter();
    let mut own = rows.filter(|row| row.endpoint == endpoint.name && row.outcome.source_id.as_ref() == Some(id));
    match (own.next(), own.next()) {
        (row, None) => Ok(row.map(|row| row.outcome)),
        (_, Some(_)) => Err(no_answer(endpoint, id, SHARED_ID)),
    }
}

/// The caller may mean a later message with the same id, so an answer counts only if there is none.
pub(super) async fn state(endpoint: &EndpointConfig, id: &MessageId, event: &OutcomeWrite) -> Result<CallState> {
    let state = state_of_event(endpoint, id, event).await?;
    if matches!(state, CallState::Waiting(_)) {
        return Ok(state);
    }
    // A queued copy ends as a duplicate or as a dead letter, so the queue is read first.
    let mut copy = search(endpoint, id, None).await?;
    if copy == Search::Incomplete && event.session.is_some() {
        copy = search(endpoint, id, event.session.as_ref()).await?;
    }
    if copy == Search::Found {
        return Ok(CallState::Waiting(CallStatus::Pending));
    }
    if is_reused(endpoint, event).await? {
        return Err(no_answer(endpoint, id, SHARED_ID));
    }
    Ok(state)
}

/// Refuses an id without an event, if `id_from` has probably replaced it. No event records the id that was replaced.
pub(super) async fn check_id_from(endpoint: &EndpointConfig, id: &MessageId) -> Result<()> {
    if endpoint.formats.id_from.is_some() && search(endpoint, id, None).await? == Search::Absent {
        let reason = "it knows messages by the value that its `id_from` selects; wait for that value";
        return Err(no_answer(endpoint, id, reason));
    }
    Ok(())
}

/// Looks for a queued or scheduled message that the endpoint will know by this id.
async fn search(endpoint: &EndpointConfig, id: &MessageId, session: Option<&SessionId>) -> Result<Search> {
    let mut result = Search::Absent;
    // A scheduled message moves to the active ones when it is due.
    for part in [Part::Scheduled, Part::Active] {
        let (mut from, mut examined) = (SequenceNumber(0), 0);
        while examined < SEARCH_LIMIT {
            let page = endpoint.transport.peek(&endpoint.source, part, session, from, SEARCH_LIMIT - examined).await?;
            if page.iter().any(|peeked| is_known_as(endpoint, &peeked.message, id)) {
                return Ok(Search::Found);
            }
            let Some(last) = page.iter().map(|peeked| peeked.sequence.0).max() else { break };
            from = SequenceNumber(last.saturating_add(1));
            examined += page.len();
        }
        if examined >= SEARCH_LIMIT {
            result = Search::Incomplete;
        }
    }
    Ok(result)
}

fn is_known_as(endpoint: &EndpointConfig, message: &Message, id: &MessageId) -> bool {
    if endpoint.formats.id_from.is_none() || Ticket::of(message).is_some() {
        return message.message_id.as_ref() == Some(id);
    }
    format::decode(message, &endpoint.formats).deduplication_id.as_ref().or(message.message_id.as_ref()) == Some(id)
}

/// Whether a different message with the event's id has become a dead letter.
async fn is_reused(endpoint: &EndpointConfig, event: &OutcomeWrite) -> Result<bool> {
    let filter = EventFilter {
        endpoint: Some(endpoint.name.clone()),
        outcomes: vec![Outcome::DeadLettered],
        id_prefix: Some(format!("{}~", event.event_id.as_str())),
        ..EventFilter::default()
    };
    let is_reuse = |other: &OutcomeWrite| {
        without_suffix(other.event_id.as_str()) == Some(event.event_id.as_str())
            && other.error.as_ref().is_some_and(|error| error.kind == kind::ID_REUSED)
    };
    let mut page = Page::default();
    loop {
        let listing = endpoint.store.events(&filter, &page).await?;
        let has_reuse = listing.items.iter().any(|row| is_reuse(&row.outcome));
        if has_reuse || listing.next.is_none() {
            return Ok(has_reuse);
        }
        page.after = listing.next;
    }
}

async fn state_of_event(endpoint: &EndpointConfig, id: &MessageId, event: &OutcomeWrite) -> Result<CallState> {
    let EndpointConfig { name, store, .. } = endpoint;
    // Such an event may be a call's, whose reply must not appear to be empty.
    let retention = endpoint.call_records().retention;
    if event.outcome.is_final() && store.now().await?.since(event.at) >= retention {
        return Err(no_answer(endpoint, id, "its outcome is past the inbox's retention"));
    }
    if event.outcome == Outcome::Completed
        && let Some(session) = &event.session
        && store.state_get(name, &keys::record(session, &keys::slot(&event.event_type))).await?.is_some()
    {
        let reason = "it has started a workflow, whose result is kept only for a call; start workflows with a call";
        return Err(no_answer(endpoint, id, reason));
    }
    // Only the history tells whether a failure is retried, and who has skipped a message.
    let mut line = None;
    if matches!(event.outcome, Outcome::Failed | Outcome::Skipped) {
        let history = store.history(name, &event.event_id).await?;
        line = history.into_iter().rfind(|line| line.kind != HistoryKind::Duplicate && line.outcome.is_some());
        // A retry has ended between the two reads.
        if line.as_ref().is_some_and(|line| line.outcome != Some(event.outcome) || line.attempt > event.attempts) {
            return Ok(CallState::Waiting(CallStatus::Retrying));
        }
    }
    Ok(match Progress::of(event, line.as_ref()) {
        Progress::Waiting(status) => CallState::Waiting(status),
        Progress::Completed => CallState::Answered(Answer::Completed(None)),
        Progress::Failed { failure, outcome } => CallState::Answered(Answer::Failed { failure, outcome }),
    })
}

fn no_answer(endpoint: &EndpointConfig, id: &MessageId, reason: &str) -> Error {
    Error::Conflict(format!("endpoint {} has no answer for the id {:?}: {reason}", endpoint.name, id.as_str()))
}

//! Keeps dead-lettered events and their dead letters in step. A resubmission removes the event's dead letters, and
//! dropping the last one skips the event.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    ops::ControlFlow,
};

use sprag_api::{Cancellation, Error, Result};
use sprag_core::{
    effect::{HistoryKind, HistoryLine},
    ids::{EventId, MessageId, SequenceNumber},
    machine::{self, Arrival},
    message::{Message, MessageType},
    outcome::{Outcome, clip},
    seal::Seal,
    session_state::SessionState,
    time::Timestamp,
};
use sprag_endpoints::{
    dead_letters::{BATCH_SIZE, DeadLetterQueue},
    events::find_row,
};
use sprag_store::query::EventRow;
use sprag_transport::{DeadLetterAction, Peeked};
use sprag_worker::{EndpointConfig, calls, dead_letters};

/// An event, and the source id that its dead letters carry.
pub(crate) type EventSource = (EventId, Option<MessageId>);

/// The numbers of an endpoint's dead letters, by source id. Read it before a resubmission is accepted, because that
/// run can add a dead letter that has to stay.
pub(crate) struct LetterIndex(HashMap<Option<MessageId>, Vec<SequenceNumber>>);

impl LetterIndex {
    pub(crate) async fn read(endpoint: &EndpointConfig, seal: &Seal) -> Result<Self> {
        Self::scan(endpoint, seal, None).await
    }

    /// With `row`, this ends with the page that has the event's letter.
    async fn scan(endpoint: &EndpointConfig, seal: &Seal, row: Option<&EventRow>) -> Result<Self> {
        let mut index = HashMap::<_, Vec<_>>::new();
        let mut visit = |page: &[Peeked]| {
            for letter in page {
                let source = dead_letters::read(endpoint, seal, letter).source_id().cloned();
                index.entry(source).or_default().push(letter.sequence);
            }
            let is_found = row.is_some_and(|row| index.contains_key(&row.outcome.source_id));
            if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let session = row.and_then(|row| row.outcome.session.as_ref());
        queue_of(endpoint, &Cancellation::default()).scan(session, &mut visit).await?;
        Ok(Self(index))
    }

    /// Each candidate costs a query, because only the store knows a letter's event id.
    pub(crate) async fn letters_of(
        &self,
        endpoint: &EndpointConfig,
        seal: &Seal,
        events: &[EventSource],
        excluded: &BTreeSet<SequenceNumber>,
    ) -> Result<EventLetters> {
        let wanted = HashSet::<&EventId>::from_iter(events.iter().map(|(event, _)| event));
        let numbers = events.iter().filter_map(|(_, source)| self.0.get(source)).flatten().copied();
        let mut candidates = BTreeSet::from_iter(numbers.filter(|number| !excluded.contains(number)));
        let cancellation = Cancellation::default();
        let mut found = Vec::new();
        while let Some(letters) = queue_of(endpoint, &cancellation).next(&mut candidates).await? {
            for letter in letters {
                let event = identify(endpoint, seal, &letter).await?.map(|arrival| arrival.event_id);
                found.extend(event.filter(|event| wanted.contains(event)).map(|event| (letter.sequence, event)));
            }
        }
        Ok(EventLetters(found))
    }
}

/// Dead letters with their events, in the queue's order.
#[derive(Default)]
pub(crate) struct EventLetters(Vec<(SequenceNumber, EventId)>);

impl EventLetters {
    pub(crate) async fn of_event(endpoint: &EndpointConfig, seal: &Seal, row: &EventRow) -> Result<Self> {
        let event = (row.outcome.event_id.clone(), row.outcome.source_id.clone());
        LetterIndex::scan(endpoint, seal, Some(row)).await?.letters_of(endpoint, seal, &[event], &BTreeSet::new()).await
    }

    pub(crate) fn events(&self) -> HashSet<&EventId> {
        self.0.iter().map(|(_, event)| event).collect()
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&EventId) -> bool) {
        self.0.retain(|(_, event)| is_kept(event));
    }

    /// The last letter's message. It outlasts the event's stored copy, which `retention.bodies` limits.
    pub(crate) async fn message(&self, endpoint: &EndpointConfig) -> Result<Option<Message>> {
        let mut last = BTreeSet::from_iter(self.0.last().map(|(number, _)| *number));
        let letters = queue_of(endpoint, &Cancellation::default()).next(&mut last).await?;
        Ok(letters.into_iter().flatten().next().map(|letter| letter.message))
    }

    /// The events' resubmissions are accepted, so an error does not fail the request. A letter that stays is harmless:
    /// its replay finds the event resolved.
    pub(crate) async fn remove(&self, endpoint: &EndpointConfig) {
        let numbers = Vec::from_iter(self.0.iter().map(|(number, _)| *number));
        let cancellation = Cancellation::default();
        let queue = queue_of(endpoint, &cancellation);
        for batch in numbers.chunks(BATCH_SIZE) {
            if let Err(error) = queue.take(batch, DeadLetterAction::Remove, &mut 0).await {
                tracing::warn!(endpoint = %endpoint.name, %error, "cannot remove the dead letters of resubmitted events");
                return;
            }
        }
    }
}

fn queue_of<'a>(endpoint: &'a EndpointConfig, cancellation: &'a Cancellation) -> DeadLetterQueue<'a> {
    DeadLetterQueue { transport: &*endpoint.transport, entity: &endpoint.source, cancellation }
}

/// `None` unless the letter carries the message of the event whose id it has.
pub(crate) async fn identify(endpoint: &EndpointConfig, seal: &Seal, letter: &Peeked) -> Result<Option<Arrival>> {
    let arrival = dead_letters::identify(endpoint, seal, letter).await?;
    if !dead_letters::is_of_event(&arrival) && arrival.kind != MessageType::HandoffExpired {
        return Ok(None);
    }
    let call = calls::read_for(endpoint, &arrival, &SessionState::default()).await?;
    let is_other_request =
        arrival.kind == MessageType::Event && call.is_some_and(|call| machine::is_other_request(&arrival, &call));
    Ok((!is_other_request).then_some(arrival))
}

/// Who drops dead letters, when and why.
pub(crate) struct Dropper<'a> {
    pub(crate) name: &'a str,
    pub(crate) reason: &'a str,
    pub(crate) at: Timestamp,
}

/// Skips the event unless it has been resubmitted. Its message stays for `retention.bodies`.
pub(crate) async fn skip_dropped(endpoint: &EndpointConfig, event: &EventId, dropper: &Dropper<'_>) -> Result<()> {
    let is_dead = |row: &EventRow| row.outcome.outcome == Outcome::DeadLettered && row.open_action.is_none();
    let Some(row) = find_row(endpoint, event).await?.filter(is_dead) else { return Ok(()) };
    let line = HistoryLine {
        outcome: Some(Outcome::Skipped),
        attempt: row.outcome.attempts,
        reason: Some(clip(&format!("its dead letter was dropped: {}", dropper.reason))),
        by: Some(dropper.name.to_owned()),
        ..HistoryLine::new(event.clone(), HistoryKind::Action, dropper.at)
    };
    match endpoint.store.write(&endpoint.name, machine::skip_lost_event(&row.outcome, line)).await {
        Ok(_) | Err(sprag_store::Error::EventChanged) => Ok(()),
        Err(error) => Err(Error::from(error)),
    }
}

//! Searches for the message of a deferred event, and skips the event's record if the message is lost.

use sprag_api::{
    Caller, Cancellation, Error, Records, Result,
    record::{
        LOOK_BUDGET, LookedAt, MOST_LOOKED_AT, Presence, RecordCheck, RecordSkipped, RecordedEnd, SkipRecord,
        UNCHANGED_FOR,
    },
    view,
};
use sprag_core::{
    call::StoredCall,
    effect::{HistoryKind, HistoryLine, OutcomeWrite},
    ids::{EndpointName, SequenceNumber},
    machine::{self, Arrival},
    message::{Message, MessageType, property},
    outcome::{Outcome, clip},
    reason::ReasonKind,
    seal::Seal,
    time::Timestamp,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory, ScanBudget};
use sprag_macros::async_trait;
use sprag_store::query::EventRow;
use sprag_transport::{Part, Peeked, Place, Scan};
use sprag_worker::{calls, config::EndpointConfig, dead_letters};
use tokio::time::{Instant, timeout_at};

use crate::{convert, listings, reason::needs_reason};

/// Messages per peek. They are in memory with their bodies.
const BATCH_SIZE: usize = 100;

pub(crate) struct RecordService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) seal: Seal,
}

#[async_trait]
impl Records for RecordService {
    async fn check_record(&self, id: &str, endpoint: Option<&EndpointName>) -> Result<RecordCheck> {
        let (index, row) = listings::find(&self.directory, id, endpoint).await?;
        self.inspect(index, row, &Cancellation::default()).await
    }

    async fn skip_record(&self, id: &str, request: SkipRecord, caller: &Caller) -> Result<RecordSkipped> {
        let reason = needs_reason("skipping a record", Some(&request.reason))?;
        let (index, row) = listings::find(&self.directory, id, request.endpoint.as_ref()).await?;
        let seen = row.outcome.clone();
        let name = row.endpoint.clone();
        let endpoint = self.directory.endpoint(&name)?;
        let call = match &seen.source_id {
            Some(id) if endpoint.transport.call_support().is_some() => {
                Some(endpoint.call_records().read(id.as_str()).await?)
            }
            _ => None,
        };
        let checked = self.inspect(index, row, &caller.cancellation).await?;
        if let Some(why) = checked.why_not {
            return Err(Error::Conflict(format!(
                "the record of event {:?} is not skipped: {why}",
                seen.event_id.as_str()
            )));
        }
        let line = HistoryLine {
            outcome: Some(Outcome::Skipped),
            attempt: seen.attempts,
            reason: Some(clip(&format!("tracking record only: {reason}"))),
            by: Some(caller.name.clone()),
            ..HistoryLine::new(seen.event_id.clone(), HistoryKind::Action, self.directory.now())
        };
        let at = line.at;
        let recorded_reason = line.reason.clone();
        if !skip(endpoint, &seen, call.as_ref(), line).await? {
            return Err(Error::Conflict(format!(
                "the record of event {:?} changed during the search for its message; check it again",
                seen.event_id.as_str()
            )));
        }
        let verb = "skip-record";
        let target = seen.event_id.to_string();
        let audit_error =
            self.audit.record_done(Some(&name), caller, verb, target, Some(clip(reason)), 1).await.audit_error;
        let event = view::Event {
            outcome: Outcome::Skipped,
            reason: recorded_reason,
            reason_kind: Some(ReasonKind::Plain),
            error: None,
            error_summary: None,
            updated_at: at.into(),
            ..checked.event
        };
        Ok(RecordSkipped { event, audit_error })
    }
}

impl RecordService {
    async fn inspect(&self, index: usize, row: EventRow, cancellation: &Cancellation) -> Result<RecordCheck> {
        let endpoint = self.directory.endpoint(&row.endpoint)?;
        let now = self.directory.now_at(endpoint);
        let history = self.directory.stores()[index].history(&row.endpoint, &row.outcome.event_id).await?;
        let wanted = Wanted::of(&self.seal, endpoint, &row);
        let until = Instant::now() + LOOK_BUDGET;
        let mut places = Vec::new();
        for place in endpoint.transport.places(&endpoint.source) {
            let mut result = LookedAt::new(place.entity.clone(), convert::view_part(place.part));
            match timeout_at(until, walk(&place, &wanted, &mut result, cancellation)).await {
                Ok(Ok(found)) => result.found = found.map(|peeked| peeked.sequence),
                Ok(Err(error @ sprag_transport::Error::Cancelled)) => return Err(error.into()),
                Ok(Err(error)) => result.unknown = Some(error.to_string()),
                Err(_) => result.unknown = Some(format!("the search timed out after {} s", LOOK_BUDGET.as_secs())),
            }
            places.push(result);
        }
        let message = if places.iter().any(|place| place.found.is_some()) {
            Presence::Found
        } else if places.iter().any(|place| place.unknown.is_some()) {
            Presence::Unknown
        } else {
            Presence::NotFound
        };
        let why_not = self.why_not(index, &row, message, now);
        Ok(RecordCheck {
            checked_at: now.into(),
            recorded: recorded_end(&history),
            message,
            places,
            can_skip: why_not.is_none(),
            why_not,
            event: row.into(),
        })
    }

    fn why_not(&self, index: usize, row: &EventRow, message: Presence, now: Timestamp) -> Option<String> {
        let unchanged = now.since(row.outcome.at);
        if row.outcome.outcome != Outcome::Deferred {
            return Some(format!("the event is {}, not deferred", row.outcome.outcome.name()));
        }
        if let Some(action) = row.open_action {
            return Some(format!("action {} on it is open", self.directory.stores().public_id(index, action.0)));
        }
        match message {
            Presence::Found => return Some("its message exists and will run when its session is unblocked".to_owned()),
            Presence::Unknown => return Some("the search was incomplete, so the message may still exist".to_owned()),
            Presence::NotFound => {}
        }
        let minutes = |time: std::time::Duration| time.as_secs() / 60;
        (unchanged < UNCHANGED_FOR).then(|| {
            let needed = minutes(UNCHANGED_FOR);
            format!("its record changed {} minutes ago; it must have been unchanged for {needed}", minutes(unchanged))
        })
    }
}

/// Skips the event if it is unchanged. A call gets its answer in the same write.
async fn skip(
    endpoint: &EndpointConfig,
    seen: &OutcomeWrite,
    call: Option<&StoredCall>,
    line: HistoryLine,
) -> Result<bool> {
    let with_answer = call.and_then(|call| machine::skip_lost_call(call, seen, line.clone()));
    let write = with_answer.unwrap_or_else(|| machine::skip_lost_event(seen, line));
    match endpoint.store.write(&endpoint.name, write).await {
        Err(sprag_store::Error::EventChanged | sprag_store::Error::StateConflict) => return Ok(false),
        written => written?,
    };
    calls::notify(endpoint, call);
    Ok(true)
}

/// The last history entry with a final outcome or a failure.
fn recorded_end(history: &[HistoryLine]) -> Option<RecordedEnd> {
    let is_end = |line: &HistoryLine| line.outcome.is_some_and(|it| it.is_final() || it == Outcome::Failed);
    let at = history.iter().rposition(is_end)?;
    let line = &history[at];
    Some(RecordedEnd {
        outcome: line.outcome?,
        message_id: line.message_id.clone(),
        attempt: line.attempt,
        at: line.at.into(),
        is_overtaken: history[at + 1..].iter().any(|line| line.kind != HistoryKind::Duplicate),
    })
}

/// The store gets the message of an event that is skipped while it waits only when that message has its turn.
pub(super) fn may_be_skipped_in_queue(row: &EventRow) -> bool {
    row.outcome.outcome == Outcome::Skipped && !row.has_message
}

/// Searches the endpoint's queues for the event's message.
///
/// Fails with [`Error::Conflict`] if the search ends at a limit, because the message may still exist then.
pub(super) async fn find_message(
    directory: &EndpointDirectory,
    seal: &Seal,
    row: &EventRow,
    with_dead_letters: bool,
    cancellation: &Cancellation,
) -> Result<Option<Message>> {
    let mut incomplete = None;
    let endpoint = directory.endpoint(&row.endpoint)?;
    let until = Instant::now() + LOOK_BUDGET;
    let wanted = Wanted::of(seal, endpoint, row);
    for place in endpoint.transport.places(&endpoint.source) {
        if !with_dead_letters && (place.part == Part::DeadLetters || place.entity.as_str().contains('$')) {
            continue;
        }
        let mut result = LookedAt::new(place.entity.clone(), convert::view_part(place.part));
        let Ok(found) = timeout_at(until, walk(&place, &wanted, &mut result, cancellation)).await else {
            incomplete = Some(format!("the search timed out after {} s", LOOK_BUDGET.as_secs()));
            break;
        };
        incomplete = incomplete.or(result.unknown);
        if let Some(peeked) = found? {
            let arrival = dead_letters::read(endpoint, seal, &peeked);
            return Ok(Some(without_host_properties(Message::clone(&arrival.message))));
        }
    }
    let Some(why) = incomplete else { return Ok(None) };
    let event = row.outcome.event_id.as_str();
    Err(Error::Conflict(format!(
        "event {event:?} may still be queued, but {why}; try again when the backlog is smaller"
    )))
}

async fn walk(
    place: &Place,
    wanted: &Wanted<'_>,
    result: &mut LookedAt,
    cancellation: &Cancellation,
) -> std::result::Result<Option<Peeked>, sprag_transport::Error> {
    // A peek by session returns parked messages out of sequence order, and not every transport supports it for dead
    // letters.
    let by_session = matches!(place.part, Part::Active | Part::Scheduled) && !place.entity.as_str().contains('$');
    let session = wanted.event.session.as_ref().filter(|_| by_session);
    let mut from = SequenceNumber(0);
    let mut budget = ScanBudget::new(cancellation);
    loop {
        let scan = budget.peek(&*wanted.endpoint.transport, &place.entity, place.part, session, from, BATCH_SIZE).await;
        let Scan { messages: found, resume_at, examined } = match scan {
            Err(sprag_transport::Error::NoSuchEntity(_)) if place.is_optional => return Ok(None),
            scan => scan?,
        };
        let after_last = found.iter().map(|peeked| SequenceNumber(peeked.sequence.0.saturating_add(1))).max();
        let Some(next) = resume_at.or(after_last) else { return Ok(None) };
        result.messages += examined as u64;
        if let Some(it) = found.into_iter().find(|peeked| wanted.is(peeked)) {
            return Ok(Some(it));
        }
        if result.messages >= MOST_LOOKED_AT as u64 {
            result.unknown = Some(format!("the search stopped at its limit of {MOST_LOOKED_AT} messages"));
            return Ok(None);
        }
        from = next;
    }
}

/// Recognises an event's message in any form: the original, a retry, a resubmission or a parked copy.
struct Wanted<'a> {
    endpoint: &'a EndpointConfig,
    seal: &'a Seal,
    event: &'a OutcomeWrite,
}

impl<'a> Wanted<'a> {
    fn of(seal: &'a Seal, endpoint: &'a EndpointConfig, row: &'a EventRow) -> Self {
        Self { endpoint, seal, event: &row.outcome }
    }

    fn is(&self, peeked: &Peeked) -> bool {
        let arrival = dead_letters::read(self.endpoint, self.seal, peeked);
        // A skip or a settlement names the event but does not carry its message.
        if !dead_letters::is_of_event(&arrival) || arrival.session != self.event.session {
            return false;
        }
        if arrival.may_share_source_id() {
            return arrival.has_producer_id_of(self.event.event_id.as_str());
        }
        let is_same = |arrival: &Arrival| match &self.event.source_id {
            Some(source) => arrival.source_id() == Some(source),
            None => arrival.event_id == self.event.event_id,
        };
        // A peek does not show that the broker assigned the message id, in which case the position identifies it.
        let position = self.event.source_id.as_ref().and_then(|id| Some(id.as_str().rsplit_once('@')?.0));
        is_same(&arrival)
            || arrival.undecoded().as_ref().is_some_and(is_same)
            || position.unwrap_or(self.event.event_id.as_str()) == arrival.place
    }
}

/// Removes the properties that the host added to park, retry or resubmit a message.
fn without_host_properties(mut message: Message) -> Message {
    if message.message_type() != MessageType::Event {
        message.properties.remove(property::MESSAGE_TYPE);
    }
    for name in property::RESERVED.into_iter().filter(|name| !property::OF_THE_EVENT.contains(name)) {
        message.properties.remove(name);
    }
    message
}

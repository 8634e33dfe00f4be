//! Describes one event with its history, its cause and the messages that it published.

use std::time::Duration;

use sprag_api::{Cancellation, Error, Result, mask::workflows::is_answer, view};
use sprag_core::{
    effect::HistoryLine,
    ids::{ActionId, MessageId},
    message::{Message, property},
    outcome::Outcome,
    seal::Seal,
    time::Timestamp,
};
use sprag_endpoints::{DataMask, EndpointDirectory, MaskBudget, MessageMasking, caller_of};
use sprag_store::query::{EventRow, FailureGroup};

use crate::{event_letters::EventLetters, record, recorded, signal_repair};

/// The most messages whose events one response looks up. The `events` of the others are null.
const MAX_LOOKUPS: usize = 200;
/// Limits the search for a queued message. `sprag parked check` searches for longer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

const PURGED: &str = "the message is no longer stored; see `keep_bodies` and `retention.bodies`";

pub(super) async fn event(
    directory: &EndpointDirectory,
    masking: &MessageMasking,
    seal: &Seal,
    (index, row): (usize, EventRow),
) -> Result<view::EventDetail> {
    let store = &directory.stores()[index];
    let event_id = row.outcome.event_id.clone();
    let history = store.history(&row.endpoint, &event_id).await?;
    let kept = store.kept_message(&row.endpoint, &event_id).await?;
    let original = store.original_message(&row.endpoint, &event_id).await?;
    let was_edited = original.is_some();
    let original = original.filter(|original| !kept.as_ref().is_some_and(|kept| is_same(kept, original)));
    let (message, why_no_message) = match kept {
        Some(message) => (Some(message), None),
        None => match waiting(directory, seal, &row).await {
            Ok(message) => (Some(message), None),
            Err(why) => (None, Some(why)),
        },
    };
    let own = |id: &MessageId| {
        id.as_str() == event_id.as_str()
            || [&row.outcome.message_id, &row.outcome.source_id].into_iter().flatten().any(|own| own == id)
    };
    let cause = history.iter().filter_map(|line| line.cause.clone()).find(|id| !own(id));
    let mut relations = Relations { directory, row: &row, left: MAX_LOOKUPS };
    let elsewhere = relations.of(event_id.as_str()).await?.unwrap_or_default();
    let elsewhere = elsewhere.into_iter().filter(|other| other.event_id == event_id).collect();
    let cause = match cause {
        Some(message_id) => {
            let events = relations.of(message_id.as_str()).await?;
            Some(view::Related { message_id, events })
        }
        None => None,
    };
    let retry_at = retry_at(&row, &history);
    let mut history: Vec<view::History> = history.into_iter().map(Into::into).collect();
    mask_logs(masking, &mut history, message.as_ref(), was_edited).await?;
    for sending in history.iter_mut().flat_map(|line| &mut line.published) {
        if let Some(id) = &sending.message_id {
            sending.events = relations.of(id.as_str()).await?;
        }
    }
    let recorded = recorded::of_event(directory, masking, &**store, &row, message.as_ref(), original.as_ref()).await?;
    Ok(view::EventDetail {
        recording: recorded.run,
        why_no_recording: recorded.why_not,
        workflow: recorded.workflow,
        signal: match directory.endpoint(&row.endpoint) {
            Ok(endpoint) => signal_repair::describe(endpoint, masking, &row).await?,
            // A store can be shared with hosts of other endpoints.
            Err(_) => None,
        },
        source_id: row.outcome.source_id.clone(),
        duplicates: row.duplicates,
        group: FailureGroup::key_of_event(&row.endpoint, &row.outcome),
        open_action: row.open_action.map(|id| ActionId(directory.stores().public_id(index, id.0))),
        trace_id: message.as_ref().and_then(|message| message.trace()?.id().map(str::to_owned)),
        cause,
        elsewhere,
        retry_at: retry_at.map(Into::into),
        history,
        original: match &original {
            Some(original) => Some(view_message(masking, &row, original).await?),
            None => None,
        },
        message: match &message {
            Some(message) => Some(view_message(masking, &row, message).await?),
            None => None,
        },
        why_no_message,
        event: row.into(),
    })
}

/// An event's message with masks applied.
pub(super) async fn view_message(
    masking: &MessageMasking,
    row: &EventRow,
    message: &Message,
) -> Result<view::MessageView> {
    let mut view = masking.view(message);
    let budget = &mut MaskBudget::for_detail();
    if let Some(caller) = caller_of(message) {
        DataMask::of_caller(masking, &caller, budget).await?.mask_body(&mut view);
    } else if is_answer(&row.outcome.event_id, &row.outcome.event_type) {
        DataMask::of_session(masking, &row.endpoint, row.outcome.session.as_ref(), budget).await?.mask_body(&mut view);
    }
    Ok(view)
}

/// Masking a log needs the message that its attempt processed. After an edit, only the last one is known.
async fn mask_logs(
    masking: &MessageMasking,
    history: &mut [view::History],
    message: Option<&Message>,
    was_edited: bool,
) -> Result<()> {
    if masking.masks().is_empty() {
        return Ok(());
    }
    let mask = match message {
        Some(message) => masking.message_mask(message, &mut MaskBudget::for_detail()).await?.0,
        None => None,
    };
    let last_run = history.iter().rposition(|entry| entry.started_at.is_some() && entry.outcome.is_some());
    for (index, entry) in history.iter_mut().enumerate() {
        match mask.as_ref().filter(|_| !was_edited || Some(index) == last_run) {
            Some(mask) => entry.log = entry.log.as_deref().map(|log| mask.apply(log)),
            None => entry.withhold_log("it cannot be masked, because the message was edited, deleted or is not JSON"),
        }
    }
    Ok(())
}

/// Whether the message is unedited: the edit was refused, or the original has run since. The parent id is ignored,
/// because each resubmission changes it.
fn is_same(kept: &Message, original: &Message) -> bool {
    let own = |message: &Message| {
        let mut message = message.clone();
        message.properties.remove(property::PARENT_MESSAGE_ID);
        message
    };
    own(kept) == own(original)
}

/// When a failed event is retried. The newest entry for its last attempt decides, since it may cancel the retry.
pub(super) fn retry_at(row: &EventRow, history: &[HistoryLine]) -> Option<Timestamp> {
    if row.outcome.outcome != Outcome::Failed {
        return None;
    }
    let is_last_word = |line: &&HistoryLine| line.outcome.is_some() && line.attempt == row.outcome.attempts;
    history.iter().rfind(is_last_word)?.retry_at
}

/// Finds an unresolved event's message in its queue, which has the only copy. The error explains its absence.
pub(super) async fn waiting(
    directory: &EndpointDirectory,
    seal: &Seal,
    row: &EventRow,
) -> std::result::Result<Message, String> {
    let outcome = row.outcome.outcome;
    if outcome == Outcome::DeadLettered
        && let Ok(endpoint) = directory.endpoint(&row.endpoint)
    {
        let search = async { EventLetters::of_event(endpoint, seal, row).await?.message(endpoint).await };
        return match tokio::time::timeout(SEARCH_TIMEOUT, search).await {
            Ok(Ok(message)) => message.ok_or_else(|| PURGED.to_owned()),
            Ok(Err(error)) => Err(format!("the message's dead letter cannot be read: {error}")),
            Err(_) => Err("the message's dead letter was not found in time; see `sprag dead-letters`".to_owned()),
        };
    }
    if outcome.is_final() && !record::may_be_skipped_in_queue(row) {
        let keeps_bodies = directory.endpoint(&row.endpoint).is_ok_and(|endpoint| endpoint.keep_bodies);
        let why = if outcome == Outcome::Completed && row.outcome.attempts <= 1 && !keeps_bodies {
            "the message is no longer stored: a completed event keeps it only if its endpoint sets `keep_bodies = true`"
        } else {
            PURGED
        };
        return Err(why.to_owned());
    }
    let missing = |why: &str| format!("the event is {}, and its message {why}", outcome.name());
    match tokio::time::timeout(
        SEARCH_TIMEOUT,
        record::find_message(directory, seal, row, true, &Cancellation::default()),
    )
    .await
    {
        Ok(Ok(Some(message))) => Ok(message),
        Ok(Ok(None)) if outcome.is_final() => Err(PURGED.to_owned()),
        Ok(Ok(None)) => Err(missing("was not found in the queue")),
        Ok(Err(Error::Conflict(why))) => Err(why),
        Ok(Err(error)) => Err(missing(&format!("cannot be peeked: {error}"))),
        Err(_) => Err(missing(&format!("was not found within {} s", SEARCH_TIMEOUT.as_secs()))),
    }
}

/// Looks up the events of related messages.
struct Relations<'a> {
    directory: &'a EndpointDirectory,
    row: &'a EventRow,
    left: usize,
}

impl Relations<'_> {
    /// The other events with this id, or `None` once the lookups are used up.
    async fn of(&mut self, id: &str) -> Result<Option<Vec<view::EventRef>>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        let found = self.directory.stores().find_events(id).await?.into_iter().map(|(_, row)| view::EventRef {
            event_id: row.outcome.event_id,
            endpoint: row.endpoint,
            outcome: row.outcome.outcome,
        });
        let shown = (&self.row.endpoint, &self.row.outcome.event_id);
        Ok(Some(found.filter(|it| (&it.endpoint, &it.event_id) != shown).collect()))
    }
}

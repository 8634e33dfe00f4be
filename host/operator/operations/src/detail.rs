//! One event with everything that is known about it: its history, what it came from and what came of it.

use std::time::Duration;

use sprag_api::{Cancellation, Error, Result, view};
use sprag_core::{
    effect::HistoryLine,
    ids::{ActionId, EndpointName, MessageId},
    message::{Message, property},
    outcome::Outcome,
    time::Timestamp,
};
use sprag_store::query::{EventRow, FailureGroup};

use super::{Host, listings, record};

/// Messages whose events are looked up for one answer; those of the others are null there.
const MOST_LOOKED_UP: usize = 200;
/// How long a message that waits is looked for. `sprag parked check` takes more time.
const LOOK: Duration = Duration::from_secs(2);

pub(super) async fn event(host: &Host, id: &str, endpoint: Option<&EndpointName>) -> Result<view::EventDetail> {
    let (index, row) = listings::find(host, id, endpoint).await?;
    let store = &host.directory.stores()[index];
    let event_id = row.outcome.event_id.clone();
    let history = store.history(&row.endpoint, &event_id).await?;
    let kept = store.kept_message(&row.endpoint, &event_id).await?;
    let original = store.original_message(&row.endpoint, &event_id).await?;
    let was_edited = original.is_some();
    let original = original.filter(|original| !kept.as_ref().is_some_and(|kept| is_same(kept, original)));
    let (message, why_no_message) = match kept {
        Some(message) => (Some(message), None),
        None => match waiting(host, &row).await {
            Ok(message) => (Some(message), None),
            Err(why) => (None, Some(why)),
        },
    };
    let own = |id: &MessageId| {
        id.as_str() == event_id.as_str()
            || [&row.outcome.message_id, &row.outcome.source_id].into_iter().flatten().any(|own| own == id)
    };
    let cause = history.iter().filter_map(|line| line.cause.clone()).find(|id| !own(id));
    let mut relations = Relations { host, row: &row, left: MOST_LOOKED_UP };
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
    mask_logs(host, &mut history, message.as_ref(), was_edited);
    for sending in history.iter_mut().flat_map(|line| &mut line.published) {
        if let Some(id) = &sending.message_id {
            sending.events = relations.of(id.as_str()).await?;
        }
    }
    Ok(view::EventDetail {
        source_id: row.outcome.source_id.clone(),
        duplicates: row.duplicates,
        group: FailureGroup::key_of_event(&row.endpoint, &row.outcome),
        open_action: row.open_action.map(|id| ActionId(host.directory.stores().public_id(index, id.0))),
        trace_id: message.as_ref().and_then(|message| message.trace()?.id().map(str::to_owned)),
        cause,
        elsewhere,
        retry_at: retry_at.map(Into::into),
        history,
        original: original.as_ref().map(|message| host.masking.view(message)),
        message: message.as_ref().map(|message| host.masking.view(message)),
        why_no_message,
        event: row.into(),
    })
}

/// A log can be masked only with the message that its attempt processed. After an edit, that is known for the last one.
fn mask_logs(host: &Host, history: &mut [view::History], message: Option<&Message>, was_edited: bool) {
    if host.masking.masks().is_empty() {
        return;
    }
    let mask = message.and_then(|message| host.masking.message_mask(message).0);
    let last_run = history.iter().rposition(|entry| entry.started_at.is_some() && entry.outcome.is_some());
    for (index, entry) in history.iter_mut().enumerate() {
        match mask.as_ref().filter(|_| !was_edited || Some(index) == last_run) {
            Some(mask) => entry.log = entry.log.as_deref().map(|log| mask.apply(log)),
            None => entry.withhold_log("it cannot be masked, because the message was edited, deleted or is not JSON"),
        }
    }
}

/// Whether nothing of a message was changed: the edit was refused, or the original has run since. Each resubmission names the message before it.
fn is_same(kept: &Message, original: &Message) -> bool {
    let own = |message: &Message| {
        let mut message = message.clone();
        message.properties.remove(property::PARENT_MESSAGE_ID);
        message
    };
    own(kept) == own(original)
}

/// When a failed event runs again by itself: as the last word on its last attempt has it, which may be that the retry was cancelled.
pub(super) fn retry_at(row: &EventRow, history: &[HistoryLine]) -> Option<Timestamp> {
    if row.outcome.outcome != Outcome::Failed {
        return None;
    }
    let is_last_word = |line: &&HistoryLine| line.outcome.is_some() && line.attempt == row.outcome.attempts;
    history.iter().rfind(is_last_word)?.retry_at
}

/// The message of an event that has not run to an end: it is where it waits, and kept nowhere else. Else why it is not to be had.
pub(super) async fn waiting(host: &Host, row: &EventRow) -> std::result::Result<Message, String> {
    let outcome = row.outcome.outcome;
    if outcome.is_final() {
        let keeps_bodies = host.directory.endpoint(&row.endpoint).is_ok_and(|endpoint| endpoint.keep_bodies);
        let why = if outcome == Outcome::Completed && row.outcome.attempts <= 1 && !keeps_bodies {
            "the message is no longer stored: a completed event keeps it only if its endpoint sets `keep_bodies = true`"
        } else {
            "the message is no longer stored; see `keep_bodies` and `retention.bodies`"
        };
        return Err(why.to_owned());
    }
    let missing = |why: &str| format!("the event is {}, and its message {why}", outcome.name());
    match tokio::time::timeout(LOOK, record::find_message(host, row, true, &Cancellation::default())).await {
        Ok(Ok(Some(message))) => Ok(message),
        Ok(Ok(None)) => Err(missing("was not found in the queue")),
        Ok(Err(Error::Conflict(why))) => Err(why),
        Ok(Err(error)) => Err(missing(&format!("cannot be peeked: {error}"))),
        Err(_) => Err(missing(&format!("was not found within {} s", LOOK.as_secs()))),
    }
}

/// Looks up the events that messages became.
struct Relations<'a> {
    host: &'a Host,
    row: &'a EventRow,
    left: usize,
}

impl Relations<'_> {
    /// Every event of this id but the one that is shown. None: enough was looked up.
    async fn of(&mut self, id: &str) -> Result<Option<Vec<view::EventRef>>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        let found = self.host.directory.stores().find_events(id).await?.into_iter().map(|(_, row)| view::EventRef {
            event_id: row.outcome.event_id,
            endpoint: row.endpoint,
            outcome: row.outcome.outcome,
        });
        let shown = (&self.row.endpoint, &self.row.outcome.event_id);
        Ok(Some(found.filter(|it| (&it.endpoint, &it.event_id) != shown).collect()))
    }
}

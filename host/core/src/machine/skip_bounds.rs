//! Limits the skip of a session to what its operator has seen.

use serde::{Deserialize, Serialize};

use crate::{
    ids::EventId,
    message::{Message, Value},
    session_state::SessionState,
};

const PROPERTY: &str = "SpragSkipBounds";

/// The control message carries these, because the session can change until that message has its turn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipBounds {
    /// The skip is refused if the session has another blocker by then.
    pub blocker: Option<EventId>,
    /// Messages with this parking number or a higher one are not skipped.
    pub below: Option<u32>,
}

impl SkipBounds {
    /// The event that the parked messages wait for. Parking numbers begin again once they have drained, so the numbers
    /// alone do not identify them.
    pub fn blocker_of(state: &SessionState) -> Option<&EventId> {
        state.block.as_ref().map(|block| &block.event_id).or(state.backoff.as_ref().map(|backoff| &backoff.event_id))
    }

    pub fn mark(&self, control: &mut Message) {
        let text = serde_json::to_string(self).expect("an id and a number are valid JSON");
        control.set_property(PROPERTY, Value::string(text.as_str()));
    }

    pub(super) fn of(control: &Message) -> Option<Self> {
        serde_json::from_str(control.text_property(PROPERTY)?).ok()
    }
}

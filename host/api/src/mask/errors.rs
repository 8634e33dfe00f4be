//! Applies masks to error texts and reasons, in which a handler can quote its message.

use sprag_core::ids::{EndpointName, EventId};
use sprag_macros::async_trait;

use super::{HIDDEN, log::LogMask};
use crate::{
    Result,
    view::{Event, EventDetail, Group},
};

/// The masked values of one event. `None` hides a whole text: the message is not stored, or is not JSON.
#[derive(Debug)]
pub struct ErrorMask(pub Option<LogMask>);

impl ErrorMask {
    pub fn apply(&self, text: &mut String) {
        match &self.0 {
            Some(words) => *text = words.apply(text),
            None if text.is_empty() => {}
            None => *text = format!("{HIDDEN} (the text cannot be masked)"),
        }
    }
}

/// Errors are stored as they are, and masked for each caller who is not an owner.
#[async_trait]
pub trait ErrorMasks {
    fn has_masks(&self) -> bool;
    async fn event_mask(&self, endpoint: &EndpointName, event: &EventId) -> Result<ErrorMask>;
    async fn mask_events(&self, events: Vec<&mut Event>) -> Result<()>;
    async fn mask_detail(&self, detail: &mut EventDetail) -> Result<()>;
    /// Returns the masked error text of one of the group's events.
    async fn mask_group(&self, group: &mut Group) -> Result<String>;
}

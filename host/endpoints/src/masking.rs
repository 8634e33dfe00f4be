//! Hides the masked values of messages, and of texts that may quote them.

use std::sync::Arc;

use sprag_api::{
    mask::{Masks, errors::ErrorMask, log::LogMask},
    view::MessageView,
};
use sprag_core::{
    format::FormatConfig,
    message::{Message, property},
};

use crate::directory::EndpointDirectory;

/// Applies the configured masks. A message may be in any endpoint's format, so all of them are tried.
#[derive(Clone)]
pub struct MessageMasking {
    masks: Arc<Masks>,
    directory: EndpointDirectory,
}

impl MessageMasking {
    pub fn new(masks: Masks, directory: EndpointDirectory) -> Self {
        Self { masks: Arc::new(masks), directory }
    }

    pub fn masks(&self) -> &Masks {
        &self.masks
    }

    /// A message as operators see it.
    pub fn view(&self, message: &Message) -> MessageView {
        let mut view = self.masks.view(message, self.formats());
        view.headers.remove(property::SIGNATURE);
        if let Some(serde_json::Value::String(text)) = view.headers.get_mut(property::DEAD_LETTER_DESCRIPTION) {
            self.mask_description(message, text);
        }
        view
    }

    /// The mask for texts about this message.
    pub fn message_mask(&self, message: &Message) -> ErrorMask {
        if self.masks.is_empty() {
            return ErrorMask(Some(LogMask::default()));
        }
        ErrorMask(self.masks.for_log(message, self.formats()))
    }

    /// Masks the description of a dead letter. Owners get it masked too, like the message that it comes with.
    pub fn mask_description(&self, message: &Message, description: &mut String) {
        if !self.masks.is_empty() {
            self.message_mask(message).apply(description);
        }
    }

    fn formats(&self) -> impl Iterator<Item = &FormatConfig> {
        self.directory.endpoints().iter().map(|endpoint| &endpoint.formats)
    }
}

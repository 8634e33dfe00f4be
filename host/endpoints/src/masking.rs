//! Hides the masked values of messages, and of texts that may quote them.

use std::sync::Arc;

use sprag_api::{
    Result,
    mask::{Masks, errors::ErrorMask, log::LogMask},
    view::MessageView,
};
use sprag_core::{
    format::FormatConfig,
    ids::{EndpointName, EventId, MessageId},
    message::{Message, property},
    outcome::Outcome,
    workflow::{
        control::{Control, ReturnAddress},
        kind,
    },
};
use sprag_store::query::EventRow;

use crate::{directory::EndpointDirectory, mask_budget::MaskBudget, workflow_values::MaskedValues};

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
        // It can hold an error text, and the token that authenticates an answer.
        view.headers.remove(property::WORKFLOW);
        if let Some(serde_json::Value::String(text)) = view.headers.get_mut(property::DEAD_LETTER_DESCRIPTION) {
            self.mask_description(message, text);
        }
        view
    }

    /// The mask for texts about this message.
    pub async fn message_mask(&self, message: &Message, budget: &mut MaskBudget) -> Result<ErrorMask> {
        let inherited = self.caller_words(caller_of(message).as_ref(), budget).await?;
        Ok(ErrorMask(inherited.zip(self.own_mask(message).0).map(|(inherited, own)| inherited.union(own))))
    }

    /// The masked values that a calling workflow may have copied into its call. `None` if they could not all be read.
    pub async fn caller_words(
        &self,
        caller: Option<&ReturnAddress>,
        budget: &mut MaskBudget,
    ) -> Result<Option<LogMask>> {
        match caller.filter(|_| !self.masks.is_empty()) {
            Some(address) => budget.caller_words(&self.directory, address, self.empty_values()).await,
            None => Ok(Some(LogMask::default())),
        }
    }

    pub(crate) fn empty_values(&self) -> MaskedValues<'_> {
        MaskedValues::new(&self.masks, self.formats().collect())
    }

    fn own_mask(&self, message: &Message) -> ErrorMask {
        if self.masks.is_empty() {
            return ErrorMask(Some(LogMask::default()));
        }
        if Control::of(message).is_some_and(|control| has_workflow_error(&control)) {
            return ErrorMask(None);
        }
        ErrorMask(self.masks.for_log(message, self.formats()))
    }

    /// The mask for texts about an event. `None` if its message is not stored.
    pub async fn stored_mask(
        &self,
        endpoint: &EndpointName,
        event: &EventId,
        budget: &mut MaskBudget,
    ) -> Result<Option<ErrorMask>> {
        // Events outlive the configuration of their endpoint, so every store is asked.
        for store in self.directory.stores().iter() {
            let Some(kept) = store.kept_message(endpoint, event).await? else { continue };
            let mut words = self.message_mask(&kept, budget).await?.0;
            if let Some(original) = store.original_message(endpoint, event).await? {
                words = words.zip(self.own_mask(&original).0).map(|(kept, original)| kept.union(original));
            }
            return Ok(Some(ErrorMask(words)));
        }
        Ok(None)
    }

    /// The mask for the failure of a call. It hides the whole text if the call's message is not stored.
    pub async fn call_mask(&self, endpoint: &EndpointName, call: &MessageId) -> Result<ErrorMask> {
        // A call that fails after its event has completed has started a workflow, whose error can quote other data.
        let event = self.find_call_event(endpoint, call).await?.filter(|row| row.outcome.outcome != Outcome::Completed);
        let mask = match event {
            Some(row) => self.stored_mask(endpoint, &row.outcome.event_id, &mut MaskBudget::for_detail()).await?,
            None => None,
        };
        Ok(mask.unwrap_or(ErrorMask(None)))
    }

    pub async fn find_call_event(&self, endpoint: &EndpointName, call: &MessageId) -> Result<Option<EventRow>> {
        let mut events = self.directory.stores().find_events(call.as_str()).await?.into_iter().map(|(_, row)| row);
        Ok(events.find(|row| row.endpoint == *endpoint && row.outcome.source_id.as_ref() == Some(call)))
    }

    /// Masks the description of a dead letter. Owners get it masked too, like the message that it comes with.
    pub fn mask_description(&self, message: &Message, description: &mut String) {
        if !self.masks.is_empty() {
            // The description of a call can quote the values of its caller. Its event has the same text, masked.
            let mask = if caller_of(message).is_some() { ErrorMask(None) } else { self.own_mask(message) };
            mask.apply(description);
        }
    }

    pub(crate) fn directory(&self) -> &EndpointDirectory {
        &self.directory
    }

    fn formats(&self) -> impl Iterator<Item = &FormatConfig> {
        self.directory.endpoints().iter().map(|endpoint| &endpoint.formats)
    }
}

/// The workflow that has sent this message as a call. Its signature is not checked, because it can only hide more.
pub fn caller_of(message: &Message) -> Option<ReturnAddress> {
    match Control::of(message)? {
        Control::Call(address) => Some(address),
        _ => None,
    }
}

/// Whether the error of such a message comes from a workflow's function, which can quote any message that it has had.
fn has_workflow_error(control: &Control) -> bool {
    match control {
        Control::Wake { .. } | Control::Answer { failure: Some(_), .. } => true,
        Control::Rejected(rejection) => {
            ![kind::NOT_RECEIVED, kind::DROPPED, kind::LIMIT].contains(&rejection.failure.kind.as_str())
        }
        _ => false,
    }
}

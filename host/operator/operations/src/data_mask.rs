//! Masks the data that a run or a workflow has worked with: by path, and wherever a masked value was copied.

use bytes::Bytes;
use sprag_api::{
    Result,
    mask::{HIDDEN, errors::ErrorMask, log::LogMask},
    view::Content,
};
use sprag_core::{
    message::{Body, Message},
    workflow::{CallAnswer, Details, Document, Entry, OpenOperation, Phase, Resolution, Wait, Workflow},
};
use sprag_endpoints::MessageMasking;
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

use crate::journal::{self, unreadable};

pub(crate) struct DataMask<'a> {
    masking: &'a MessageMasking,
    /// The words of the masked values. `None` hides everything, because a message is not stored or is not JSON.
    words: Option<LogMask>,
    /// A callee has failed. Its error can quote values that only it has received, and any later error can repeat it.
    hides_errors: bool,
}

impl<'a> DataMask<'a> {
    pub(crate) fn of_message(masking: &'a MessageMasking, message: Option<&Message>) -> Self {
        let words = match message {
            Some(message) => masking.message_mask(message).0,
            None => masking.masks().is_empty().then(LogMask::default),
        };
        Self { masking, words, hides_errors: false }
    }

    /// Covers everything that the function has received, or is about to. This reads the whole journal.
    pub(crate) async fn of_workflow(
        masking: &'a MessageMasking,
        endpoint: &EndpointConfig,
        workflow: &Workflow,
    ) -> Result<Self> {
        let mut mask = Self { masking, words: Some(LogMask::default()), hides_errors: false };
        if masking.masks().is_empty() {
            return Ok(mask);
        }
        journal::visit(endpoint, workflow, |_, entry| {
            match entry {
                Entry::Started { message, .. } | Entry::Finished { resolution: Resolution::Received(message), .. } => {
                    mask.add_message(&journal::decode(&message)?);
                }
                Entry::Finished { resolution: Resolution::Returned(result), .. } => mask.add_result(result),
                Entry::Finished { resolution: Resolution::Failed(_), details: Some(Details::Call(_)), .. } => {
                    mask.hides_errors = true;
                }
                Entry::Opened { .. } | Entry::Abandoned { .. } | Entry::Finished { .. } => {}
            }
            Ok(())
        })
        .await?;
        // The end of a workflow forgets the calls that were still open.
        let has_ended_on_call = matches!(&workflow.phase, Phase::Failed(failure) if failure.text.contains("call "));
        let has_failed =
            |operation: &OpenOperation| matches!(&operation.wait, Wait::Call(call) if call.failure.is_some());
        mask.hides_errors |= has_ended_on_call || workflow.operations.values().any(has_failed);
        let records = WorkflowRecords(endpoint);
        for key in workflow.awaited_signals().into_values() {
            mask.add_message(&journal::decode(&records.data(&key).await.map_err(unreadable)?)?);
        }
        for key in workflow.answer_keys() {
            mask.add_result(records.data::<CallAnswer>(&key).await.map_err(unreadable)?.reply);
        }
        Ok(mask)
    }

    pub(crate) fn add_message(&mut self, message: &Message) {
        let added = self.masking.message_mask(message).0;
        self.words = self.words.take().zip(added).map(|(known, added)| known.union(added));
    }

    fn add_result(&mut self, result: Option<Document>) {
        if let Some(document) = result {
            self.add_document(document.body.0);
        }
    }

    /// Also hides the copies of the values at this document's masked paths. Only JSON has paths.
    pub(crate) fn add_document(&mut self, bytes: Bytes) {
        if let Some(added) = self.masking.message_mask(&Message { body: Body::Data(bytes), ..Message::default() }).0 {
            self.words = self.words.take().map(|known| known.union(added));
        }
    }

    /// Also hides the copies of a value in an SQL result, if its column is hidden.
    pub(crate) fn add_cell(&mut self, column: &str, value: &str) {
        if let Some(words) = self.words.as_mut().filter(|_| self.masking.masks().hides_column(column)) {
            words.add(value);
        }
    }

    /// A URL, a key, a header or an SQL value.
    pub(crate) fn text(&self, text: &str) -> String {
        self.words.as_ref().map_or_else(|| HIDDEN.to_owned(), |words| words.apply(text))
    }

    /// A value in an SQL result. A row can hold masked values of earlier messages, so its column's name counts too.
    pub(crate) fn column(&self, name: &str, value: &str) -> String {
        if self.masking.masks().hides_column(name) { HIDDEN.to_owned() } else { self.text(value) }
    }

    pub(crate) fn mask_error(&self, text: &mut String) {
        match self.words.as_ref().filter(|_| !self.hides_errors) {
            Some(words) => *text = words.apply(text),
            None => ErrorMask(None).apply(text),
        }
    }

    /// At most `max_bytes` of a document.
    pub(crate) fn content(&self, bytes: Bytes, max_bytes: usize) -> Content {
        let view = self.masking.masks().view_value(bytes);
        let Some(words) = &self.words else {
            return Content { bytes: view.body_bytes, masked: vec!["$".to_owned()], ..Content::default() };
        };
        let mut text = view.body.map(|body| words.apply(&body));
        let truncated = text.as_ref().is_some_and(|text| text.len() > max_bytes);
        if let Some(text) = &mut text {
            text.truncate(text.floor_char_boundary(max_bytes));
        }
        Content { text, bytes: view.body_bytes, truncated, masked: view.masked }
    }
}

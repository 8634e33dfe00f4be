//! Masks the data that a run or a workflow has worked with: by path, and wherever a masked value was copied.

use bytes::Bytes;
use serde_json::Value;
use sprag_api::{
    Error, Result,
    mask::{HIDDEN, errors::ErrorMask, log::LogMask, workflows},
    view::{Content, MessageView},
};
use sprag_core::{
    ids::{EndpointName, SessionId},
    message::Message,
    workflow::{CallAnswer, Wait, Workflow},
};
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

use crate::{
    journal::{self, unreadable},
    masking::MessageMasking,
    workflow_values::MaskedValues,
};

/// If a failed workflow can have seen more kept signals than this, its errors are hidden whole.
const MAX_OFFERED_SIGNALS: usize = 100;

/// The view through which operators get a workflow's names, values and errors, and a run's recording.
pub struct DataMask<'a> {
    masking: &'a MessageMasking,
    values: MaskedValues<'a>,
}

impl<'a> DataMask<'a> {
    fn new(masking: &'a MessageMasking) -> Self {
        Self { masking, values: MaskedValues::new(masking.masks(), masking.formats().collect()) }
    }

    pub fn of_message(masking: &'a MessageMasking, message: Option<&Message>) -> Self {
        let mut mask = Self::new(masking);
        match message {
            Some(message) => mask.add_message(message),
            None => mask.values.is_incomplete = !masking.masks().is_empty(),
        }
        mask
    }

    /// Covers everything that the function has received, or is about to. This reads the whole journal.
    pub async fn of_workflow(
        masking: &'a MessageMasking,
        endpoint: &EndpointConfig,
        workflow: &Workflow,
    ) -> Result<Self> {
        let mut mask = Self::new(masking);
        if !masking.masks().is_empty() {
            mask.add_workflow(endpoint, workflow).await?;
        }
        Ok(mask)
    }

    /// Covers all stored workflows of a session.
    pub async fn of_session(
        masking: &'a MessageMasking,
        endpoint: &EndpointName,
        session: Option<&SessionId>,
    ) -> Result<Self> {
        let mut mask = Self::new(masking);
        // Events outlive the configuration of their endpoint.
        if let (Ok(endpoint), Some(session)) = (masking.directory().endpoint(endpoint), session)
            && endpoint.is_atomic()
            && !masking.masks().is_empty()
        {
            for stored in WorkflowRecords(endpoint).of_session(session).await? {
                if let Some(workflow) = &stored.workflow {
                    mask.add_workflow(endpoint, workflow).await?;
                }
            }
        }
        Ok(mask)
    }

    /// A turn can delete data while it is being read, and that must not fail a whole listing.
    async fn add_workflow(&mut self, endpoint: &EndpointConfig, workflow: &Workflow) -> Result<()> {
        match self.read_values(endpoint, workflow).await {
            Err(Error::Conflict(error)) => {
                tracing::debug!(error, "cannot read a workflow's data to mask it; its texts are hidden whole");
                self.values.is_incomplete = true;
                Ok(())
            }
            result => result,
        }
    }

    async fn read_values(&mut self, endpoint: &EndpointConfig, workflow: &Workflow) -> Result<()> {
        let values = &mut self.values;
        values.add_record(workflow);
        journal::visit(endpoint, workflow, |_, entry| values.add_entry(entry)).await?;
        // A failed turn commits nothing, so its error can quote input that the journal lacks.
        let records = WorkflowRecords(endpoint);
        let signals = offered_signals(workflow);
        values.hides_errors |= signals.len() > MAX_OFFERED_SIGNALS;
        for key in signals.iter().take(MAX_OFFERED_SIGNALS) {
            let signal = journal::decode(&records.data(key).await.map_err(unreadable)?)?;
            values.add_message(&signal);
        }
        for key in workflow.answer_keys() {
            if let Some(reply) = records.data::<CallAnswer>(&key).await.map_err(unreadable)?.reply {
                values.add_document(reply.body.0);
            }
        }
        Ok(())
    }

    pub fn add_message(&mut self, message: &Message) {
        self.values.add_words(self.masking.message_mask(message).0);
    }

    /// Also hides the copies of the masked values in a text or a value from a recording.
    pub fn add_recorded(&mut self, bytes: Bytes) {
        self.values.add_recorded(bytes);
    }

    /// Also hides the copies of a value in an SQL result, if its column is hidden.
    pub fn add_cell(&mut self, column: &str, value: &str) {
        if self.masking.masks().hides_column(column) {
            self.values.words.add(value);
        }
    }

    /// `None` if everything has to be hidden.
    fn words(&self) -> Option<&LogMask> {
        (!self.values.is_incomplete).then_some(&self.values.words)
    }

    /// A URL, a key, a header or an SQL value.
    pub fn text(&self, text: &str) -> String {
        self.words().map_or_else(|| HIDDEN.to_owned(), |words| words.apply(text))
    }

    /// A value in an SQL result. A row can hold masked values of earlier messages, so its column's name counts too.
    pub fn column(&self, name: &str, value: &str) -> String {
        if self.masking.masks().hides_column(name) { HIDDEN.to_owned() } else { self.text(value) }
    }

    /// Masks the name of an operation, except for its first word, which is the kind.
    pub fn mask_name(&self, name: &mut String) {
        if let Some(step) = name.strip_prefix(workflows::STEP_PREFIX) {
            *name = format!("{}{}", workflows::STEP_PREFIX, self.text(step));
        }
    }

    /// Masks the reason of a completed turn.
    pub fn mask_notes(&self, notes: &mut String) {
        workflows::mask_notes(notes, |name| {
            let mut name = self.values.operation_names.get(name)?.clone();
            self.mask_name(&mut name);
            Some(name)
        });
    }

    pub fn mask_error(&self, text: &mut String) {
        match self.words().filter(|_| !self.values.hides_errors) {
            Some(words) => *text = words.apply(text),
            None => ErrorMask(None).apply(text),
        }
    }

    /// At most `max_bytes` of an error's data. It is hidden whenever the error's text would be.
    pub fn error_data(&self, data: String, max_bytes: usize) -> Content {
        if self.values.hides_errors { hidden(data.len() as u64) } else { self.content(data.into(), max_bytes) }
    }

    /// At most `max_bytes` of a document.
    pub fn content(&self, bytes: Bytes, max_bytes: usize) -> Content {
        let view = self.masking.masks().view_value(bytes);
        let Some(words) = self.words() else { return hidden(view.body_bytes) };
        let mut text = view.body.map(|body| words.apply(&body));
        let truncated = text.as_ref().is_some_and(|text| text.len() > max_bytes);
        if let Some(text) = &mut text {
            text.truncate(text.floor_char_boundary(max_bytes));
        }
        Content { text, bytes: view.body_bytes, truncated, masked: view.masked }
    }

    /// Replaces the known masked values in a JSON document, which stays valid JSON. `None` if it contains none.
    pub fn hide_copies(&self, document: &[u8]) -> Option<String> {
        let original: Value = serde_json::from_slice(document).ok()?;
        let masked = mask_json(&original, &self.values.words);
        (masked != original).then(|| masked.to_string())
    }

    /// Hides the body of a call's answer if it has a copy of a masked value. A view can only report masked paths.
    pub fn mask_answer(&self, answer: &mut MessageView) {
        if answer.body.as_ref().is_some_and(|body| self.text(body) != *body) {
            answer.hide_body();
        }
    }
}

/// The keys of the kept signals that a failed turn can have given to the function.
fn offered_signals(workflow: &Workflow) -> Vec<String> {
    if workflow.failure.is_none() {
        return Vec::new();
    }
    let selects_by_key =
        workflow.operations.values().any(|open| matches!(open.wait, Wait::Receive { key: Some(_), .. }));
    let per_type = if selects_by_key { usize::MAX } else { 1 };
    workflow.signals.keys().flat_map(|event_type| workflow.signal_keys(event_type).into_iter().take(per_type)).collect()
}

fn hidden(bytes: u64) -> Content {
    Content { bytes, masked: vec!["$".to_owned()], ..Content::default() }
}

fn mask_json(value: &Value, words: &LogMask) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| mask_json(item, words)).collect(),
        Value::Object(members) => {
            Value::Object(members.iter().map(|(name, member)| (words.apply(name), mask_json(member, words))).collect())
        }
        Value::String(text) => words.apply(text).into(),
        Value::Number(number) if words.apply(&number.to_string()).contains(HIDDEN) => HIDDEN.into(),
        _ => value.clone(),
    }
}

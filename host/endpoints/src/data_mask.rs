//! Masks the data that a run or a workflow has worked with: by path, and wherever a masked value was copied.

use bytes::Bytes;
use serde_json::Value;
use sprag_api::{
    Result,
    mask::{HIDDEN, errors::ErrorMask, log::LogMask, workflows},
    view::{Content, MessageView},
};
use sprag_core::{
    ids::{EndpointName, SessionId},
    message::Message,
    workflow::{Workflow, control::ReturnAddress},
};
use sprag_worker::{EndpointConfig, workflows::WorkflowRecords};

use crate::{mask_budget::MaskBudget, masking::MessageMasking, workflow_values::MaskedValues};

/// The view through which operators get a workflow's names, values and errors, and a run's recording.
pub struct DataMask<'a> {
    masking: &'a MessageMasking,
    values: MaskedValues<'a>,
}

impl<'a> DataMask<'a> {
    fn new(masking: &'a MessageMasking) -> Self {
        Self { masking, values: masking.empty_values() }
    }

    pub async fn of_message(masking: &'a MessageMasking, message: Option<&Message>) -> Result<Self> {
        let mut mask = Self::new(masking);
        match message {
            Some(message) => mask.add_message(message).await?,
            None => mask.values.is_incomplete = !masking.masks().is_empty(),
        }
        Ok(mask)
    }

    /// Covers the values that a workflow may have copied into its call.
    pub async fn of_caller(
        masking: &'a MessageMasking,
        caller: &ReturnAddress,
        budget: &mut MaskBudget,
    ) -> Result<Self> {
        let mut mask = Self::new(masking);
        mask.values.add_words(masking.caller_words(Some(caller), budget).await?);
        Ok(mask)
    }

    /// Covers everything that the function has received or is about to, and the values of its callers.
    pub async fn of_workflow(
        masking: &'a MessageMasking,
        endpoint: &EndpointConfig,
        workflow: &Workflow,
        budget: &mut MaskBudget,
    ) -> Result<Self> {
        let mut mask = Self::new(masking);
        if !masking.masks().is_empty() {
            budget.add_workflow(masking.directory(), endpoint, workflow, &mut mask.values).await?;
        }
        Ok(mask)
    }

    /// Covers all stored workflows of a session.
    pub async fn of_session(
        masking: &'a MessageMasking,
        endpoint: &EndpointName,
        session: Option<&SessionId>,
        budget: &mut MaskBudget,
    ) -> Result<Self> {
        let mut mask = Self::new(masking);
        // Events outlive the configuration of their endpoint.
        if let (Ok(endpoint), Some(session)) = (masking.directory().endpoint(endpoint), session)
            && endpoint.is_atomic()
            && !masking.masks().is_empty()
        {
            for stored in WorkflowRecords(endpoint).of_session(session).await? {
                if let Some(workflow) = &stored.workflow {
                    budget.add_workflow(masking.directory(), endpoint, workflow, &mut mask.values).await?;
                }
            }
        }
        Ok(mask)
    }

    pub async fn add_message(&mut self, message: &Message) -> Result<()> {
        let mask = self.masking.message_mask(message, &mut MaskBudget::for_detail()).await?;
        self.values.add_words(mask.0);
        Ok(())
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
        self.values.has_all_words().then_some(&self.values.words)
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
        let masked = if self.values.is_truncated { HIDDEN.into() } else { mask_json(&original, &self.values.words) };
        (masked != original).then(|| masked.to_string())
    }

    /// Hides the copies of masked values in a workflow's call or its answer, and reports the members that had one.
    pub fn mask_body(&self, view: &mut MessageView) {
        let Some(body) = view.body.as_ref().filter(|_| !self.masking.masks().is_empty()) else { return };
        let (Some(words), Ok(original)) = (self.words(), serde_json::from_str::<Value>(body)) else {
            return view.hide_body();
        };
        let masked = mask_json(&original, words);
        if masked == original {
            return;
        }
        let Some(members) = masked.as_object() else { return view.hide_body() };
        for (name, member) in members {
            let path = format!("$.{name}");
            if original.get(name) != Some(member) && !view.masked.contains(&path) {
                view.masked.push(path);
            }
        }
        view.body = Some(masked.to_string());
    }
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

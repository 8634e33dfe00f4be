//! Collects the masked values that a workflow's function has received, and so may have copied.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::{Value, json};
use sprag_api::{
    Result,
    mask::{Masks, log::LogMask},
};
use sprag_core::{
    format::FormatConfig,
    message::{Body, Message},
    workflow::{Details, Entry, Phase, Resolution, Wait, Workflow},
};

use crate::journal;

/// Limits the memory of one mask.
const MAX_WORD_BYTES: usize = 16 << 20;

pub(crate) struct MaskedValues<'a> {
    masks: &'a Masks,
    formats: Vec<&'a FormatConfig>,
    pub(crate) words: LogMask,
    /// A message is not stored or is not JSON, so `words` lacks its values.
    pub(crate) is_incomplete: bool,
    /// Stored values are missing from `words`, because of a limit or because they were deleted during the read.
    pub(crate) is_truncated: bool,
    /// An error can quote values that `words` lacks, such as those of a failed callee. Any later error can repeat it.
    pub(crate) hides_errors: bool,
    /// The operations that were opened with these values.
    pub(crate) operation_names: BTreeSet<String>,
}

impl<'a> MaskedValues<'a> {
    pub(crate) fn new(masks: &'a Masks, formats: Vec<&'a FormatConfig>) -> Self {
        Self {
            masks,
            formats,
            words: LogMask::default(),
            is_incomplete: false,
            is_truncated: false,
            hides_errors: false,
            operation_names: BTreeSet::new(),
        }
    }

    pub(crate) fn empty_copy(&self) -> Self {
        Self::new(self.masks, self.formats.clone())
    }

    pub(crate) fn has_all_words(&self) -> bool {
        !self.is_incomplete && !self.is_truncated
    }

    pub(crate) fn add_words(&mut self, words: Option<LogMask>) {
        match words {
            Some(_) if self.words.bytes() > MAX_WORD_BYTES => self.is_truncated = true,
            Some(words) => self.words = std::mem::take(&mut self.words).union(words),
            None => self.is_incomplete = true,
        }
    }

    pub(crate) fn add_message(&mut self, message: &Message) {
        self.add_words(self.masks.for_log(message, self.formats.iter().copied()));
    }

    /// Only JSON has paths, so any other document adds nothing.
    pub(crate) fn add_document(&mut self, bytes: Bytes) {
        let message = Message { body: Body::Data(bytes), ..Message::default() };
        self.add_words(Some(self.masks.for_log(&message, self.formats.iter().copied()).unwrap_or_default()));
    }

    /// Adds a value from a recording. That is a workflow's record if the run has read the workflow's progress.
    pub(crate) fn add_recorded(&mut self, bytes: Bytes) {
        if let Ok(workflow) = Workflow::decode(&bytes) {
            self.add_progress(&workflow);
        }
        self.add_document(bytes);
    }

    /// The workflow may have changed since the recording, so only the record itself is read. Where that lacks a value
    /// that the progress could quote, all words of the progress count as masked.
    fn add_progress(&mut self, workflow: &Workflow) {
        self.add_record(workflow);
        let tail = workflow.journal.tail.iter().try_for_each(|entry| self.add_entry(entry.clone()));
        if let (Phase::Failed(failure), _) | (_, Some(failure)) = (&workflow.phase, &workflow.failure) {
            self.words.add(&failure.text);
        }
        if workflow.journal.parts > 0 || tail.is_err() {
            self.words.add(&workflow.waiting_for().join(" "));
            for document in documents_of(workflow) {
                self.words.add(&String::from_utf8_lossy(&document));
            }
        }
    }

    pub(crate) fn add_entry(&mut self, entry: Entry) -> Result<()> {
        match entry {
            Entry::Started { message, .. } | Entry::Finished { resolution: Resolution::Received(message), .. } => {
                self.add_message(&journal::decode(&message)?);
            }
            Entry::Finished { resolution: Resolution::Returned(Some(result)), .. } => self.add_document(result.body.0),
            Entry::Finished { resolution: Resolution::Failed(problem), details, .. } => {
                self.hides_errors |= matches!(details, Some(Details::Call(_)));
                self.add_error_data(problem.data);
            }
            Entry::Finished { resolution: Resolution::Cancelled(reason), .. } | Entry::Cancelled { reason, .. } => {
                self.add_cancellation(&reason);
            }
            Entry::Opened { name, .. } => _ = self.operation_names.insert(name),
            Entry::Abandoned { .. } | Entry::Finished { .. } => {}
        }
        Ok(())
    }

    /// Adds the parts of a record other than its journal.
    pub(crate) fn add_record(&mut self, workflow: &Workflow) {
        // The end of a workflow forgets the calls that were still open.
        self.hides_errors |= matches!(workflow.phase, Phase::Failed(_)) && !workflow.ended_without_failed_call;
        for operation in workflow.operations.values() {
            self.hides_errors |= matches!(&operation.wait, Wait::Call(call) if call.failure.is_some());
        }
        if let Some(cancellation) = &workflow.cancellation {
            self.add_cancellation(&cancellation.reason);
            // It ends with the error that its caller has caught, whose cause the journal never had.
            self.hides_errors |= cancellation.dismissed.is_some();
        }
        self.add_error_data(workflow.raised_error.as_ref().and_then(|error| error.data.clone()));
        for document in documents_of(workflow) {
            self.add_document(document);
        }
    }

    fn add_cancellation(&mut self, reason: &str) {
        self.add_document(json!({ "reason": reason }).to_string().into());
    }

    /// SDKs wrap an error's attributes in one object, so paths also apply to each attribute.
    fn add_error_data(&mut self, data: Option<String>) {
        let Some(data) = data else { return };
        if let Ok(Value::Object(attributes)) = serde_json::from_str(&data) {
            for attribute in attributes.values() {
                self.add_document(attribute.to_string().into());
            }
        }
        self.add_document(data.into());
    }
}

/// The custom status and the return value.
fn documents_of(workflow: &Workflow) -> impl Iterator<Item = Bytes> {
    let output = if let Phase::Completed(output) = &workflow.phase { output.as_ref() } else { None };
    workflow.status.iter().chain(output).map(|document| document.body.0.clone())
}

//! Reads the masked values of workflows and their callers from the store, within a limit in bytes.

use std::collections::BTreeSet;

use sprag_api::{Error, Result, mask::log::LogMask};
use sprag_core::{
    ids::EntityName,
    workflow::{CallAnswer, StoredMessage, Wait, Workflow, control::ReturnAddress, keys},
};
use sprag_worker::{
    EndpointConfig,
    workflows::{WorkflowError, WorkflowRecords},
};

use crate::{
    directory::EndpointDirectory,
    journal::{self, unreadable},
    workflow_values::MaskedValues,
};

/// If a failed workflow can have seen more kept signals than this, its errors are hidden whole.
const MAX_OFFERED_SIGNALS: usize = 100;

/// A workflow's source, and the key of its record.
type RecordId = (EntityName, String);

/// The workflow data that one request may still read for its masks. A mask that needs more hides its texts whole.
pub struct MaskBudget {
    remaining_bytes: usize,
    /// The last result of [`Self::caller_words`]. A listing often has many children of one parent in a row.
    last_caller: Option<(RecordId, Option<LogMask>)>,
}

impl MaskBudget {
    /// For one workflow, event or reply. It covers four journals of the largest size.
    pub fn for_detail() -> Self {
        Self::new(256 << 20)
    }

    /// For all items of a page or a count.
    pub fn for_listing() -> Self {
        Self::new(32 << 20)
    }

    /// For one of many items that are masked separately, such as live events.
    pub fn for_item() -> Self {
        Self::new(1 << 20)
    }

    fn new(remaining_bytes: usize) -> Self {
        Self { remaining_bytes, last_caller: None }
    }

    /// A refusal spends nothing, so that one large journal does not hide the small ones after it.
    fn reserve(&mut self, bytes: usize) -> Result<()> {
        let exceeded = || Error::Conflict("the request has read too much workflow data".to_owned());
        self.remaining_bytes = self.remaining_bytes.checked_sub(bytes).ok_or_else(exceeded)?;
        Ok(())
    }

    /// Adds everything that the function has received or is about to, and the values of its callers.
    pub(crate) async fn add_workflow(
        &mut self,
        directory: &EndpointDirectory,
        endpoint: &EndpointConfig,
        workflow: &Workflow,
        values: &mut MaskedValues<'_>,
    ) -> Result<()> {
        let mut result = self.read_journal(endpoint, workflow, values).await;
        if result.is_ok() {
            result = self.read_mailbox(endpoint, workflow, values).await;
        }
        if !is_complete(result)? {
            values.is_truncated = true;
        } else if let Some(address) = workflow.return_address() {
            match self.caller_words(directory, address, values.empty_copy()).await? {
                Some(words) => values.add_words(Some(words)),
                None => values.is_truncated = true,
            }
        }
        Ok(())
    }

    /// The values of a calling workflow and of its own callers, which a call can have under any path. `None` if they
    /// could not all be read. `values` must be empty.
    pub(crate) async fn caller_words(
        &mut self,
        directory: &EndpointDirectory,
        address: &ReturnAddress,
        mut values: MaskedValues<'_>,
    ) -> Result<Option<LogMask>> {
        let id = record_id(address);
        if let Some((_, words)) = self.last_caller.as_ref().filter(|(last, _)| *last == id) {
            return Ok(words.clone());
        }
        let result = self.read_callers(directory, id.clone(), &mut values).await;
        let words = (is_complete(result)? && !values.is_truncated).then_some(values.words);
        self.last_caller = Some((id, words.clone()));
        Ok(words)
    }

    async fn read_callers(
        &mut self,
        directory: &EndpointDirectory,
        mut id: RecordId,
        values: &mut MaskedValues<'_>,
    ) -> Result<()> {
        // A child can start its ended parent again, which closes a cycle.
        let mut visited = BTreeSet::new();
        while visited.insert(id.clone()) {
            let (source, key) = id;
            let Some(endpoint) = directory.reader_of(&source) else { break };
            let Some(caller) = WorkflowRecords(endpoint).read(key).await?.workflow else { break };
            self.read_journal(endpoint, &caller, values).await?;
            let Some(address) = caller.return_address() else { break };
            id = record_id(address);
        }
        Ok(())
    }

    async fn read_journal(
        &mut self,
        endpoint: &EndpointConfig,
        workflow: &Workflow,
        values: &mut MaskedValues<'_>,
    ) -> Result<()> {
        // A short journal is part of the record, which has been read already.
        if workflow.journal.parts > 0 {
            self.reserve(workflow.journal.bytes)?;
        }
        values.add_record(workflow);
        journal::visit(endpoint, workflow, |_, entry| values.add_entry(entry)).await
    }

    /// A failed turn commits nothing, so its error can quote input that the journal lacks.
    async fn read_mailbox(
        &mut self,
        endpoint: &EndpointConfig,
        workflow: &Workflow,
        values: &mut MaskedValues<'_>,
    ) -> Result<()> {
        let records = WorkflowRecords(endpoint);
        let signals = offered_signals(workflow);
        values.hides_errors |= signals.len() > MAX_OFFERED_SIGNALS;
        for key in signals.iter().take(MAX_OFFERED_SIGNALS) {
            let signal: StoredMessage = records.data(key).await.map_err(unreadable)?;
            self.reserve(signal.body.0.len())?;
            values.add_message(&journal::decode(&signal)?);
        }
        for key in workflow.answer_keys() {
            let answer: CallAnswer = match records.data(&key).await {
                // The function has received it since the record was read, so the record cannot quote it.
                Err(WorkflowError::Missing(_)) if workflow.failure.is_none() => continue,
                result => result.map_err(unreadable)?,
            };
            if let Some(reply) = answer.reply {
                self.reserve(reply.body.0.len())?;
                values.add_document(reply.body.0);
            }
        }
        Ok(())
    }
}

/// Neither the limit nor a turn that deletes data during the read may fail a whole listing.
fn is_complete(read: Result<()>) -> Result<bool> {
    match read {
        Ok(()) => Ok(true),
        Err(Error::Conflict(error)) => {
            tracing::debug!(error, "cannot read a workflow's data to mask it; its texts are hidden whole");
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

fn record_id(address: &ReturnAddress) -> RecordId {
    let (source, session, event_type) = address.workflow();
    (source.clone(), keys::record(session, &keys::slot(event_type)))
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

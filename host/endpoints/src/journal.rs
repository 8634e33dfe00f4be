//! Reads the journals of workflows. Nothing locks a workflow meanwhile.

use sprag_api::{Error, Result};
use sprag_core::{
    message::Message,
    workflow::{Entry, StoredMessage, Workflow},
};
use sprag_store::codec;
use sprag_worker::{
    EndpointConfig,
    workflows::{JournalReader, WorkflowError, WorkflowRecords},
};

/// Passes each entry with its position from 1, including the retracted ones.
pub async fn visit(
    endpoint: &EndpointConfig,
    workflow: &Workflow,
    mut visit: impl FnMut(u64, Entry) -> Result<()>,
) -> Result<()> {
    let mut reader = JournalReader::new(WorkflowRecords(endpoint), workflow);
    let mut position = 0;
    while let Some(entries) = reader.read_page().await.map_err(unreadable)? {
        for entry in entries {
            position += 1;
            visit(position, entry)?;
        }
    }
    Ok(())
}

pub fn decode(stored: &StoredMessage) -> Result<Message> {
    codec::decode(&stored.header.0, &stored.body.0, None).map_err(|error| unreadable(error.into()))
}

pub fn unreadable(error: WorkflowError) -> Error {
    match error {
        WorkflowError::Store(error) => error.into(),
        WorkflowError::Missing(_) => Error::Conflict(format!("{error}; the workflow may have just changed")),
        _ => Error::Conflict(error.to_string()),
    }
}

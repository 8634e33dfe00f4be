//! Reads the journals of workflows. Nothing locks a workflow meanwhile.

use bytes::Bytes;
use sprag_api::{Error, Result};
use sprag_core::{
    format,
    message::{Body, Message},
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

/// The body of a start message or a signal, without its envelope. `None` if it is empty.
pub fn payload(endpoint: &EndpointConfig, stored: &StoredMessage) -> Result<Option<Bytes>> {
    let message = decode(stored)?;
    let body = if let Body::Data(body) = &message.body { Some(body.clone()) } else { None };
    Ok(format::decode(&message, &endpoint.formats).payload.or(body).filter(|payload| !payload.is_empty()))
}

pub fn unreadable(error: WorkflowError) -> Error {
    match error {
        WorkflowError::Store(error) => error.into(),
        WorkflowError::Missing(_) => Error::Conflict(format!("{error}; the workflow may have just changed")),
        _ => Error::Conflict(error.to_string()),
    }
}

//! Audits sends that have a reason, and cancellations of workflows. Other traffic would flood the audit log.

use std::time::Duration;

use sprag_api::{Caller, Error, view::MessageView};
use sprag_core::{
    format,
    ids::EntityName,
    message::{Body, Message},
    workflow::CANCEL_TYPE,
};
use sprag_endpoints::{AuditWriter, EndpointDirectory};
use sprag_store::query::AuditEntry;

/// How long a request waits for its audit entries.
const AUDIT_WAIT: Duration = Duration::from_secs(1);
/// The part of [`CANCEL_TYPE`] that every format spells in the same way.
const CANCEL_NAME: &str = "CancelWorkflow";

/// The audit entries of one send or call, to be written once its messages are stored.
pub(crate) struct PendingAudit(Vec<AuditEntry>);

impl PendingAudit {
    pub(crate) fn new(
        directory: &EndpointDirectory,
        entity: &EntityName,
        messages: &[Message],
        caller: &Caller,
    ) -> Self {
        let entry = |verb: &str, target: String, count: u64| {
            let endpoint = directory.reader_of(entity).map(|endpoint| &endpoint.name);
            AuditWriter::new(directory.clone()).entry(endpoint, caller, verb, target, None, count)
        };
        let mut entries = Vec::new();
        if caller.reason.is_some() {
            entries.push(entry("send", entity.to_string(), messages.len() as u64));
        }
        for message in messages.iter().filter(|message| may_cancel(message)) {
            if let Some((verb, target)) = describe_cancellation(directory, message) {
                entries.push(entry(verb, target, 1));
            }
        }
        Self(entries)
    }

    /// Writes in the background, because a queue accepts messages while the store is unavailable. A failure is logged,
    /// and also returned if it happens within [`AUDIT_WAIT`].
    pub(crate) async fn write(self, directory: &EndpointDirectory) -> Option<String> {
        let endpoint = self.0.first()?.endpoint.as_ref().and_then(|name| directory.endpoint(name).ok());
        let store = endpoint.map(|endpoint| &endpoint.records).or(directory.stores().first())?.clone();
        let written = tokio::spawn(async move {
            let mut failure = None;
            for entry in self.0 {
                let by = entry.by.clone();
                let target = entry.target.clone();
                if let Err(error) = store.add_audit(entry).await.map_err(Error::from) {
                    tracing::error!(
                        %by, %target, %error,
                        "messages were sent, but the audit entry could not be written"
                    );
                    failure = Some(error.to_string());
                }
            }
            failure
        });
        tokio::time::timeout(AUDIT_WAIT, written).await.ok()?.ok()?
    }
}

/// A quick test that spares ordinary messages the decoding of their envelope.
fn may_cancel(message: &Message) -> bool {
    let mut headers = message.properties.values().filter_map(|value| value.as_str()).chain(message.subject.as_deref());
    if headers.any(|text| text.contains(CANCEL_NAME)) {
        return true;
    }
    let Body::Data(body) = &message.body else { return false };
    match std::str::from_utf8(body) {
        // An envelope can also spell the type with escapes, or in UTF-16.
        Ok(text) => text.contains(CANCEL_NAME) || text.contains("\\u00") || text.contains('\0'),
        Err(_) => true,
    }
}

/// The action and the target of a cancellation's entry. The body's `reason` is left out, because neither masks nor
/// erasures apply to the audit log.
fn describe_cancellation(directory: &EndpointDirectory, message: &Message) -> Option<(&'static str, String)> {
    // A topic or a forwarding queue can lead to any endpoint.
    let mut readings = directory.endpoints().iter().map(|endpoint| format::decode(message, &endpoint.formats));
    let decoded = readings.find(|decoded| {
        decoded.event_types.first().cloned().unwrap_or_else(|| message.event_type()).as_str() == CANCEL_TYPE
    })?;
    let payload = decoded.payload.unwrap_or_else(|| MessageView::from(message).body.unwrap_or_default().into());
    // The body is optional, and the worker dead-letters an invalid one.
    let request: serde_json::Value = serde_json::from_slice(&payload).unwrap_or_default();
    let verb = if request["force"] == true { "workflow-terminate" } else { "workflow-cancel" };
    let session = message.session_id.as_ref().map(|session| format!(", session {session}"));
    Some((verb, format!("workflows{}", session.unwrap_or_default())))
}

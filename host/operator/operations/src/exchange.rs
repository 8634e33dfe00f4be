//! Exports an event's message to a file, and imports such a file into an endpoint.

use sprag_api::{
    Caller, Error, Exchange, Result,
    exchange::{Export, ExportedEvent, ExportedFrom, ExportedMessage, Import, ImportError, Imported, VERSION},
};
use sprag_core::{
    effect::{HistoryKind, HistoryLine, OutcomeWrite, Published},
    excerpt::excerpt,
    format,
    ids::{EndpointName, EventId, MessageId},
    message::{Message, Value, property},
    outcome::Outcome,
    seal::Seal,
};
use sprag_endpoints::{
    AuditWriter, EndpointDirectory, MessageMasking,
    messages::{fresh_id, refuse_reserved},
};
use sprag_macros::async_trait;
use sprag_store::codec;
use sprag_worker::config::EndpointConfig;

use crate::{detail, history, listings, record};

/// The longest event id or type that an import copies into a header, in bytes.
const MAX_EVENT_TEXT: usize = 16 << 10;
/// How far an import may exceed `max_message_size`. An exported message can have gained an id, a parent id, a type and
/// a trace context since it was accepted.
const IMPORT_ALLOWANCE: usize = 1 << 10;
/// A stored value takes up to this many times its AMQP encoding: 9 bytes for a `ulong` of zero instead of 1.
const MAX_STORED_EXPANSION: usize = 9;

pub(crate) struct ExchangeService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) masking: MessageMasking,
    pub(crate) seal: Seal,
}

#[async_trait]
impl Exchange for ExchangeService {
    async fn export(&self, id: &str, request: Export, caller: &Caller) -> Result<ExportedEvent> {
        let Export { endpoint, unmasked } = request;
        let (index, row) = listings::find(&self.directory, id, endpoint.as_ref()).await?;
        let kept = self.directory.stores()[index].kept_message(&row.endpoint, &row.outcome.event_id).await;
        let kept = match kept? {
            None if !row.outcome.outcome.is_final() || record::may_be_skipped_in_queue(&row) => {
                record::find_message(&self.directory, &self.seal, &row, true, &caller.cancellation).await?
            }
            kept => kept,
        };
        let Some(kept) = kept else {
            return Err(Error::Conflict(format!(
                "cannot export event {:?}: its message is no longer stored; see `keep_bodies` and `retention.bodies`",
                row.outcome.event_id.as_str()
            )));
        };
        let view = detail::view_message(&self.masking, &row, &kept).await?;
        // Audited first, because a disclosure cannot be undone.
        let target = row.outcome.event_id.to_string();
        let verb = if unmasked { "export-unmasked" } else { "export" };
        self.audit.record(Some(&row.endpoint), caller, verb, target).await?;
        let mut exported = ExportedEvent {
            sprag_event: VERSION,
            exported_at: self.directory.now().into(),
            event: ExportedFrom {
                event_id: row.outcome.event_id,
                endpoint: row.endpoint,
                event_type: row.outcome.event_type,
                outcome: row.outcome.outcome,
                enqueued_at: row.outcome.enqueued_at.into(),
            },
            message: ExportedMessage::from(&kept),
            masked: Vec::new(),
        };
        if !unmasked && !view.masked.is_empty() {
            exported.mask_body(view.body, view.masked);
        }
        Ok(exported)
    }

    async fn import(&self, request: Import, caller: &Caller) -> Result<Imported> {
        let Import { file, to, keep_id, only } = request;
        if !(1..=VERSION).contains(&file.sprag_event) {
            return Err(Error::Invalid(format!(
                "the file is of version {}; this build reads versions up to {VERSION}",
                file.sprag_event
            )));
        }
        if !file.masked.is_empty() {
            return Err(Error::Invalid(format!(
                "parts of the body are hidden ({}); export it again with --unmasked",
                file.masked.iter().take(20).map(|path| excerpt(path, 200)).collect::<Vec<_>>().join(", ")
            )));
        }
        check_event_text("event_id", file.event.event_id.as_str())?;
        let endpoint = self.directory.endpoint(to.as_ref().unwrap_or(&file.event.endpoint))?;
        let mut message = read_message(file.message, endpoint)?;
        refuse_reserved(&message)?;
        let original = message.message_id.clone().unwrap_or_else(|| file.event.event_id.as_str().into());
        let (message_id, event_id) = match keep_id {
            true => (original, file.event.event_id.clone()),
            false => {
                message.set_property(property::PARENT_MESSAGE_ID, Value::string(original.as_str()));
                let id = fresh_id()?;
                (id.clone(), EventId::from(id.as_str()))
            }
        };
        message.message_id = Some(message_id.clone());
        if event_id.as_str() != message_id.as_str() {
            message.set_property(property::EVENT_ID, Value::string(event_id.as_str()));
        }
        let decoded = format::decode(&message, &endpoint.formats);
        if decoded.event_types.is_empty() && !file.event.event_type.as_str().is_empty() {
            check_event_text("event_type", file.event.event_type.as_str())?;
            message.set_event_type(file.event.event_type.as_str());
        }
        // A signed message is identified by its new message id. The id in its envelope would make it a duplicate.
        if !keep_id && (decoded.deduplication_id.is_some() || decoded.event_id.is_some()) {
            self.seal.sign(&mut message);
        }
        let left = Published::of([(&endpoint.source, &message)].into_iter());
        // Without an inbox, nothing else would stop both copies from running.
        if !keep_id || !self.is_waiting(endpoint, &event_id, &message_id, caller).await? {
            endpoint.transport.enqueue(&endpoint.source, message).await?;
        }
        if !keep_id && only.is_none_or(|only| only == file.event.endpoint) {
            let to = &endpoint.name;
            link(
                &self.directory,
                &file.event.endpoint,
                &file.event.event_id,
                format!("imported to {to}"),
                left,
                caller,
            )
            .await;
        }
        let target = format!("{} to {}", file.event.event_id, endpoint.name);
        let audit_error =
            self.audit.record_done(Some(&endpoint.name), caller, "import", target, None, 1).await.audit_error;
        Ok(Imported { endpoint: endpoint.name.clone(), event_id, message_id, audit_error })
    }
}

impl ExchangeService {
    /// Whether the event's message is still parked or queued at the endpoint.
    async fn is_waiting(
        &self,
        endpoint: &EndpointConfig,
        event: &EventId,
        id: &MessageId,
        caller: &Caller,
    ) -> Result<bool> {
        let row = match listings::find(&self.directory, event.as_str(), Some(&endpoint.name)).await {
            Ok((_, row)) if row.outcome.event_id == *event && !row.outcome.outcome.is_final() => row,
            Ok(_) | Err(Error::NotFound(_) | Error::Conflict(_)) => return Ok(false),
            Err(error) => return Err(error),
        };
        // A remote broker holds a parked copy under another id.
        let is_parked = row.outcome.outcome == Outcome::Deferred;
        let found = match record::find_message(&self.directory, &self.seal, &row, false, &caller.cancellation).await {
            // The search was incomplete, but the inbox recognises a second copy.
            Err(Error::Conflict(_)) if endpoint.inbox.is_some() => None,
            found => found?,
        };
        Ok(found.is_some_and(|message| is_parked || message.message_id.as_ref() == Some(id)))
    }
}

fn check_event_text(name: &str, text: &str) -> Result<()> {
    if text.len() > MAX_EVENT_TEXT {
        return Err(Error::Invalid(format!("`{name}` has {} bytes; at most {MAX_EVENT_TEXT} are allowed", text.len())));
    }
    Ok(())
}

/// Builds the message if it fits the endpoint's source. The limit on the headers of new messages does not apply,
/// because earlier releases accepted and exported larger ones.
fn read_message(exported: ExportedMessage, endpoint: &EndpointConfig) -> Result<Message> {
    let source = &endpoint.source;
    let (limit, max_stored) = match endpoint.transport.max_message_size(source) {
        Some(limit) => (limit as usize, limit as usize + IMPORT_ALLOWANCE),
        // A remote broker measures the AMQP encoding itself. This bound only protects the host's memory.
        None => (endpoint.max_body, endpoint.max_body.saturating_mul(MAX_STORED_EXPANSION)),
    };
    let too_large = || {
        Error::Invalid(format!("the message is too large with its headers; `max_message_size` of {source} is {limit}"))
    };
    let message = exported.into_message(max_stored).map_err(|error| match error {
        ImportError::TooLarge => too_large(),
        ImportError::Invalid(problem) => Error::Invalid(problem),
    })?;
    let (header, body) = codec::encode(&message).map_err(|error| Error::Invalid(error.to_string()))?;
    if header.len() + body.len() > max_stored {
        return Err(too_large());
    }
    Ok(message)
}

/// Adds a link to the copy to the original event's history. A failure is only logged, because the copy also names its
/// origin.
pub(super) async fn link(
    directory: &EndpointDirectory,
    endpoint: &EndpointName,
    event_id: &EventId,
    reason: String,
    published: Option<Box<Published>>,
    caller: &Caller,
) {
    // The original may belong to another host.
    let Ok((index, _)) = listings::find(directory, event_id.as_str(), Some(endpoint)).await else { return };
    let describe = |event: &OutcomeWrite| HistoryLine {
        attempt: event.attempts,
        reason: Some(reason.clone()),
        by: Some(caller.name.clone()),
        published: published.clone(),
        ..HistoryLine::new(event_id.clone(), HistoryKind::Action, directory.now())
    };
    if let Err(error) = history::append(&*directory.stores()[index], endpoint, event_id, describe).await {
        tracing::warn!(
            %endpoint, event = %event_id, %error,
            "sent a copy but could not record it in the event's history"
        );
    }
}

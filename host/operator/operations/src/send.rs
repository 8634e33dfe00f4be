//! Sends messages for operators, applications and webhooks.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use sprag_api::{Caller, Error, Result, Sending, call::EndpointFilter, view};
use sprag_clock::Instant;
use sprag_core::{
    ids::{Digest, EndpointName, EntityName, MessageId},
    message::{Message, Trace},
    reserved_ids::mark_unverified,
    run::StateWrite,
    time::Skew,
};
use sprag_store::shared::SharedState;
use sprag_transport::Receipt;

use crate::{Host, actions};

/// How long a send waits for its audit entry.
const AUDIT_WAIT: Duration = Duration::from_secs(1);
/// How long the engine remembers the idempotency key of a send.
const KEY_RETENTION: Duration = Duration::from_secs(3_600);

/// An engine that can store messages and the record of their send in one transaction.
#[async_trait]
pub trait SendEngine: Send + Sync + 'static {
    /// Returns `None`, and changes nothing, if the record's key exists in the shared state.
    async fn send_if_new(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        record: StateWrite,
    ) -> std::result::Result<Option<Vec<Receipt>>, sprag_transport::Error>;

    fn state(&self) -> SharedState;
}

#[async_trait]
impl Sending for Host {
    async fn send(
        &self,
        entity: &EntityName,
        mut messages: Vec<Message>,
        within: Option<&Trace>,
        caller: &Caller,
    ) -> Result<view::AllSent> {
        admit(&mut messages)?;
        let sent = actions::send_unchecked(self, entity, messages, within).await?;
        Ok(self.finish_send(entity, sent, caller).await)
    }

    async fn send_once(
        &self,
        entity: &EntityName,
        mut messages: Vec<Message>,
        within: Option<&Trace>,
        caller: &Caller,
        request: Digest,
    ) -> Result<Option<view::AllSent>> {
        let transport = self.directory.transport_of(entity).await?;
        // A remote broker has no transaction that could include the record.
        let engine = self.send_engine.as_ref().filter(|_| transport.call_support().is_some());
        let Some((engine, key)) = engine.zip(record_key(caller)) else {
            return self.send(entity, messages, within, caller).await.map(Some);
        };
        admit(&mut messages)?;
        let ids = Vec::from_iter(messages.iter().map(|message| message.message_id.clone()));
        let request = request.to_string();
        let value = serde_json::Value::from(request.as_str()).to_string();
        let record = StateWrite { key: key.clone(), value: Some(value.into()), ttl: Some(KEY_RETENTION) };
        let span = actions::trace_sends(self, transport, entity, &mut messages, within);
        let began = Instant::now();
        let result = engine.send_if_new(entity, messages, record).await;
        sprag_worker::trace::tell(span, began.elapsed(), result.as_ref().err());
        let refusal = match result {
            Ok(Some(receipts)) => return Ok(Some(self.finish_send(entity, confirm(ids, receipts), caller).await)),
            Ok(None) => Error::Unavailable("the idempotency key expired during the send; try again".to_owned()),
            Err(error @ sprag_transport::Error::Unavailable(_)) => return Err(error.into()),
            // The first attempt may be the one that has filled the queue.
            Err(error) => error.into(),
        };
        let (recorded, _) = engine.state().get::<String>(&key).await?;
        if recorded.ok_or(refusal)? != request {
            return Ok(None);
        }
        Ok(Some(view::AllSent { messages: view::Listing::whole(confirm(ids, Vec::new())), audit_error: None }))
    }

    async fn send_webhook(&self, entity: &EntityName, messages: Vec<Message>) -> Result<Vec<view::Sent>> {
        actions::send_unchecked(self, entity, messages, None).await
    }

    async fn max_message_size(&self, entity: &EntityName) -> Result<Option<u64>> {
        Ok(self.directory.transport_of(entity).await?.max_message_size(entity))
    }

    async fn route_call(
        &self,
        entity: &EntityName,
        endpoint: Option<&EndpointName>,
        is_allowed: &EndpointFilter<'_>,
        message: &Message,
    ) -> Result<Option<EndpointName>> {
        if self.directory.transport_of(entity).await?.call_support().is_none() {
            return Ok(None);
        }
        let endpoint = match endpoint {
            Some(name) => self.directory.endpoint(name)?,
            None => {
                // The router needs an id, and the call gets its own later.
                let message_id = message.message_id.clone().or_else(|| Some("call".into()));
                let message = Message { message_id, ..message.clone() };
                self.select_target(entity, None, is_allowed, Some(&message)).await?.endpoint
            }
        };
        // The endpoint would know the message by a substitute, under which no caller waits.
        let id = message.message_id.as_ref().map_or("", MessageId::as_str);
        if let Some(prefix) = endpoint.formats.reserved_ids.foreign_prefix(&Message::default(), id) {
            return Err(Error::Invalid(format!(
                "an id that starts with {prefix:?} is reserved for webhooks and schedules; use another id for the call"
            )));
        }
        Ok(Some(endpoint.name.clone()))
    }

    async fn clock_skew(&self, entity: &EntityName) -> Skew {
        let skew = self.directory.clock().skew();
        if self.directory.transports().iter().all(|transport| transport.clock_skew() == skew) {
            return skew;
        }
        // The send that follows reports an unknown entity.
        self.directory.transport_of(entity).await.map_or(skew, |transport| transport.clock_skew())
    }
}

fn admit(messages: &mut [Message]) -> Result<()> {
    for message in messages {
        actions::refuse_reserved(message)?;
        mark_unverified(message);
    }
    Ok(())
}

/// A key belongs to its caller. It is hashed because it may contain personal data.
fn record_key(caller: &Caller) -> Option<String> {
    let key = format!("{}:{}{}", caller.name.len(), caller.name, caller.idempotency_key.as_ref()?);
    Some(format!("sent/{}", Digest::of(key.as_bytes())))
}

/// A repeated send has no receipts, and a remote broker may give none.
pub(super) fn confirm(ids: Vec<Option<MessageId>>, receipts: Vec<Receipt>) -> Vec<view::Sent> {
    let mut receipts = receipts.into_iter();
    let confirm_one = |message_id| {
        let receipt = receipts.next();
        let unmatched = receipt.is_some_and(|receipt| receipt.is_unmatched);
        view::Sent { message_id, sequence_number: receipt.map(|receipt| receipt.sequence), unmatched }
    };
    ids.into_iter().map(confirm_one).collect()
}

impl Host {
    pub fn with_send_engine(self, engine: Arc<dyn SendEngine>) -> Self {
        Self { send_engine: Some(engine), ..self }
    }

    async fn finish_send(&self, entity: &EntityName, sent: Vec<view::Sent>, caller: &Caller) -> view::AllSent {
        // A send without a reason is ordinary traffic, which would flood the audit log.
        let audit_error = match caller.reason {
            Some(_) => self.audit_send(entity, sent.len() as u64, caller).await,
            None => None,
        };
        view::AllSent { messages: view::Listing::whole(sent), audit_error }
    }

    /// Writes the audit entry in the background, because a queue accepts messages while the store is unavailable. A
    /// failure is logged, and also returned if it happens within [`AUDIT_WAIT`].
    async fn audit_send(&self, entity: &EntityName, count: u64, caller: &Caller) -> Option<String> {
        let reader = self.directory.reader_of(entity);
        let store = reader.map(|endpoint| &endpoint.records).or(self.directory.stores().first())?.clone();
        let entry = self.audit.entry(reader.map(|it| &it.name), caller, "send", entity.to_string(), None, count);
        let written = tokio::spawn(async move {
            let (by, target) = (entry.by.clone(), entry.target.clone());
            let error = Error::from(store.add_audit(entry).await.err()?);
            tracing::error!(%by, %target, %error, "messages were sent, but the audit entry could not be written");
            Some(error.to_string())
        });
        tokio::time::timeout(AUDIT_WAIT, written).await.ok()?.ok()?
    }
}

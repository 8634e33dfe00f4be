//! Sends messages for applications and operators.

use std::{sync::Arc, time::Duration};

use sprag_api::{Caller, Error, Result, view};
use sprag_core::{
    ids::{Digest, EntityName, MessageId},
    message::{Message, Trace},
    reserved_ids::mark_unverified,
    run::StateWrite,
    time::Skew,
};
use sprag_endpoints::{
    EndpointDirectory,
    messages::{fresh_id, refuse_reserved},
};
use sprag_macros::async_trait;
use sprag_server::idempotency::PendingKey;
use sprag_store::shared::SharedState;
use sprag_transport::{Receipt, Transport};
use sprag_worker::signal::Signals;

use crate::{
    audit::PendingAudit,
    sender::{TracedSender, confirm},
};

/// How long the engine remembers the idempotency key of a send.
const KEY_RETENTION: Duration = Duration::from_secs(3_600);

/// An engine that can store messages and the record of their send in one transaction.
#[async_trait]
pub trait SendEngine: Send + Sync + 'static {
    /// Returns `None`, and changes nothing, if the key of any record exists in the shared state.
    async fn send_if_new(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        records: Vec<StateWrite>,
    ) -> std::result::Result<Option<Vec<Receipt>>, sprag_transport::Error>;

    fn state(&self) -> SharedState;
}

pub struct SendService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) sender: TracedSender,
    engine: Option<Arc<dyn SendEngine>>,
}

impl SendService {
    /// Without an `engine`, idempotency keys are not committed with the messages.
    pub fn new(directory: EndpointDirectory, signals: Signals, engine: Option<Arc<dyn SendEngine>>) -> Self {
        Self { sender: TracedSender::new(directory.clone(), signals), directory, engine }
    }

    /// Accepts all of the messages or none. `parent` is the sender's trace context, for messages that carry none.
    pub async fn send(
        &self,
        entity: &EntityName,
        mut messages: Vec<Message>,
        parent: Option<&Trace>,
        caller: &Caller,
    ) -> Result<view::AllSent> {
        admit(&mut messages)?;
        let audit = PendingAudit::new(&self.directory, entity, &messages, caller);
        let sent = self.sender.send(entity, messages, parent).await?;
        Ok(self.finish_send(sent, audit).await)
    }

    /// Like [`Self::send`], but stores the caller's idempotency key in the messages' transaction, and stores nothing
    /// if the key is known. `request` identifies the request. Returns `None` if the key was used for another one.
    pub(crate) async fn send_once(
        &self,
        entity: &EntityName,
        mut messages: Vec<Message>,
        parent: Option<&Trace>,
        caller: &Caller,
        request: Digest,
    ) -> Result<Option<view::AllSent>> {
        let transport = self.directory.transport_of(entity).await?;
        let Some((engine, record)) = self.engine_of(&**transport).zip(record_of_send(caller, request)) else {
            return self.send(entity, messages, parent, caller).await.map(Some);
        };
        // A repeat does not know the random ids that the first attempt has stored.
        let given_ids = message_ids(&messages);
        admit(&mut messages)?;
        let audit = PendingAudit::new(&self.directory, entity, &messages, caller);
        let ids = message_ids(&messages);
        let key = record.key.clone();
        let span = self.sender.begin(transport, entity, &mut messages, parent);
        let result = engine.send_if_new(entity, messages, vec![record]).await;
        span.end(result.as_ref().err());
        let refusal = match result {
            Ok(Some(receipts)) => return Ok(Some(self.finish_send(confirm(ids, receipts), audit).await)),
            Ok(None) => Error::Unavailable("the idempotency key expired during the send; try again".to_owned()),
            Err(error @ sprag_transport::Error::Unavailable(_)) => return Err(error.into()),
            // The first attempt may be the one that has filled the queue.
            Err(error) => error.into(),
        };
        let (recorded, _) = engine.state().get::<String>(&key).await?;
        if recorded.ok_or(refusal)? != request.to_string() {
            return Ok(None);
        }
        Ok(Some(without_receipts(given_ids)))
    }

    /// Like [`Self::send_once`] for a key that the server has not reserved, and whose response is saved in the same
    /// transaction. Returns `None`, and stores nothing, if the key may be known or cannot be committed that way.
    pub(crate) async fn send_with_key(
        &self,
        entity: &EntityName,
        mut messages: Vec<Message>,
        parent: Option<&Trace>,
        caller: &Caller,
        key: &PendingKey,
    ) -> Result<Option<view::AllSent>> {
        // The next attempt meets each of the errors that are dropped here, unless it turns out to be a repeat.
        let Ok(transport) = self.directory.transport_of(entity).await else { return Ok(None) };
        // The record also stops a host that resumes `send_once` after its reservation has expired.
        let record = record_of_send(caller, Digest(key.request()));
        let Some((engine, record)) = self.engine_of(&**transport).zip(record) else { return Ok(None) };
        admit(&mut messages)?;
        let audit = PendingAudit::new(&self.directory, entity, &messages, caller);
        let ids = message_ids(&messages);
        let response = key.to_write(&without_receipts(ids.clone()));
        let response = response.map_err(|error| Error::Unavailable(format!("cannot encode the response: {error}")))?;
        let span = self.sender.begin(transport, entity, &mut messages, parent);
        let result = engine.send_if_new(entity, messages, vec![response, record]).await;
        span.end(result.as_ref().err());
        match result {
            Ok(Some(receipts)) => Ok(Some(self.finish_send(confirm(ids, receipts), audit).await)),
            Err(error @ sprag_transport::Error::Unavailable(_)) => Err(error.into()),
            Ok(None) | Err(_) => Ok(None),
        }
    }

    /// A remote broker has no transaction that could include a record.
    fn engine_of(&self, transport: &dyn Transport) -> Option<&dyn SendEngine> {
        self.engine.as_deref().filter(|_| transport.call_support().is_some())
    }

    /// The skew of the clock that decides when the entity's scheduled messages are due.
    pub(crate) async fn clock_skew(&self, entity: &EntityName) -> Skew {
        let skew = self.directory.clock().skew();
        if self.directory.transports().iter().all(|transport| transport.clock_skew() == skew) {
            return skew;
        }
        // The send that follows reports an unknown entity.
        self.directory.transport_of(entity).await.map_or(skew, |transport| transport.clock_skew())
    }

    async fn finish_send(&self, sent: Vec<view::Sent>, audit: PendingAudit) -> view::AllSent {
        view::AllSent { messages: view::Listing::whole(sent), audit_error: audit.write(&self.directory).await }
    }
}

fn message_ids(messages: &[Message]) -> Vec<Option<MessageId>> {
    messages.iter().map(|message| message.message_id.clone()).collect()
}

fn without_receipts(ids: Vec<Option<MessageId>>) -> view::AllSent {
    view::AllSent { messages: view::Listing::whole(confirm(ids, Vec::new())), audit_error: None }
}

fn admit(messages: &mut [Message]) -> Result<()> {
    for message in messages {
        refuse_reserved(message)?;
        mark_unverified(message);
        // An engine would give it one too, but the response could not report that.
        if message.message_id.is_none() {
            message.message_id = Some(fresh_id()?);
        }
    }
    Ok(())
}

/// A key belongs to its caller. It is hashed because it may contain personal data.
fn record_of_send(caller: &Caller, request: Digest) -> Option<StateWrite> {
    let key = format!("{}:{}{}", caller.name.len(), caller.name, caller.idempotency_key.as_ref()?);
    let key = format!("sent/{}", Digest::of(key.as_bytes()));
    let value = serde_json::Value::from(request.to_string()).to_string();
    Some(StateWrite { key, value: Some(value.into()), ttl: Some(KEY_RETENTION) })
}

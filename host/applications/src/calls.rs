//! Sends calls and reads their answers. The machine writes the answers: see [`sprag_core::call`].
//!
//! The answer is committed with the run's other effects, in the call's record, so any host can return it:
//!
//! 1. The route (`routes/call.rs`) checks the token's scope, and takes one of the endpoint's slots for waiting callers.
//! 2. [`CallService`] finds the endpoint that will answer (`target`), and subscribes to the call's id. It sends the
//!    message unless the id already has a record.
//! 3. After the commit, the worker wakes the id's subscribers on all hosts (`sprag_transport::calls`). A notification
//!    can be lost, so a `subscriber` also checks again after 1 to 8 seconds.
//! 4. The subscriber reads the record from the store, unless a PostgreSQL commit on this host has handed it over.
//!    `routes/answer.rs` turns it into 200, 204 or 422.
//!
//! At the timeout or a shutdown, the route makes the message durable (`volatile`) and responds with 202. A `GET` of the
//! response's `Location` subscribes again. A `GET` for a message that was only `sent` gets its event's outcome.

mod sent;
mod subscriber;
mod target;
pub(crate) mod upgrade;
mod volatile;

use std::{slice::from_mut, time::Duration};

use sprag_api::{
    Error, Result,
    call::{OpenCall, Request},
};
use sprag_core::{
    call::{Ticket, acceptance},
    format,
    ids::{EndpointName, EntityName, MessageId},
    message::{Message, Trace},
};
use sprag_endpoints::{
    EndpointDirectory,
    messages::{fresh_id, refuse_reserved},
};
use sprag_transport::{Awaited, SentCall};
use sprag_worker::{EndpointConfig, signal::Signals};

pub use self::target::EndpointFilter;
use self::{subscriber::Subscriber, target::CallTarget, volatile::VolatileSend};
use crate::sender::TracedSender;

pub struct CallService {
    pub(crate) directory: EndpointDirectory,
    sender: TracedSender,
}

impl CallService {
    pub fn new(directory: EndpointDirectory, signals: Signals) -> Self {
        Self { sender: TracedSender::new(directory.clone(), signals), directory }
    }

    /// Sends the message as a call, unless a call with its id is already recorded.
    pub async fn call(
        &self,
        entity: &EntityName,
        endpoint: Option<&EndpointName>,
        is_allowed: &EndpointFilter<'_>,
        mut message: Message,
        trace: Option<&Trace>,
    ) -> Result<Box<dyn OpenCall>> {
        refuse_reserved(&message)?;
        let random_id = fresh_id()?;
        let nonce = acceptance::nonce(&random_id);
        let given_id = message.message_id.clone();
        let id = given_id.clone().unwrap_or(random_id);
        Ticket::attach(&mut message, &id, &nonce);
        let CallTarget { endpoint, ttl } =
            target::select(&self.directory, entity, endpoint, is_allowed, Some(&message)).await?;
        check_id(endpoint, &message)?;
        let mut call = Subscriber::new(endpoint, id, Request::of(&message))?;
        if let Some(session) = &message.session_id {
            call.prioritize(Awaited::Session(session.clone()));
        }
        // A repeat sends nothing, and drops the span without a trace.
        let span = self.sender.begin(&endpoint.transport, entity, from_mut(&mut message), trace);
        let mut attempt = None;
        // No other call can have an id that the host has just created.
        if given_id.is_some() {
            attempt = call.support().send_new_call(entity, &endpoint.name, &message).await.transpose();
            // A repeat also gets its answer from a queue that is full or disabled.
            let may_be_repeat = !matches!(attempt, Some(Ok(_) | Err(sprag_transport::Error::Unavailable(_))));
            if may_be_repeat && call.find_earlier(ttl).await? {
                return Ok(Box::new(call));
            }
        }
        let sent = send(&mut call, entity, message, ttl, attempt).await;
        span.end(sent.as_ref().err());
        call.mark_sent(given_id.is_some(), sent?);
        Ok(Box::new(call))
    }

    /// Opens an earlier call without sending anything.
    pub async fn open_call(
        &self,
        entity: &EntityName,
        endpoint: Option<&EndpointName>,
        is_allowed: &EndpointFilter<'_>,
        id: MessageId,
        request: Option<Request>,
    ) -> Result<Box<dyn OpenCall>> {
        let target = target::select(&self.directory, entity, endpoint, is_allowed, None).await?;
        let mut call = Subscriber::new(target.endpoint, id, request)?;
        call.prefetch().await?;
        Ok(Box::new(call))
    }

    /// `None` on a remote broker.
    pub(crate) async fn max_message_size(&self, entity: &EntityName) -> Result<Option<u64>> {
        Ok(self.directory.transport_of(entity).await?.max_message_size(entity))
    }

    /// The endpoint that would answer a call, without sending it. `None` on a remote broker.
    pub(crate) async fn route(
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
                target::select(&self.directory, entity, None, is_allowed, Some(&message)).await?.endpoint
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
}

/// The inbox records a call under the call's id. Under another id, a send of the same message would also run.
fn check_id(endpoint: &EndpointConfig, message: &Message) -> Result<()> {
    let EndpointConfig { name, inbox, formats, .. } = endpoint;
    match inbox.as_ref().and_then(|_| format::decode(message, formats).deduplication_id) {
        Some(id) => Err(Error::Invalid(format!(
            "by its envelope or `id_from`, endpoint {name} knows this message as {:?}; use that as the call's `id`",
            id.as_str()
        ))),
        None => Ok(()),
    }
}

/// Sends the call, unless `attempt` is the result of its send.
///
/// A duplicate window drops a repeat even if the first message has expired or was erased. The repeat then goes to the
/// answering endpoint alone, where the call's record keeps it from running twice.
async fn send(
    call: &mut Subscriber,
    entity: &EntityName,
    message: Message,
    ttl: Option<Duration>,
    attempt: Option<std::result::Result<SentCall, sprag_transport::Error>>,
) -> std::result::Result<Option<VolatileSend>, sprag_transport::Error> {
    let EndpointConfig { name, source, transport, .. } = call.config();
    let sent = match attempt {
        Some(result) => result?,
        None => call.support().send_call(entity, name, message.clone()).await?,
    };
    if sent.receipt.is_duplicate {
        transport.enqueue(source, Message { time_to_live: ttl, ..message }).await?;
        return Ok(None);
    }
    // A concurrency of one keeps the order of messages without sessions.
    if call.config().concurrency > 1 {
        let copy = sent.copies.into_iter().find(|(name, _)| name.as_str().eq_ignore_ascii_case(source.as_str()));
        call.prioritize(copy.map_or(Awaited::Message(sent.receipt.sequence), |(_, awaited)| awaited));
    }
    Ok(sent.volatile.map(|volatile| VolatileSend::new(volatile, entity.clone(), message)))
}

//! Sends calls and reads their answers. The machine writes the answers: see [`sprag_core::call`].

mod legacy;
mod subscriber;
mod target;

use std::{slice::from_mut, sync::Arc, time::Duration};

use async_trait::async_trait;
use sprag_api::{
    Error, Result,
    call::{Calls, EndpointFilter, OpenCall, Reply, Request},
    mask::HIDDEN,
};
use sprag_clock::Instant;
use sprag_core::{
    call::{Ticket, acceptance},
    format,
    ids::{EndpointName, EntityName, MessageId},
    message::{Message, Trace},
};
use sprag_worker::EndpointConfig;

pub(crate) use self::legacy::QueueSearch;
use self::{subscriber::Subscriber, target::Target};
use crate::{Host, actions, state};

#[async_trait]
impl Calls for Host {
    async fn call(
        &self,
        entity: &EntityName,
        endpoint: Option<&EndpointName>,
        is_allowed: &EndpointFilter<'_>,
        mut message: Message,
        trace: Option<&Trace>,
    ) -> Result<Box<dyn OpenCall>> {
        actions::refuse_reserved(&message)?;
        let random_id = actions::fresh_id()?;
        let nonce = acceptance::nonce(&random_id);
        let given_id = message.message_id.clone();
        let id = given_id.clone().unwrap_or(random_id);
        Ticket::attach(&mut message, &id, &nonce);
        let Target { endpoint, ttl } = self.select_target(entity, endpoint, is_allowed, Some(&message)).await?;
        check_id(endpoint, &message)?;
        let mut call = Subscriber::new(endpoint, id, Request::of(&message))?;
        // No other call can have an id that the host has just created.
        if given_id.is_some() && call.find_earlier(ttl).await? {
            return Ok(Box::new(call));
        }
        let span = actions::trace_sends(self, &endpoint.transport, entity, from_mut(&mut message), trace);
        let began = Instant::now();
        let sent = send(&call, entity, message, ttl).await;
        sprag_worker::trace::tell(span, began.elapsed(), sent.as_ref().err());
        sent?;
        call.mark_sent(given_id.is_some());
        Ok(Box::new(call))
    }

    fn mask_reply(&self, reply: Reply) -> Reply {
        let view = state::masked(reply.body.clone(), self.masking.masks());
        match view.body {
            _ if view.masked.is_empty() => reply,
            Some(body) => Reply { body: body.into(), ..reply },
            None => Reply { body: HIDDEN.into(), content_type: Some("text/plain".to_owned()), ..reply },
        }
    }

    async fn open_call(
        &self,
        entity: &EntityName,
        endpoint: Option<&EndpointName>,
        is_allowed: &EndpointFilter<'_>,
        id: MessageId,
        request: Option<Request>,
    ) -> Result<Box<dyn OpenCall>> {
        let target = self.select_target(entity, endpoint, is_allowed, None).await?;
        let mut call = Subscriber::new(target.endpoint, id, request)?;
        let search = Arc::clone(self.call_searches.lock().entry(target.endpoint.name.clone()).or_default());
        call.prefetch(search).await?;
        Ok(Box::new(call))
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

/// A duplicate window drops a repeat even if the first message has expired or was erased. The repeat then goes to the
/// answering endpoint alone, where the call's record keeps it from running twice.
async fn send(
    call: &Subscriber,
    entity: &EntityName,
    message: Message,
    ttl: Option<Duration>,
) -> std::result::Result<(), sprag_transport::Error> {
    let EndpointConfig { name, source, transport, .. } = call.config();
    let receipt = call.support().send_call(entity, name, message.clone()).await?;
    if receipt.is_duplicate {
        transport.enqueue(source, Message { time_to_live: ttl, ..message }).await?;
    }
    Ok(())
}

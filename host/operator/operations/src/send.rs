//! Sends messages for operators and producers.

use std::time::Duration;

use async_trait::async_trait;
use sprag_api::{Caller, Error, Result, Sending, view};
use sprag_core::{
    ids::EntityName,
    message::{Message, Trace},
    time::Skew,
};

use crate::{Host, actions};

/// How long a send waits for its audit entry.
const AUDIT_WAIT: Duration = Duration::from_secs(1);

#[async_trait]
impl Sending for Host {
    async fn send(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        within: Option<&Trace>,
        caller: &Caller,
    ) -> Result<view::AllSent> {
        messages.iter().try_for_each(actions::refuse_reserved)?;
        let sent = actions::send_unchecked(self, entity, messages, within).await?;
        // A send without a reason is ordinary traffic, which would flood the audit log.
        let audit_error = match caller.reason {
            Some(_) => self.audit_send(entity, sent.len() as u64, caller).await,
            None => None,
        };
        Ok(view::AllSent { messages: view::Listing::whole(sent), audit_error })
    }

    async fn clock_skew(&self, entity: &EntityName) -> Skew {
        let skew = self.engine_skew();
        if self.config.transports.iter().all(|transport| transport.clock_skew() == skew) {
            return skew;
        }
        // The send that follows reports an unknown entity.
        self.transport_of(entity).await.map_or(skew, |transport| transport.clock_skew())
    }
}

impl Host {
    /// Writes the audit entry in the background, because a queue accepts messages while the store is unavailable. A
    /// failure is logged, and also returned if it happens within [`AUDIT_WAIT`].
    async fn audit_send(&self, entity: &EntityName, count: u64, caller: &Caller) -> Option<String> {
        let reader = self.reader_of(entity);
        let store = reader.map(|endpoint| &endpoint.records).or(self.stores.first())?.clone();
        let entry = self.audit_entry(reader.map(|it| &it.name), caller, "send", entity.to_string(), None, count);
        let written = tokio::spawn(async move {
            let (by, target) = (entry.by.clone(), entry.target.clone());
            let error = Error::from(store.add_audit(entry).await.err()?);
            tracing::error!(%by, %target, %error, "messages were sent, but the audit entry could not be written");
            Some(error.to_string())
        });
        tokio::time::timeout(AUDIT_WAIT, written).await.ok()?.ok()?
    }
}

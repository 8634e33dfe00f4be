//! The operations of an entity's management node.

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use sprag_amqp::value::{Array, Map, Value};
use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::Message,
    time::Timestamp,
};
use sprag_transport::Settlement;
use tracing::warn;

use super::{client::Client, receive::ReceiveLink};
use crate::{
    address,
    fault::{Fault, condition},
    message::{self, Received, State},
};

/// The most messages that one request peeks.
pub(crate) const PAGE: usize = 100;
/// Selects sessions with messages or state. Azure requires exactly this value: .NET's `DateTime.MaxValue`, rounded up.
pub(crate) const ALL_SESSIONS: i64 = 253_402_300_800_000;
/// Selects sessions whose state was ever set.
pub(crate) const WITH_STATE: i64 = 0;

pub(crate) struct Management<'a> {
    client: &'a Arc<Client>,
    path: Cow<'a, str>,
    /// The link whose connection the requests must use. Without it they use any.
    link: Option<&'a ReceiveLink>,
    /// The session that the requests apply to.
    pub(crate) session: Option<&'a SessionId>,
}

fn map<const N: usize>(fields: [(&str, Value); N]) -> Map {
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

impl<'a> Management<'a> {
    pub(crate) fn of(client: &'a Arc<Client>, entity: &EntityName) -> Self {
        Self { client, path: address::path(entity).into(), link: None, session: None }
    }

    /// For a link's locks. A session's lock is bound to the link's connection, but a message's lock outlives it.
    pub(crate) fn of_link(link: &'a ReceiveLink) -> Self {
        let bound = Some(link).filter(|link| link.session.is_some() || link.is_usable());
        Self { client: &link.client, path: link.path.as_str().into(), link: bound, session: link.session.as_ref() }
    }

    async fn call(&self, operation: &str, mut body: Map) -> Result<Map, Fault> {
        body.0.extend(self.session.map(|id| (Value::from("session-id"), Value::String(id.to_string()))));
        self.client.throttle.retry(|| self.call_once(operation, body.clone())).await
    }

    /// Like Microsoft's .NET SDK, reads status 404 with `message-not-found` as an empty page.
    async fn list(&self, operation: &str, body: Map) -> Result<Map, Fault> {
        match self.call(operation, body).await {
            Err(fault) if fault.is(condition::MESSAGE_NOT_FOUND) => Ok(Map::new()),
            response => response,
        }
    }

    async fn call_once(&self, operation: &str, body: Map) -> Result<Map, Fault> {
        let connection = match self.link {
            Some(link) => Arc::clone(&link.connection),
            None => self.client.connection().await?,
        };
        let link_name = self.link.map(|link| link.name.as_str());
        // Held to the end, so that an eviction from the pool does not close it under the request.
        Arc::clone(&connection).request_link(&self.path).await?.call(operation, link_name, body).await
    }

    /// Fails if the entity does not exist.
    pub(crate) async fn check_exists(&self) -> Result<(), Fault> {
        self.client.connection().await?.request_link(&self.path).await.map(drop)
    }

    /// One request that transfers no message and is not retried. It succeeds with any reply of the broker.
    pub(crate) async fn probe(&self) -> Result<(), Fault> {
        let body = map([("from-sequence-number", Value::Long(i64::MAX)), ("message-count", Value::Int(1))]);
        match self.call_once("peek-message", body).await {
            Ok(_) | Err(Fault::Broker { .. }) => Ok(()),
            Err(fault) => Err(fault),
        }
    }

    /// Whether a message can be received.
    pub(crate) async fn has_active(&self, from: SequenceNumber) -> Result<bool, Fault> {
        Ok(!self.peek_active(from, 1).await?.is_empty())
    }

    /// Up to `max` messages that can be received. A page includes every body, so a full one is peeked only to get past
    /// scheduled or deferred messages.
    pub(crate) async fn peek_active(&self, from: SequenceNumber, max: usize) -> Result<Vec<Received>, Fault> {
        let is_active = |received: &Received| received.state == State::Active;
        let mut page = self.peek(from, max).await?;
        if !page.iter().all(is_active)
            && let Some(next) = page.last().map(Received::next_sequence)
        {
            page.extend(self.peek(next, PAGE).await?);
        }
        Ok(page.into_iter().filter(is_active).take(max).collect())
    }

    /// Peeks one page. Only an empty page marks the end. In a session, Azure is reliable only for the lock's holder.
    pub(crate) async fn peek(&self, from: SequenceNumber, count: usize) -> Result<Vec<Received>, Fault> {
        let count = count.min(PAGE) as i32;
        let body = map([("from-sequence-number", Value::Long(from.0.max(0))), ("message-count", Value::Int(count))]);
        let response = self.list("peek-message", body).await?;
        let messages = items(&response, "messages").iter().filter_map(|entry| {
            Received::read(entry.as_map()?.get("message")?.as_binary()?.clone())
                .inspect_err(
                    |error| warn!(path = %self.path, %error, "skipping a peeked message that cannot be decoded"),
                )
                .ok()
        });
        Ok(messages.collect())
    }

    pub(crate) async fn schedule(&self, messages: &[Message]) -> Result<Vec<SequenceNumber>, Fault> {
        let entries = messages.iter().map(|one| {
            let mut entry = map([("message", Value::Binary(message::encode(one).into()))]);
            let mut text = |name: &str, text: Option<String>| {
                entry.0.extend(text.map(|text| (Value::from(name), Value::String(text))));
            };
            text("message-id", one.message_id.as_ref().map(ToString::to_string));
            text("session-id", one.session_id.as_ref().map(ToString::to_string));
            text("partition-key", one.partition_key.as_ref().map(ToString::to_string));
            Value::Map(entry)
        });
        let response = self.call("schedule-message", map([("messages", Value::List(entries.collect()))])).await?;
        let numbers = items(&response, "sequence-numbers").iter().filter_map(Value::as_i64);
        let numbers: Vec<_> = numbers.map(SequenceNumber).collect();
        if numbers.len() != messages.len() {
            // The messages are scheduled, and an error would make the caller send them again.
            warn!(path = %self.path, "the broker returned no sequence numbers for scheduled messages");
            return Ok(Vec::new());
        }
        Ok(numbers)
    }

    pub(crate) async fn cancel(&self, number: SequenceNumber) -> Result<(), Fault> {
        self.call("cancel-scheduled-message", map([("sequence-numbers", Array::longs([number.0]))])).await.map(drop)
    }

    /// Returns the lock's new expiry by the broker's clock.
    pub(crate) async fn renew(&self, lock: [u8; 16]) -> Result<Option<Timestamp>, Fault> {
        self.renew_all(vec![lock]).await
    }

    /// Renews the locks in one request, and returns the first one's new expiry.
    pub(crate) async fn renew_all(&self, locks: Vec<[u8; 16]>) -> Result<Option<Timestamp>, Fault> {
        let response = self.call("renew-lock", map([("lock-tokens", Array::uuids(locks))])).await?;
        Ok(items(&response, "expirations").first().and_then(Value::as_i64).map(Timestamp))
    }

    pub(crate) async fn renew_session(&self) -> Result<Option<Timestamp>, Fault> {
        let response = self.call("renew-session-lock", Map::new()).await?;
        Ok(response.get("expiration").and_then(Value::as_i64).map(Timestamp))
    }

    /// Null and empty both mean no state (P32).
    pub(crate) async fn state(&self) -> Result<Option<Bytes>, Fault> {
        let response = self.call("get-session-state", Map::new()).await?;
        Ok(response.get("session-state").and_then(Value::as_binary).filter(|state| !state.is_empty()).cloned())
    }

    pub(crate) async fn set_state(&self, state: Option<Bytes>) -> Result<(), Fault> {
        let state = state.filter(|state| !state.is_empty()).map_or(Value::Null, Value::Binary);
        self.call("set-session-state", map([("session-state", state)])).await.map(drop)
    }

    /// Lists one page of [`ALL_SESSIONS`], or of those whose state was set since a time.
    pub(crate) async fn sessions(&self, since: i64, skip: usize, count: usize) -> Result<Vec<SessionId>, Fault> {
        let int = |number: usize| Value::Int(i32::try_from(number).unwrap_or(i32::MAX));
        let body = map([("last-updated-time", Value::Timestamp(since)), ("skip", int(skip)), ("top", int(count))]);
        let response = self.list("get-message-sessions", body).await?;
        Ok(items(&response, "sessions-ids").iter().filter_map(Value::as_str).map(SessionId::from).collect())
    }

    pub(crate) async fn settle(&self, lock: [u8; 16], settlement: Settlement) -> Result<(), Fault> {
        let status = match settlement {
            Settlement::Complete => "completed",
            Settlement::Abandon => "abandoned",
            // Not in Azure's reference. Only the `azservicebus` client sends it, as it cannot release on a link.
            Settlement::Release => "unlocked",
            Settlement::DeadLetter { .. } => "suspended",
        };
        let mut body = map([("lock-tokens", Array::uuids([lock])), ("disposition-status", Value::from(status))]);
        if let Settlement::DeadLetter { reason, description } = settlement {
            body.0.push((Value::from("deadletter-reason"), Value::String(reason)));
            body.0.push((Value::from("deadletter-description"), Value::String(description)));
        }
        self.call("update-disposition", body).await.map(drop)
    }
}

fn items<'m>(response: &'m Map, name: &str) -> &'m [Value] {
    response.get(name).and_then(Value::as_items).unwrap_or_default()
}

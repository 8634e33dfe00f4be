//! What links cannot do: requests to an entity, each as a function.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use sprag_amqp::value::{Array, Map, Value};
use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::Message,
    time::Timestamp,
};
use sprag_transport::Settlement;
use tracing::warn;

use crate::{
    address,
    connection::{Client, Connection},
    fault::{Fault, condition},
    message::{self, Received, State},
    requests::Answer,
};

/// Messages looked at with one request.
pub(crate) const PAGE: usize = 100;
/// Asks for messages that are to be settled.
const LOCKED: u32 = 1;
/// Selects sessions with messages or state. Azure requires exactly this value: .NET's `DateTime.MaxValue`, rounded up.
pub(crate) const ALL_SESSIONS: i64 = 253_402_300_800_000;
/// Asks for sessions whose state was ever set.
pub(crate) const WITH_STATE: i64 = 0;

/// An entity, asked over a connection: the given one (what is locked is locked to a connection) or the one that is there.
#[derive(Clone)]
pub(crate) struct Management {
    client: Arc<Client>,
    connection: Option<Arc<Connection>>,
    link: Option<String>,
    path: String,
}

fn map<const N: usize>(fields: [(&str, Value); N]) -> Map {
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn with_session(mut body: Map, session: Option<&SessionId>) -> Map {
    if let Some(id) = session {
        body.0.push((Value::from("session-id"), Value::String(id.to_string())));
    }
    body
}

impl Management {
    pub(crate) fn of(client: &Arc<Client>, entity: &EntityName) -> Self {
        Self { client: Arc::clone(client), connection: None, link: None, path: address::path(entity) }
    }

    /// Over the connection of the link that holds what it is about.
    pub(crate) fn of_link(link: &crate::link::Link, entity: &EntityName) -> Self {
        Self {
            client: Arc::clone(link.connection.client()),
            connection: Some(Arc::clone(&link.connection)),
            link: Some(link.name().to_owned()),
            path: address::path(entity),
        }
    }

    /// For a delivery without a session, whose lock outlives its link and connection.
    pub(crate) fn of_delivery(link: &crate::link::Link, entity: &EntityName) -> Self {
        match link.end().is_some() || link.connection.is_dead() {
            true => Self::of(link.connection.client(), entity),
            false => Self::of_link(link, entity),
        }
    }

    async fn ask(&self, operation: &str, body: Map) -> Result<Answer, Fault> {
        self.client.throttle.retry(|| self.ask_once(operation, body.clone())).await
    }

    async fn ask_once(&self, operation: &str, body: Map) -> Result<Answer, Fault> {
        let connection = match &self.connection {
            Some(connection) => Arc::clone(connection),
            None => self.client.connected().await?,
        };
        let requests = connection.management(&self.path).await?;
        self.client.requests.fetch_add(1, Relaxed);
        requests.ask(operation, self.link.as_deref(), body).await
    }

    /// Whether the entity is there, and answers.
    pub(crate) async fn exists(&self) -> Result<(), Fault> {
        self.client.connected().await?.management(&self.path).await.map(drop)
    }

    /// One request that transfers no message and is not retried. It succeeds with any reply of the broker.
    pub(crate) async fn probe(&self) -> Result<(), Fault> {
        let body = map([("from-sequence-number", Value::Long(i64::MAX)), ("message-count", Value::Int(1))]);
        match self.ask_once("peek-message", body).await {
            Ok(_) | Err(Fault::Broker { .. }) => Ok(()),
            Err(fault) => Err(fault),
        }
    }

    /// Whether a session has a message that can be received. The first one is asked for alone: a page brings the bodies of all that are on it.
    pub(crate) async fn has_active(&self, session: &SessionId, from: SequenceNumber) -> Result<bool, Fault> {
        let Some(first) = self.peek(Some(session), from, 1).await?.pop() else { return Ok(false) };
        let is_active = |received: &Received| received.state == State::Active;
        Ok(is_active(&first) || self.peek(Some(session), first.next_sequence(), PAGE).await?.iter().any(is_active))
    }

    /// Peeks one page. Only an empty page marks the end. With `session`, Azure is reliable only for the lock's holder.
    pub(crate) async fn peek(
        &self,
        session: Option<&SessionId>,
        from: SequenceNumber,
        count: usize,
    ) -> Result<Vec<Received>, Fault> {
        let count = count.min(PAGE) as i32;
        let body = map([("from-sequence-number", Value::Long(from.0.max(0))), ("message-count", Value::Int(count))]);
        let answer = self.ask("peek-message", with_session(body, session)).await?;
        let Some(entries) = answer.body.get("messages").and_then(Value::as_items) else { return Ok(Vec::new()) };
        let read = entries.iter().filter_map(|entry| {
            let bytes = entry.as_map().and_then(|entry| entry.get("message")).and_then(Value::as_binary)?;
            match Received::read(bytes.clone()) {
                Ok(received) => Some(received),
                Err(error) => {
                    warn!(path = self.path, %error, "skipping a peeked message that cannot be decoded");
                    None
                }
            }
        });
        Ok(read.collect())
    }

    /// Deferred messages, each with its lock.
    pub(crate) async fn receive_deferred(
        &self,
        session: Option<&SessionId>,
        sequences: &[SequenceNumber],
    ) -> Result<Vec<(Received, [u8; 16])>, Fault> {
        let body = map([
            ("sequence-numbers", Array::longs(sequences.iter().map(|sequence| sequence.0))),
            ("receiver-settle-mode", Value::Uint(LOCKED)),
        ]);
        let answer = self.ask("receive-by-sequence-number", with_session(body, session)).await?;
        let entries = answer.body.get("messages").and_then(Value::as_items).unwrap_or_default();
        let read = |entry: &Value| {
            let entry = entry.as_map()?;
            let message = Received::read(entry.get("message")?.as_binary()?.clone()).ok()?;
            Some((message, entry.get("lock-token")?.as_uuid()?))
        };
        let unread =
            || Fault::Refused("a deferred message cannot be read; it is locked until its lock expires".to_owned());
        entries.iter().map(|entry| read(entry).ok_or_else(unread)).collect()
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
        let answer = self.ask("schedule-message", map([("messages", Value::List(entries.collect()))])).await?;
        let numbers = answer.body.get("sequence-numbers").and_then(Value::as_items).unwrap_or_default();
        let numbers: Vec<_> = numbers.iter().filter_map(Value::as_i64).map(SequenceNumber).collect();
        match numbers.len() == messages.len() {
            true => Ok(numbers),
            // They are scheduled: not an error that would make somebody send them again.
            false => {
                warn!(path = self.path, "the broker returned no sequence numbers for scheduled messages");
                Ok(Vec::new())
            }
        }
    }

    pub(crate) async fn cancel(&self, number: SequenceNumber) -> Result<(), Fault> {
        self.ask("cancel-scheduled-message", map([("sequence-numbers", Array::longs([number.0]))])).await.map(drop)
    }

    /// Returns the lock's new expiry by the broker's clock.
    pub(crate) async fn renew(&self, lock: [u8; 16]) -> Result<Option<Timestamp>, Fault> {
        let answer = self.ask("renew-lock", map([("lock-tokens", Array::uuids([lock]))])).await?;
        let expirations = answer.body.get("expirations").and_then(Value::as_items).unwrap_or_default();
        Ok(expirations.first().and_then(Value::as_i64).map(Timestamp))
    }

    pub(crate) async fn renew_session(&self, session: &SessionId) -> Result<Option<Timestamp>, Fault> {
        let answer = self.ask("renew-session-lock", with_session(Map::new(), Some(session))).await?;
        Ok(answer.body.get("expiration").and_then(Value::as_i64).map(Timestamp))
    }

    /// Null and no bytes are both no state (P32).
    pub(crate) async fn state(&self, session: &SessionId) -> Result<Option<Bytes>, Fault> {
        let answer = self.ask("get-session-state", with_session(Map::new(), Some(session))).await?;
        let state = answer.body.get("session-state").and_then(Value::as_binary).cloned();
        Ok(state.filter(|state| !state.is_empty()))
    }

    pub(crate) async fn set_state(&self, session: &SessionId, state: Option<Bytes>) -> Result<(), Fault> {
        let state = state.filter(|state| !state.is_empty()).map_or(Value::Null, Value::Binary);
        let body = map([("session-state", state)]);
        self.ask("set-session-state", with_session(body, Some(session))).await.map(drop)
    }

    /// Lists one page of [`ALL_SESSIONS`], or of those whose state was set since a time.
    pub(crate) async fn sessions(&self, since: i64, skip: usize, count: usize) -> Result<Vec<SessionId>, Fault> {
        let int = |number: usize| Value::Int(i32::try_from(number).unwrap_or(i32::MAX));
        let body = map([("last-updated-time", Value::Timestamp(since)), ("skip", int(skip)), ("top", int(count))]);
        let answer = match self.ask("get-message-sessions", body).await {
            // The SDKs also read this as an empty page.
            Err(fault) if fault.is(condition::MESSAGE_NOT_FOUND) => return Ok(Vec::new()),
            answer => answer?,
        };
        let ids = answer.body.get("sessions-ids").and_then(Value::as_items).unwrap_or_default();
        Ok(ids.iter().filter_map(Value::as_str).map(SessionId::from).collect())
    }

    /// Settles deliveries, all in the same way.
    pub(crate) async fn settle(
        &self,
        session: Option<&SessionId>,
        locks: impl IntoIterator<Item = [u8; 16]>,
        settlement: &Settlement,
    ) -> Result<(), Fault> {
        let status = match settlement {
            Settlement::Complete => "completed",
            Settlement::Abandon => "abandoned",
            // Not in Azure's reference. Only the `azservicebus` client sends it, as it cannot release on a link.
            Settlement::Release => "unlocked",
            Settlement::DeadLetter { .. } => "suspended",
        };
        let mut body = map([("lock-tokens", Array::uuids(locks)), ("disposition-status", Value::from(status))]);
        if let Settlement::DeadLetter { reason, description } = settlement {
            body.0.push((Value::from("deadletter-reason"), Value::String(reason.clone())));
            body.0.push((Value::from("deadletter-description"), Value::String(description.clone())));
        }
        self.ask("update-disposition", with_session(body, session)).await.map(drop)
    }
}

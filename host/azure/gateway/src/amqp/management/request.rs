//! A management request and its successful response.

use std::sync::Arc;

use sprag_amqp::value::{Map, Value};
use sprag_core::ids::SessionId;
use sprag_embedded::{Engine, client::ClientSession};

use crate::amqp::{address::Place, consumer::Consumer, failure::Failure, permission::ReplyScope};

/// An authorized request.
pub(crate) struct Request {
    pub(crate) operation: String,
    pub(crate) place: Place,
    pub(crate) session: Option<SessionId>,
    pub(crate) body: Map,
    /// The entity's sessions that the connection holds: the one in `session`, or else all.
    pub(crate) held: Vec<Arc<ClientSession>>,
    /// For the messages that it schedules.
    pub(crate) reply_scope: ReplyScope,
}

impl Request {
    /// The request's session, which the connection must hold.
    pub(super) fn held_session(&self) -> Result<&Arc<ClientSession>, Failure> {
        let id = self.session.as_ref().ok_or_else(|| Failure::argument("session-id: a string is required"))?;
        let held = self.held.first().filter(|session| session.id() == id);
        held.ok_or_else(|| Failure::session_lost(id.as_str()))
    }

    pub(super) fn consumer(&self, engine: &Engine) -> Result<Consumer, Failure> {
        match engine.source(&self.place.name)? {
            source if source.requires_session() => Ok(Consumer::Session(Arc::clone(self.held_session()?))),
            source => Ok(Consumer::Entity(source)),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: i32,
    pub(crate) text: &'static str,
    pub(crate) body: Value,
}

impl Answer {
    pub(super) fn ok<const N: usize>(fields: [(&str, Value); N]) -> Self {
        let body = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Self { status: 200, text: "OK", body: Value::Map(body) }
    }

    pub(super) fn no_content() -> Self {
        Self { status: 204, text: "No Content", body: Value::Null }
    }

    pub(crate) fn accepted() -> Self {
        Self { status: 202, text: "Accepted", body: Value::Null }
    }
}

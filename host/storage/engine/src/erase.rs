//! Erasing the queued messages of sessions, while hosts keep running.

use std::collections::{BTreeSet, HashMap};

use sprag_core::{
    ids::{EndpointName, EntityName, MessageId, SessionId},
    message::{Message, property},
};
use sprag_macros::async_trait;
use sprag_store::Error;

/// The messages to erase.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// All messages of these sessions, in every subqueue, and the sessions' state.
    pub sessions: BTreeSet<SessionId>,
    /// Where `sessions` are erased. `None` stands for every entity.
    pub scope: Option<ErasureScope>,
    /// Messages that those sessions published under other session ids, by id. They are erased only from entities that
    /// are not in `sources`: an endpoint would process them as part of the other session.
    pub caused: HashMap<MessageId, Caused>,
    /// The entities that the host's endpoints read.
    pub sources: Vec<EntityName>,
}

/// The endpoints to which an erasure is limited.
#[derive(Debug, Clone)]
pub struct ErasureScope {
    pub endpoints: Vec<EndpointName>,
    /// The entities that they read.
    pub sources: Vec<EntityName>,
}

/// Handlers can choose message ids, so an id alone does not identify a published message.
#[derive(Debug, Clone)]
pub struct Caused {
    pub session: Option<SessionId>,
    /// The id of the message whose run published it.
    pub parent: Option<MessageId>,
}

impl Selection {
    pub fn has_session(&self, session: Option<&SessionId>) -> bool {
        session.is_some_and(|session| self.sessions.contains(session))
    }

    /// Whether the sessions' messages are erased from this entity.
    pub fn covers(&self, entity: &EntityName) -> bool {
        let is_entity = |source: &EntityName| source.as_str().eq_ignore_ascii_case(entity.as_str());
        self.scope.as_ref().is_none_or(|scope| scope.sources.iter().any(is_entity))
    }

    pub fn covers_endpoint(&self, endpoint: &EndpointName) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.endpoints.contains(endpoint))
    }

    /// Empty if the erasure is not limited to some endpoints.
    pub fn named_endpoints(&self) -> &[EndpointName] {
        self.scope.as_ref().map_or(&[], |scope| &scope.endpoints)
    }

    pub fn is_source(&self, entity: &EntityName) -> bool {
        self.sources.iter().any(|source| source.as_str().eq_ignore_ascii_case(entity.as_str()))
    }

    /// Whether an endpoint reads the entity, or one of its subscriptions.
    pub fn reaches_endpoint(&self, entity: &EntityName) -> bool {
        let mut topics = self.sources.iter().filter_map(|source| source.as_str().rsplit_once('/'));
        self.is_source(entity) || topics.any(|(topic, _)| topic.eq_ignore_ascii_case(entity.as_str()))
    }

    /// The session ids of the caused messages. An empty text stands for none.
    pub fn caused_sessions(&self) -> BTreeSet<&str> {
        self.caused.values().map(|caused| caused.session.as_ref().map_or("", SessionId::as_str)).collect()
    }

    /// Whether this message of another session is to be erased from `entity`. Its body is not needed.
    pub fn is_caused(&self, entity: &EntityName, message: &Message) -> bool {
        let Some(caused) = message.message_id.as_ref().and_then(|id| self.caused.get(id)) else { return false };
        caused.session == message.session_id
            && caused.parent.as_ref().map(MessageId::as_str) == message.text_property(property::PARENT_MESSAGE_ID)
            && !self.is_source(entity)
    }
}

/// What one pass over an engine has found or erased.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueCounts {
    pub active: u64,
    pub scheduled: u64,
    pub parked: u64,
    pub deferred: u64,
    pub dead_letters: u64,
    /// Rows of `sprag_send` that no host has routed yet.
    pub staged: u64,
    /// Messages of [`Selection::caused`], in any subqueue.
    pub caused: u64,
    pub session_states: u64,
    /// Sessions and messages that an endpoint holds or the engine is moving. They need another pass.
    pub in_flight: u64,
}

/// An engine's part in erasing sessions.
#[async_trait]
pub trait Eraser: Send + Sync + 'static {
    /// Changes nothing.
    async fn count_messages(&self, selection: &Selection) -> Result<QueueCounts, Error>;

    /// The session and the entity of each selected message. Changes nothing.
    async fn locate_sessions(&self, selection: &Selection) -> Result<Vec<(SessionId, EntityName)>, Error>;

    /// Makes one pass. Once it returns, no message that it has found starts a run or commits, even if a worker has
    /// fetched it: see [`crate::Fencing`].
    ///
    /// The worker keeps its lock, and counts as `in_flight` in every pass until it has released the lock. A running
    /// handler is therefore awaited. A session's state is erased only then.
    ///
    /// After a pass that returns only zeros, no handler is running for the sessions.
    async fn erase_messages(&self, selection: &Selection) -> Result<QueueCounts, Error>;
}

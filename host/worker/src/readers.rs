//! What a sender must know about the endpoints that read a destination.

use sprag_core::ids::{EndpointName, EntityName, SessionId};
use sprag_macros::async_trait;
use sprag_transport::Error;

/// Where a session's messages in a queue or subscription are processed.
pub enum Reader {
    /// No endpoint of any host reads the entity.
    Missing,
    /// An endpoint of this installation, on any host.
    Local,
    /// This endpoint reads the entity, but Kafka delivers the session's records to another cell.
    OtherCell { endpoint: EndpointName, topic: String, partition: i32 },
    /// This endpoint reads the entity, and decodes its keys, so the session's records may arrive in any cell.
    AnyCell { endpoint: EndpointName },
}

/// The Kafka key of a message that has inherited none.
pub enum KafkaKey {
    /// The session in the sender's numeric `key_format`.
    Number(Vec<u8>),
    /// The key that the sender has read for the session, if any. The publisher looks it up.
    Stored,
}

#[async_trait]
pub trait Readers: Send + Sync + 'static {
    /// `entity` is on the host's engine.
    async fn find(&self, entity: &EntityName, session: &SessionId) -> Result<Reader, Error>;

    /// `None` if the sender's source decides no key. `owner` is the sender, if the message stays in its session.
    /// Fails if `entity` is a Kafka topic whose reader needs a key that the message cannot get.
    fn kafka_key(
        &self,
        _entity: &EntityName,
        _session: &SessionId,
        _owner: Option<&EndpointName>,
    ) -> Result<Option<KafkaKey>, String> {
        Ok(None)
    }
}

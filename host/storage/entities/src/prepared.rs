//! A message encoded for storage.

use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use sprag_core::{
    ids::MessageId,
    message::{Body, Message, Value, property},
    time::Timestamp,
};
use sprag_store::codec;
use sprag_transport::Error;

/// What a row costs beside the message's own bytes, about.
const ROW_OVERHEAD: usize = 64;

/// The first eight bytes of a text's SHA-256: what indexes are made of.
pub fn hash8(text: &str) -> i64 {
    let digest: [u8; 32] = Sha256::digest(text.as_bytes()).into();
    i64::from_le_bytes(digest[..8].try_into().expect("eight of thirty-two bytes"))
}

/// A message made ready for its row by the caller, so that the writer has less to do.
#[derive(Debug, Clone)]
pub struct Prepared {
    pub message: Arc<Message>,
    header: Vec<u8>,
    /// A data body shares the message's memory.
    body: Bytes,
    pub id_hash: i64,
    /// Releases up to 0.6.0 marked the ids that they gave. Such a message keeps its position as its identity.
    pub id_assigned: bool,
    /// The number under which it was accepted, where it had one before this.
    pub enqueue_seq: Option<i64>,
    pub size: u32,
}

impl Prepared {
    /// Gives the message a random id if it has none. Its sequence number would be reused after a restore.
    pub fn new(message: impl Into<Arc<Message>>) -> Result<Self, Error> {
        let mut message = message.into();
        if message.message_id.is_none() {
            Arc::make_mut(&mut message).message_id = Some(fresh_id()?);
        }
        Self::exact(message)
    }

    /// The message as it is, to be kept.
    pub fn exact(message: impl Into<Arc<Message>>) -> Result<Self, Error> {
        let message = message.into();
        let (header, body) = codec::encode(&message).map_err(|error| Error::Refused(error.to_string()))?;
        let body = match &message.body {
            Body::Data(bytes) => bytes.clone(),
            _ => Bytes::from(body.into_owned()),
        };
        // The host adds this time after the message has passed its size limit.
        let uncounted = message.first_stored_at.map_or(0, |_| codec::FIRST_STORED_BYTES);
        let size = u32::try_from(header.len() + body.len() - uncounted)
            .map_err(|_| Error::Refused("the message has more than 4 GiB".to_owned()))?;
        let id_hash = message.message_id.as_ref().map_or(0, |id| hash8(id.as_str()));
        Ok(Self { message, header, body, id_hash, id_assigned: false, enqueue_seq: None, size })
    }

    pub(crate) fn with_first_stored_at(&self, at: Timestamp) -> Result<Self, Error> {
        let message = Message { first_stored_at: Some(at), ..Message::clone(&self.message) };
        Ok(Self { id_assigned: self.id_assigned, enqueue_seq: self.enqueue_seq, ..Self::exact(message)? })
    }

    /// For the bound of a group.
    pub fn bytes(&self) -> usize {
        self.size as usize + ROW_OVERHEAD
    }

    pub fn id(&self) -> &MessageId {
        self.message.message_id.as_ref().expect("every message on its way into an entity has one")
    }

    pub fn parts(&self) -> (&[u8], &[u8]) {
        (&self.header, &self.body)
    }
}

fn fresh_id() -> Result<MessageId, Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Error::Unavailable(format!("no random numbers: {error}")))?;
    Ok(MessageId::from(format!("{:032x}", u128::from_be_bytes(bytes))))
}

/// Writes into a dead letter why it is one, as its receivers expect it.
pub fn name_the_reason(message: &mut Message, reason: Option<&str>, description: Option<&str>) {
    for (name, text) in [(property::DEAD_LETTER_REASON, reason), (property::DEAD_LETTER_DESCRIPTION, description)] {
        if let Some(text) = text {
            message.set_property(name, Value::string(text));
        }
    }
}

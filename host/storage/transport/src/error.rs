//! Why a call to a broker failed.

use sprag_core::ids::{EntityName, SequenceNumber, SessionId};

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The lock has expired or was revoked. Its messages are redelivered.
    #[error("the lock is lost")]
    LockLost,
    #[error("session {0} is held by another receiver")]
    SessionHeld(SessionId),
    #[error("there is no entity {0:?}")]
    NoSuchEntity(EntityName),
    /// The entity rejects this message, for example for an invalid id or a missing session id.
    #[error("{0}")]
    Refused(String),
    /// The message exceeds the entity's size limit.
    #[error("{0}")]
    TooLarge(String),
    /// The entity or the store is full, or refuses writes until it is reopened. Nothing was accepted.
    #[error("{0}")]
    Full(String),
    /// A retry may succeed.
    #[error("the transport is not available: {0}")]
    Unavailable(String),
    #[error("there is no scheduled message {0} in {1:?}")]
    NoSuchScheduled(SequenceNumber, EntityName),
    /// A scan of a remote queue has reached its bound. The text says which, and what to do.
    #[error("{0}")]
    ScanLimit(String),
    #[error("the request was cancelled")]
    Cancelled,
}

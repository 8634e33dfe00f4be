//! Failures of broker operations, and the transport errors that they map to.

use std::{fmt::Display, time::Duration};

use fe2o3_amqp::{
    link::{DetachError, LinkStateError, ReceiverAttachError, RecvError, SendError, SenderAttachError},
    session::BeginError,
};
use fe2o3_amqp_types::{
    definitions::{self, ErrorCondition},
    primitives::Symbol,
};
use sprag_core::ids::EntityName;
use sprag_transport::Error;

use crate::token::TokenError;

/// The broker's error conditions.
pub(crate) mod condition {
    pub(crate) const SERVER_BUSY: &str = "com.microsoft:server-busy";
    pub(crate) const UNAUTHORIZED: &str = "amqp:unauthorized-access";
    pub(crate) const DEAD_LETTER: &str = "com.microsoft:dead-letter";
    pub(crate) const NOT_FOUND: &str = "amqp:not-found";
    pub(crate) const ENTITY_DISABLED: &str = "com.microsoft:entity-disabled";
    pub(crate) const DETACH_FORCED: &str = "amqp:link:detach-forced";
    pub(crate) const TIMEOUT: &str = "com.microsoft:timeout";
    pub(crate) const SESSION_HELD: &str = "com.microsoft:session-cannot-be-locked";
    pub(crate) const SESSION_LOCK_LOST: &str = "com.microsoft:session-lock-lost";
    pub(crate) const MESSAGE_LOCK_LOST: &str = "com.microsoft:message-lock-lost";
    pub(crate) const MESSAGE_NOT_FOUND: &str = "com.microsoft:message-not-found";
}

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Fault {
    /// The broker responded with an error.
    #[error("{text} ({condition})")]
    Broker { condition: String, text: String },
    /// The connection, AMQP session or link has closed. A new one may work.
    #[error("the connection is gone: {0}")]
    Gone(String),
    /// One link cannot be used, although its connection works.
    #[error("a link has failed: {0}")]
    Link(String),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The message or request is invalid.
    #[error("{0}")]
    Refused(String),
    /// The message exceeds the link's size limit.
    #[error("{0}")]
    TooLarge(String),
    #[error("not authorized: {0}")]
    Unauthorized(String),
}

impl Fault {
    pub(crate) fn broker(condition: &str, text: impl Display) -> Self {
        Self::Broker { condition: condition.to_owned(), text: text.to_string() }
    }

    pub(crate) fn gone(reason: impl Display) -> Self {
        Self::Gone(reason.to_string())
    }

    pub(crate) fn is(&self, name: &str) -> bool {
        matches!(self, Self::Broker { condition, .. } if condition == name)
    }

    pub(crate) fn is_lock_lost(&self) -> bool {
        self.is(condition::SESSION_LOCK_LOST) || self.is(condition::MESSAGE_LOCK_LOST)
    }

    /// The error for a caller that used `entity`.
    pub(crate) fn for_entity(self, entity: &EntityName) -> Error {
        match &self {
            Self::Broker { condition, text } => match condition.as_str() {
                condition::NOT_FOUND => Error::NoSuchEntity(entity.clone()),
                condition::SESSION_LOCK_LOST | condition::MESSAGE_LOCK_LOST => Error::LockLost,
                "amqp:not-allowed"
                | "amqp:not-implemented"
                | "amqp:precondition-failed"
                | "amqp:decode-error"
                | "amqp:invalid-field"
                | "com.microsoft:argument-error"
                | "com.microsoft:argument-out-of-range" => Error::Refused(text.clone()),
                "amqp:link:message-size-exceeded" | "com.microsoft:message-size-exceeded" => {
                    Error::TooLarge(text.clone())
                }
                "amqp:resource-limit-exceeded" | "com.microsoft:quota-exceeded" => Error::Full(text.clone()),
                // Includes wrong keys and disabled entities, so that processing resumes once an operator fixes them.
                _ => Error::Unavailable(self.to_string()),
            },
            Self::Refused(text) => Error::Refused(text.clone()),
            Self::TooLarge(text) => Error::TooLarge(text.clone()),
            Self::Gone(_) | Self::Link(_) | Self::Timeout(_) | Self::Unauthorized(_) => {
                Error::Unavailable(self.to_string())
            }
        }
    }
}

pub(crate) trait ForEntity<T> {
    /// Applies [`Fault::for_entity`].
    fn for_entity(self, entity: &EntityName) -> Result<T, Error>;
}

impl<T> ForEntity<T> for Result<T, Fault> {
    fn for_entity(self, entity: &EntityName) -> Result<T, Error> {
        self.map_err(|fault| fault.for_entity(entity))
    }
}

pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    tokio::time::timeout(limit, work).await.unwrap_or(Err(Fault::Timeout(limit)))
}

impl From<definitions::Error> for Fault {
    fn from(error: definitions::Error) -> Self {
        let condition: Symbol = match &error.condition {
            ErrorCondition::AmqpError(error) => error.into(),
            ErrorCondition::ConnectionError(error) => error.into(),
            ErrorCondition::SessionError(error) => error.into(),
            ErrorCondition::LinkError(error) => error.into(),
            ErrorCondition::Custom(symbol) => symbol.clone(),
        };
        Self::broker(condition.as_str(), error.description.as_deref().unwrap_or(condition.as_str()))
    }
}

/// Converts the AMQP library's errors. The listed variants wrap the broker's error; the others mean a closed link.
macro_rules! from_library {
    ($($error:ident: $($variant:ident)|+;)*) => {$(
        impl From<$error> for Fault {
            fn from(error: $error) -> Self {
                match error {
                    $($error::$variant(error))|+ => error.into(),
                    other => Self::gone(other),
                }
            }
        }
    )*};
}

from_library! {
    BeginError: RemoteEndedWithError;
    SenderAttachError: RemoteClosedWithError;
    ReceiverAttachError: RemoteClosedWithError;
    DetachError: RemoteClosedWithError | RemoteDetachedWithError;
    LinkStateError: RemoteClosedWithError | RemoteDetachedWithError;
}

impl From<RecvError> for Fault {
    fn from(error: RecvError) -> Self {
        match error {
            RecvError::LinkStateError(error) => error.into(),
            RecvError::MessageSizeExceeded(error) => Self::Link(format!(
                "a message exceeds the broker's max-message-size of {} bytes; raise the entity's limit, or remove the \
                 message",
                error.max_size
            )),
            other => Self::Link(other.to_string()),
        }
    }
}

impl From<SendError> for Fault {
    fn from(error: SendError) -> Self {
        match error {
            SendError::LinkStateError(error) => error.into(),
            SendError::Detached(error) => error.into(),
            SendError::MessageSizeExceeded(error) => Self::TooLarge(error.to_string()),
            SendError::MessageEncodeError => Self::Refused("the message cannot be encoded".to_owned()),
            other => Self::gone(other),
        }
    }
}

impl From<TokenError> for Fault {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Unavailable(text) => Self::Gone(text),
            TokenError::Denied(text) => Self::Unauthorized(text),
        }
    }
}

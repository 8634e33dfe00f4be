//! Errors, classified by what the caller can do about them.

use lapin::{
    ErrorKind,
    protocol::{AMQPErrorKind, AMQPHardError, AMQPSoftError},
};

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}; create it with `sprag topology apply`")]
    NotFound(String),
    /// Another connection owns the exclusive queue.
    #[error("{0}")]
    Locked(String),
    /// Wrong credentials, permissions, certificate or arguments.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    pub(crate) fn connection_lost() -> Self {
        Self::Unavailable("the connection to RabbitMQ was lost".to_owned())
    }
}

impl From<lapin::Error> for Error {
    fn from(error: lapin::Error) -> Self {
        let ErrorKind::ProtocolError(reply) = error.kind() else {
            return Self::Unavailable(format!("the connection to RabbitMQ failed: {error}"));
        };
        let text = reply.get_message().to_string();
        match reply.kind() {
            AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND) => Self::NotFound(text),
            AMQPErrorKind::Soft(AMQPSoftError::RESOURCELOCKED) => Self::Locked(text),
            AMQPErrorKind::Soft(_) | AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED) => Self::Refused(text),
            AMQPErrorKind::Hard(_) => Self::Unavailable(text),
        }
    }
}

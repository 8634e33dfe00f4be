//! The problems that a connector reports.

use sprag_engine::Error as EngineError;

/// A failure of the engine, as the connector's health check shows it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FeedError {
    #[error("the connector's lease expired")]
    LeaseExpired,
    /// By an operator, or by an earlier attempt to store the same batch.
    #[error("the stored position has changed; reading continues from there")]
    PositionChanged,
    #[error("cannot store messages: {0}")]
    Unavailable(#[source] EngineError),
}

impl From<EngineError> for FeedError {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::LockLost => Self::LeaseExpired,
            error => Self::Unavailable(error),
        }
    }
}

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectorError<E> {
    #[error(transparent)]
    Broker(#[from] E),
    #[error(transparent)]
    Feed(FeedError),
}

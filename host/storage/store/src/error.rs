//! The error of every store call.

/// A failed call says nothing about what is stored, unless its variant does.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The call may succeed later. The text has no credentials and no statement; those are in the debug log.
    #[error("the store is not available: {0}")]
    Unavailable(String),
    /// State that the run read has changed since (P4). Nothing was written.
    #[error("state that the handler read was modified concurrently")]
    StateConflict,
    /// The write's lease has another owner now. Nothing was written.
    #[error("the lease on the message was lost")]
    LeaseLost,
    /// The write's fencing token is no longer the session's. Nothing was written.
    #[error("the session was claimed again after this host claimed it")]
    Fenced,
    /// Since the check, another message has taken the event id or changed the event's outcome. Nothing was written.
    #[error("another message has changed the event")]
    EventChanged,
    /// The store has stopped writing until it is opened again, after a failed fsync or on a full disk.
    #[error("the store rejects writes until the host is restarted: {0}")]
    Closed(String),
    /// The request itself is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The unit of work can never commit: its transaction timed out, or it breaks a deferred constraint. Nothing was
    /// written.
    #[error("{0}")]
    Refused(String),
}

//! Constructors for a run's result.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::errors::ToFailure;
use crate::{DeadLetter, Failed, Failure, Handoff, PublishError, Success, Transient};

impl Success {
    /// Skips the message with a reason. Its outcome is `skipped`, and the run's effects are dropped.
    pub fn discard(reason: impl Into<String>) -> Success {
        Success::Discard(reason.into())
    }

    /// An external system continues the work and settles it later; the session waits until then.
    pub fn handoff(reason: impl Into<String>) -> Success {
        Success::Handoff(Handoff { reason: reason.into(), external_id: None, expected_by: None })
    }

    /// The id that a handed-off job has in the other system. Only a handoff has one.
    pub fn external_id(self, id: impl Into<String>) -> Success {
        match self {
            Success::Handoff(handoff) => Success::Handoff(Handoff { external_id: Some(id.into()), ..handoff }),
            other => other,
        }
    }

    /// Sets the time at which an unsettled handoff fails as `handoff-expired`. Other results ignore it.
    pub fn expected_by(self, time: SystemTime) -> Success {
        match self {
            Success::Handoff(handoff) => Success::Handoff(Handoff { expected_by: Some(unix_millis(time)), ..handoff }),
            other => other,
        }
    }
}

impl Failure {
    /// A temporary failure, such as an outage: the message is redelivered.
    pub fn transient(text: impl Into<String>) -> Failure {
        Failure::Transient(Transient { text: text.into(), retry_after: None })
    }

    /// Fails the event and blocks its session. `kind` is a short, stable name that retry rules can match.
    pub fn failed(kind: impl Into<String>, text: impl Into<String>) -> Failure {
        Failure::Failed(Failed { kind: kind.into(), text: text.into(), retry_after: None })
    }

    /// Moves the message to the dead-letter queue without a retry.
    pub fn dead_letter(reason: impl Into<String>, text: impl Into<String>) -> Failure {
        Failure::DeadLetter(DeadLetter { reason: reason.into(), text: text.into() })
    }

    /// Sets the minimum delay before the next attempt. A dead letter ignores it.
    pub fn retry_after(self, delay: Duration) -> Failure {
        let retry_after = Some(millis(delay));
        match self {
            Failure::Transient(transient) => Failure::Transient(Transient { retry_after, ..transient }),
            Failure::Failed(failed) => Failure::Failed(Failed { retry_after, ..failed }),
            Failure::DeadLetter(_) => self,
        }
    }
}

/// Something that should have become JSON did not: a bug of the handler.
impl ToFailure for serde_json::Error {
    fn to_failure(&self) -> Failure {
        Failure::failed("json", self.to_string())
    }
}

impl ToFailure for PublishError {
    fn to_failure(&self) -> Failure {
        match self {
            PublishError::NotAllowed(text) => Failure::failed("publish-not-allowed", text),
            PublishError::Invalid(text) => Failure::failed("publish-invalid", text),
            PublishError::TooMuch(text) => Failure::failed("publish-too-much", text),
        }
    }
}

/// Milliseconds since 1970; a time before that counts as 1970.
pub(crate) fn unix_millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, millis)
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

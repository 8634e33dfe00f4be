//! Constructors for a run's result.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::annotations::{self, Annotation};
use crate::errors::ToFailure;
use crate::{DeadLetter, Failed, Failure, Handoff, PublishError, Success, Transient};

const MAX_ERROR_DATA: usize = 16 << 10;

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

    /// Adds a JSON value of at most 16 KiB, which a workflow that catches this failure from a step or a called workflow
    /// reads with [`Error::details`](crate::workflow::Error::details). Any other value is omitted with a warning,
    /// because the code that compensates still needs the failure's kind.
    ///
    /// A transient failure and a plain handler's failure have no details. Neither has a clone of a `Failure`, or one
    /// whose kind or text was changed.
    pub fn with_details(self, details: &impl serde::Serialize) -> Failure {
        match to_error_data(details) {
            Ok(data) => {
                let annotation = Annotation { data: Some(data), ..annotations::find(&self) };
                annotations::attach(self, annotation)
            }
            Err(error) => {
                crate::log::warn(format_args!("the code that catches this failure will not get its details: {error}"));
                self
            }
        }
    }

    /// Marks an error of a workflow's step or call as a cause of this failure. If the workflow's function returns this
    /// failure, a resubmission tries that operation again. A failure can have several causes.
    ///
    /// Like details, causes do not survive `clone`, or a change of the kind or the text.
    pub fn with_cause(self, cause: &crate::workflow::Error) -> Failure {
        let crate::workflow::Error::Failure(cause) = cause else { return self };
        let mut annotation = annotations::find(&self);
        annotation.operations.extend(annotations::find(cause).operations);
        annotations::attach(self, annotation)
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

fn to_error_data(details: &impl serde::Serialize) -> serde_json::Result<String> {
    let data = format!(r#"{{"details":{}}}"#, String::from_utf8_lossy(&crate::json::to_vec(details)?));
    if data.len() > MAX_ERROR_DATA {
        let text = format!("they have {} bytes of JSON; the limit is {MAX_ERROR_DATA}", data.len());
        return Err(serde::ser::Error::custom(text));
    }
    Ok(data)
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

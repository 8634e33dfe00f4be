//! Everything that can go wrong in a call, and what the caller is told. What the service says stays in the debug log.

use std::time::Duration;

use sprag_store::Error;

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Fault {
    /// The request is wrong.
    #[error("{0}")]
    Invalid(String),
    #[error("{}", refusal(*status, *substatus))]
    Refused { status: u16, substatus: u32 },
    /// 429 until the call's time was over (A59).
    #[error("Cosmos DB has throttled the inbox for {0:?} (status 429): its request units are used up")]
    Throttled(Duration),
    #[error("the inbox's account cannot be reached: {0}")]
    NoAnswer(String),
    #[error(transparent)]
    NoToken(sprag_sql::TokenError),
    #[error("cannot read a response from Cosmos DB: {0}")]
    Unreadable(String),
}

/// The region no longer accepts writes (3), or was removed from the account (1008).
pub(crate) fn is_failover(status: u16, substatus: u32) -> bool {
    matches!((status, substatus), (403, 3 | 1008))
}

fn refusal(status: u16, substatus: u32) -> String {
    let what = match status {
        401 => "the account rejected the key or token",
        403 if is_failover(status, substatus) => "the account is failing over to another region",
        403 => "access denied; check the firewall, the permissions and whether the container is full",
        404 => "the database or container does not exist",
        408 | 410 | 449 | 503 => "the account is not available at the moment",
        _ => "the account refused a request",
    };
    match substatus {
        0 => format!("the inbox: {what} (status {status})"),
        _ => format!("the inbox: {what} (status {status}/{substatus})"),
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Invalid(text) => Self::Invalid(text),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

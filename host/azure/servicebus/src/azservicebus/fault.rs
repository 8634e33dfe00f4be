//! Classifies the crate's errors. Their types are private, so the broker's condition is read from their `Debug` text.

use crate::fault::{Fault, condition};

/// The crate's names for the standard conditions. It prints Microsoft's conditions unchanged.
const NAMED: [(&str, &str); 6] = [
    ("NotFound", condition::NOT_FOUND),
    ("MessageSizeExceeded", "amqp:link:message-size-exceeded"),
    ("NotAllowed", "amqp:not-allowed"),
    ("NotImplemented", "amqp:not-implemented"),
    ("ResourceLimitExceeded", "amqp:resource-limit-exceeded"),
    ("UnauthorizedAccess", condition::UNAUTHORIZED),
];

/// For errors with a status and no condition. 410 is any lost lock; the caller knows which.
const STATUS: [(u16, &str); 3] =
    [(410, condition::MESSAGE_LOCK_LOST), (404, condition::MESSAGE_NOT_FOUND), (401, condition::UNAUTHORIZED)];

/// The crate cannot decode the null that stands for no state. Its link still works afterwards.
pub(super) fn is_null_state(error: &(impl std::fmt::Debug + ?Sized)) -> bool {
    let text = format!("{error:?}");
    text.contains("DecodeError") && text.contains("InvalidFormatCode")
}

pub(super) fn classify(error: &(impl std::fmt::Debug + std::fmt::Display + ?Sized)) -> Fault {
    let debug = format!("{error:?}");
    let broker = |condition: &str| Fault::broker(condition, error);
    if let Some(at) = debug.find("com.microsoft:") {
        let name = debug[at..].split(|c: char| !(c.is_ascii_lowercase() || c == ':' || c == '-' || c == '.')).next();
        return broker(name.unwrap_or_default());
    }
    if let Some((_, name)) = NAMED.iter().find(|(word, _)| debug.contains(&format!("({word})"))) {
        return broker(name);
    }
    if let Some((_, name)) = STATUS.iter().find(|(code, _)| debug.contains(&format!("StatusCode({code})"))) {
        return broker(name);
    }
    if debug.contains("Elapsed") {
        return Fault::Gone("a call of the `azservicebus` client timed out".to_owned());
    }
    Fault::Gone(error.to_string())
}

/// Only a refusal by the broker leaves a client usable.
pub(super) fn breaks_client(fault: &Fault) -> bool {
    !matches!(fault, Fault::Broker { .. })
}

pub(super) fn lock_lost() -> Fault {
    Fault::broker(condition::MESSAGE_LOCK_LOST, "the lock is lost")
}

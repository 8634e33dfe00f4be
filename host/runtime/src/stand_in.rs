//! The marker of the values that an untrusted component reads in place of secrets.

/// Starts the name in every [`stand_in`](crate::recording::stand_in).
pub(crate) const STAND_IN_PREFIX: &str = "redacted-";

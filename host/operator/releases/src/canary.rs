//! The evidence against a canary, and the repairs after its withdrawal.
//!
//! The evidence includes `stranded` messages: those that a canary has published, and that end without success.

pub(crate) mod backlog;
pub(crate) mod counts;
pub(crate) mod failures;
pub(crate) mod kept_calls;
pub(crate) mod resubmission;
pub(crate) mod stranded;
pub(crate) mod workflows;

//! The reason that an operator must give for some actions.

use sprag_api::{Error, Result};

/// Refuses a destructive or blocking action without a reason. The error names the field for API clients.
pub(crate) fn needs_reason<'r>(what: &str, reason: Option<&'r str>) -> Result<&'r str> {
    match reason.map(str::trim) {
        Some(reason) if !reason.is_empty() => Ok(reason),
        _ => Err(Error::Invalid(format!("{what} needs a `reason` for the audit log"))),
    }
}

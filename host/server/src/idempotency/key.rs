//! The `Idempotency-Key` of a request.

use axum::http::{HeaderMap, HeaderName};

use crate::problem::{BAD_REQUEST, Problem};

const HEADER: HeaderName = HeaderName::from_static("idempotency-key");
const MAX_KEY: usize = 255;

/// What the server does with the key of a request. It never saves the response to a GET.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyPolicy {
    /// Saves the response, and returns it for a repeated request.
    Save,
    /// Like `Save`, but the handler may first be given a [`PendingKey`](super::PendingKey) to commit with its effect.
    Commit,
    /// Like `Save`, but only on this host, so that the route works during a database outage.
    SaveLocally,
    /// Only validates the key. The handler recognises a repeated request itself.
    Validate,
    /// Runs every request, even one with an invalid key.
    Ignore,
}

/// The digest of a request whose response will be saved. The handler finds it among the request's extensions.
#[derive(Clone, Copy)]
pub struct RequestDigest(pub [u8; 32]);

pub(crate) fn read_key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(value) = headers.get(&HEADER) else { return Ok(None) };
    match value.to_str() {
        Ok(key) if !key.trim().is_empty() && key.len() <= MAX_KEY => Ok(Some(key.to_owned())),
        _ => {
            Err(Problem::new(BAD_REQUEST, format!("Idempotency-Key must be 1 to {MAX_KEY} printable ASCII characters")))
        }
    }
}

//! Why a request to the registry failed.

use std::io;

use sprag_kafka::registry::{ClientError, SchemaError};
use tokio::sync::oneshot::error::RecvError;
use ureq::http::StatusCode;

#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Certificates(#[from] sprag_http::Error),
    #[error(transparent)]
    Secret(ClientError),
    #[error(transparent)]
    Thread(io::Error),
    #[error("the lookup ended without a result: {0}")]
    Aborted(#[source] RecvError),
    #[error("the request to {url} failed: {source}{}", transport_advice(source))]
    Transport { url: String, source: ureq::Error },
    /// Omits the response's body, which can quote the request's login.
    #[error("{url} responded with {status}{}", status_advice(*status))]
    Refused { url: String, status: StatusCode },
}

impl From<RequestError> for SchemaError {
    fn from(error: RequestError) -> Self {
        Self::Unavailable(error.into())
    }
}

fn transport_advice(error: &ureq::Error) -> &'static str {
    let is_untrusted = error.to_string().contains("UnknownIssuer");
    if is_untrusted { "; add its CA to `ca_files` in `schema_registry`" } else { "" }
}

fn status_advice(status: StatusCode) -> &'static str {
    match status.as_u16() {
        401 => "; check `username` and `password`, or `token`, in `schema_registry`",
        403 => "; allow this login to read the topic's subjects and those that they refer to",
        200..=299 => ", but not as a registry does; check the URL of `schema_registry`",
        300..=399 | 404 => "; check the URL of `schema_registry`",
        _ => "",
    }
}

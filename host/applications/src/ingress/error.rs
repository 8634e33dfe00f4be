//! The errors of an ingress's settings.

use axum::http::{
    HeaderName,
    header::{InvalidHeaderName, InvalidHeaderValue},
    status::InvalidStatusCode,
};

/// Why a selector, condition, template or reply is invalid.
#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    #[error("{0:?} is not a JSON Pointer such as /data/object/id; write `~` as ~0 and `/` as ~1")]
    Pointer(String),
    #[error(
        "expected \"header:NAME\", \"query:NAME\", \"form:NAME\", \"json:/POINTER\", \"bool:/POINTER\", \
         \"parent:/POINTER\", \"array\", \"text:TEXT\", \"body-hash\" or \"unique\", not {0:?}"
    )]
    Selector(String),
    #[error("expected \"SELECTOR\", \"SELECTOR == TEXT\" or \"SELECTOR != TEXT\", not {0:?}")]
    Condition(String),
    #[error("{text:?} is not an HTTP header name")]
    HeaderName { text: String, source: InvalidHeaderName },
    #[error("{0:?} has a `{{` without a `}}`")]
    UnclosedBrace(String),
    #[error("{0:?} has a placeholder without a `}}`")]
    UnclosedPlaceholder(String),
    #[error("{{{name}}} is not {{body}}, {{sorted-form}}, {{query}}, {{timestamp}} or {{header:NAME}}")]
    UnknownPlaceholder { name: String },
    #[error("it must contain {{body}} or {{sorted-form}}; otherwise one signature would be valid for any body")]
    UnsignedBody,
    #[error("{{{name}}} must read the signed body, with `json:` or `form:`")]
    UnsignedHmacInput { name: String },
    #[error(transparent)]
    Status(InvalidStatusCode),
    #[error("a response with the status 204 or 205 has no `body`")]
    UnexpectedBody,
    #[error("{text:?} is not a content type such as \"text/xml\"")]
    ContentType { text: String, source: InvalidHeaderValue },
    #[error("`headers` cannot set {0}; it follows from `body` and `content_type`")]
    FramingHeader(HeaderName),
    #[error("the header {0} has control characters")]
    ControlCharacters(HeaderName),
}

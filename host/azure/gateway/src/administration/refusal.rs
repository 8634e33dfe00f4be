//! Why a request is not carried out, and how Azure says so.
//!
//! The body is `<Error><Code>…</Code><Detail>…</Detail></Error>`. The clients tell errors of one status apart by `SubCode=` in the detail.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use sprag_embedded::{DeclareError, Throttled};
use sprag_messages::xml::{Element, XmlError};

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("SubCode=40000. Bad Request. {0}")]
    BadRequest(String),
    /// Also for who is known and has not the right, as on Azure.
    #[error("SubCode=40100. Unauthorized. {0}")]
    Unauthorized(String),
    /// With another subcode, the .NET client reports an exceeded quota.
    #[error("SubCode=40301. Forbidden. {0}")]
    Forbidden(&'static str),
    #[error("SubCode=40400. Not Found. {0}")]
    NotFound(String),
    #[error("SubCode=40500. Method Not Allowed. {0}")]
    MethodNotAllowed(String),
    /// The clients know it as `MessagingEntityAlreadyExists`.
    #[error("SubCode=40900. Conflict. MessagingEntityAlreadyExists: {0}")]
    Exists(String),
    #[error("Precondition Failed. {0}")]
    PreconditionFailed(String),
    #[error("Request Entity Too Large. {0}")]
    TooLarge(String),
    #[error("SubCode=50300. Server Busy. {0}")]
    Unavailable(String),
    #[error("SubCode=50009. Server Busy. {0}")]
    Throttled(#[from] Throttled),
}

impl Refusal {
    pub(super) fn bad(problem: impl Into<String>) -> Self {
        Self::BadRequest(problem.into())
    }

    fn status(&self) -> StatusCode {
        match self {
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            Self::Forbidden(_) => StatusCode::FORBIDDEN,
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed(_) => StatusCode::METHOD_NOT_ALLOWED,
            Self::Exists(_) => StatusCode::CONFLICT,
            Self::PreconditionFailed(_) => StatusCode::PRECONDITION_FAILED,
            Self::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Throttled(_) => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl From<DeclareError> for Refusal {
    fn from(error: DeclareError) -> Self {
        let text = error.to_string();
        match error {
            DeclareError::Exists(_) | DeclareError::RuleExists { .. } => Self::Exists(text),
            DeclareError::NoSuchEntity(_) | DeclareError::NoSuchRule { .. } => Self::NotFound(text),
            DeclareError::Invalid { .. } | DeclareError::Fixed { .. } | DeclareError::Filter { .. } => {
                Self::BadRequest(text)
            }
            DeclareError::Store(_) => Self::Unavailable(text),
        }
    }
}

impl From<sprag_intake::Refusal> for Refusal {
    fn from(refusal: sprag_intake::Refusal) -> Self {
        match refusal {
            sprag_intake::Refusal::TooLarge { .. } => Self::TooLarge(refusal.to_string()),
            _ => Self::Unavailable(refusal.to_string()),
        }
    }
}

impl From<XmlError> for Refusal {
    fn from(error: XmlError) -> Self {
        Self::BadRequest(format!("The body cannot be read: {error}"))
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = self.status();
        let body = Element::new("Error")
            .containing([Element::with_text("Code", status.as_u16()), Element::with_text("Detail", self.to_string())]);
        let retry_after = matches!(self, Self::Throttled(_)).then_some([(header::RETRY_AFTER, "2")]);
        (status, retry_after, [(header::CONTENT_TYPE, "application/xml; charset=utf-8")], body.write()).into_response()
    }
}

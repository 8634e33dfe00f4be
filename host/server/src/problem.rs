//! Errors as problem details (RFC 9457).

use std::time::Duration;

use axum::{
    Json,
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::{Deserialize, Serialize};
use sprag_core::excerpt::{MAX_ERROR_BYTES, excerpt};
use sprag_intake::Refusal;

/// An error response (RFC 9457).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Problem {
    #[serde(rename = "type")]
    pub kind: String,
    pub title: String,
    pub status: u16,
    pub detail: String,
    /// Error code; see `sprag explain CODE`.
    pub code: String,
    /// Endpoints to choose from, when an id was not unique.
    #[serde(default)]
    pub choices: Vec<String>,
}

pub const UNAUTHORIZED: (StatusCode, &str) = (StatusCode::UNAUTHORIZED, "SPR0210");
pub const WRONG_HOST: (StatusCode, &str) = (StatusCode::MISDIRECTED_REQUEST, "SPR0211");
pub const TOO_LARGE: (StatusCode, &str) = (StatusCode::PAYLOAD_TOO_LARGE, "SPR0212");
pub const BAD_REQUEST: (StatusCode, &str) = (StatusCode::BAD_REQUEST, "SPR0213");
pub const TIMED_OUT: (StatusCode, &str) = (StatusCode::REQUEST_TIMEOUT, "SPR0213");
pub const NO_SUCH_PLACE: (StatusCode, &str) = (StatusCode::NOT_FOUND, "SPR0214");
pub const WRONG_METHOD: (StatusCode, &str) = (StatusCode::METHOD_NOT_ALLOWED, "SPR0215");
pub const KEY_REUSED: (StatusCode, &str) = (StatusCode::UNPROCESSABLE_ENTITY, "SPR0216");
pub const KEY_IN_USE: (StatusCode, &str) = (StatusCode::CONFLICT, "SPR0217");
pub const TOO_MANY: (StatusCode, &str) = (StatusCode::TOO_MANY_REQUESTS, "SPR0218");
/// As the conflict of an action: it does not go together with what is there.
pub const TAKEN: (StatusCode, &str) = (StatusCode::CONFLICT, "SPR0203");
pub const FORBIDDEN: (StatusCode, &str) = (StatusCode::FORBIDDEN, "SPR0219");
pub const NO_MEMORY: (StatusCode, &str) = (StatusCode::SERVICE_UNAVAILABLE, "SPR0232");
pub const INTERNAL: (StatusCode, &str) = (StatusCode::INTERNAL_SERVER_ERROR, "SPR0299");

impl Problem {
    pub fn new((status, code): (StatusCode, &str), detail: impl Into<String>) -> Self {
        Self {
            kind: format!("urn:sprag:error:{code}"),
            title: status.canonical_reason().unwrap_or("Error").to_owned(),
            status: status.as_u16(),
            detail: excerpt(&detail.into(), MAX_ERROR_BYTES).into_owned(),
            code: code.to_owned(),
            choices: Vec::new(),
        }
    }
}

impl From<sprag_api::Error> for Problem {
    fn from(error: sprag_api::Error) -> Self {
        use sprag_api::Error::{Ambiguous, Conflict, Full, Invalid, NotFound, Unavailable};
        let status = match &error {
            NotFound(_) => StatusCode::NOT_FOUND,
            Ambiguous { .. } => StatusCode::MULTIPLE_CHOICES,
            Conflict(_) => StatusCode::CONFLICT,
            Invalid(_) => StatusCode::BAD_REQUEST,
            Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            Full(_) => StatusCode::INSUFFICIENT_STORAGE,
        };
        let mut problem = Self::new((status, error.code()), error.to_string());
        if let Ambiguous { choices, .. } = error {
            problem.choices = choices;
        }
        problem
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let kind = match refusal {
            Refusal::Busy | Refusal::TooSlow => NO_MEMORY,
            Refusal::TooLarge { .. } => (TOO_LARGE.0, NO_MEMORY.1),
        };
        Self::new(kind, refusal.to_string())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).expect("made from a status");
        let mut response =
            (status, [(header::CONTENT_TYPE, "application/problem+json")], Json(&self).into_response().into_body())
                .into_response();
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        // The host cannot predict when a queue has room or a store recovers. A caller that can replaces this value.
        if matches!(
            status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE | StatusCode::INSUFFICIENT_STORAGE
        ) {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response.extensions_mut().insert(self);
        response
    }
}

/// The handler for a method that a path does not have.
pub async fn wrong_method(request: Request) -> Problem {
    Problem::new(WRONG_METHOD, format!("method {} is not allowed for {}", request.method(), request.uri().path()))
}

/// The response to a request that exceeds a rate limit.
pub fn too_many(wait: Duration, detail: &str) -> Response {
    let seconds = wait.as_secs() + 1;
    let mut response = Problem::new(TOO_MANY, format!("{detail}; try again in {seconds} s")).into_response();
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    response
}

/// Removes the names of other entities and endpoints from a problem, for an application.
pub(crate) fn redact(mut response: Response) -> Response {
    let Some(mut problem) = response.extensions_mut().remove::<Problem>() else { return response };
    match response.status() {
        // The hint after the semicolon lists the names that exist.
        StatusCode::NOT_FOUND => problem.detail.truncate(problem.detail.find("; ").unwrap_or(usize::MAX)),
        // The full entity can be one that the destination forwards to.
        StatusCode::INSUFFICIENT_STORAGE => {
            problem.detail = "the destination or the host's storage is full, and nothing was stored; retry later. \
                 An operator can find the limit and its remedy with `sprag doctor`"
                .into();
        }
        _ => return response,
    }
    response.headers_mut().remove(header::CONTENT_LENGTH);
    response.map(|_| Json(problem).into_response().into_body())
}

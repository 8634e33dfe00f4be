//! The one table that decides whether the error of an HTTP request is transient, for every SDK and library.

use crate::{
    bindings::sprag::handler::context::{ErrorClass, ErrorResponse, RequestError},
    edition::Edition,
    log::Level,
    run_state::RunState,
};

/// The statuses below 500 that pass by themselves.
const TRANSIENT_STATUSES: [u16; 3] = [408, 425, 429];
/// An operator replaces an expired key, and a concurrent request with the same idempotency key ends. Edition 2026
/// retries these only for a library's error in a step, because its programs may catch them as failures elsewhere.
const TRANSIENT_SINCE_2027: [u16; 2] = [401, 409];
/// The headers by which providers ask for a retry, or report an exhausted quota.
const RETRY_HEADERS: [(&str, &str); 3] =
    [("x-should-retry", "true"), ("stripe-should-retry", "true"), ("x-ratelimit-remaining", "0")];
/// Parts of providers' codes for throttling. AWS and Stripe can report it as 400, and GitHub and Google as 403.
const THROTTLING: [&str; 5] = ["throttl", "ratelimit", "toomanyrequests", "throughputexceeded", "requestlimitexceeded"];

impl RunState {
    pub(crate) fn classify_error(&self, error: &RequestError) -> ErrorClass {
        let response = match error {
            RequestError::NoResponse((code, detail)) => return classify_fault(code, detail.as_deref()),
            RequestError::Response(response) => response,
        };
        if is_transient(response) {
            return ErrorClass::Transient(response.retry_after);
        }
        if TRANSIENT_SINCE_2027.contains(&response.status) {
            if self.shared.edition >= Edition::E2027 || response.is_from_library && self.workflow.is_some() {
                return ErrorClass::Transient(None);
            }
            let text = format!("the status {} is a failure here, and is transient in edition 2027", response.status);
            self.sink.line(Level::Warn, &text);
        }
        ErrorClass::Failed("http-status".to_owned())
    }
}

fn classify_fault(code: &str, detail: Option<&str>) -> ErrorClass {
    let kind = match normalize(code).as_str() {
        "httprequestdenied" | "destinationipprohibited" => "http-denied",
        "connectionlimitreached" => "http-too-much",
        // `wasi:http` has no code for this limit.
        _ if detail.is_some_and(|detail| detail.contains("limits.http_bytes")) => "http-too-much",
        code if code.starts_with("httprequest") => "http-invalid",
        _ => return ErrorClass::Transient(None),
    };
    ErrorClass::Failed(kind.to_owned())
}

fn is_transient(response: &ErrorResponse) -> bool {
    let ErrorResponse { status, retry_after, headers, codes, text, is_retryable, .. } = response;
    if !(400..500).contains(status) {
        return *status >= 500;
    }
    let header = |name: &str| headers.iter().find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|it| &it.1);
    let asks_for_retry = RETRY_HEADERS.iter().any(|(name, value)| header(name).is_some_and(|it| it == value));
    // The text of any other status can quote the request.
    let mut codes = codes.iter().chain(header("x-amzn-errortype")).chain((*status == 403).then_some(text));
    TRANSIENT_STATUSES.contains(status)
        || retry_after.is_some()
        || *is_retryable
        || asks_for_retry
        || codes.any(|code| is_throttling(code))
}

fn is_throttling(code: &str) -> bool {
    let code = normalize(code);
    THROTTLING.iter().any(|part| code.contains(part))
}

fn normalize(code: &str) -> String {
    code.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

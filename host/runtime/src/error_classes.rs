//! The one table that decides whether the error of an HTTP request is transient, for every SDK and library.

use crate::bindings::sprag::handler::context::{ErrorClass, ErrorResponse, RequestError};

/// The statuses below 500 that pass without a change to the request. After 401 an operator replaces an expired key, and
/// after 409 a concurrent request with the same idempotency key ends.
const TRANSIENT_STATUSES: [u16; 5] = [401, 408, 409, 425, 429];
/// The headers by which providers ask for a retry, or report an exhausted quota.
const RETRY_HEADERS: [(&str, &str); 3] =
    [("x-should-retry", "true"), ("stripe-should-retry", "true"), ("x-ratelimit-remaining", "0")];
/// Parts of providers' codes for throttling. AWS and Stripe can report it as 400, and GitHub and Google as 403.
const THROTTLING: [&str; 5] = ["throttl", "ratelimit", "toomanyrequests", "throughputexceeded", "requestlimitexceeded"];

pub(crate) fn classify(error: &RequestError) -> ErrorClass {
    match error {
        RequestError::NoResponse((code, detail)) => classify_fault(code, detail.as_deref()),
        RequestError::Response(response) if is_transient(response) => ErrorClass::Transient(response.retry_after),
        RequestError::Response(_) => ErrorClass::Failed("http-status".to_owned()),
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

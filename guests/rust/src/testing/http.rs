//! The fake HTTP client. It calls the test's stub.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use super::{TestHost, run::Run};
use crate::bindings::sprag::handler::context::{ErrorClass, RequestError};
use crate::http::{Answer, HttpError};

const FORBIDDEN_HEADERS: &[&str] = &[
    "connection",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

pub(super) type Stub = Rc<RefCell<dyn FnMut(&Request) -> Result<Response, HttpError>>>;

/// An HTTP request that the handler sent.
#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    pub url: String,
    /// Names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    /// Parses the body, and panics if it is not JSON of this type.
    #[track_caller]
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> T {
        super::parse_json(&self.body)
    }
}

/// The response that an HTTP stub returns.
#[derive(Debug, Clone)]
#[must_use]
pub struct Response {
    status: u16,
    headers: Vec<(String, Vec<u8>)>,
    body: Vec<u8>,
}

impl Response {
    /// Creates a response with this status and an empty body.
    pub fn new(status: u16) -> Self {
        Self { status, headers: Vec::new(), body: Vec::new() }
    }

    /// Adds a header. A name may be repeated.
    pub fn header(self, name: &str, value: &str) -> Self {
        self.header_bytes(name, value)
    }

    /// Adds a header whose value need not be UTF-8.
    pub fn header_bytes(mut self, name: &str, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.into()));
        self
    }

    /// Sets the body.
    pub fn body(self, body: impl Into<Vec<u8>>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// Sets a JSON body and its content type. Panics if JSON cannot hold the value.
    pub fn json(self, value: &impl serde::Serialize) -> Self {
        let body = crate::json::to_vec(value).expect("the value must serialize as JSON");
        self.header("content-type", "application/json").body(body)
    }
}

impl TestHost {
    /// Sets the stub for HTTP requests. Without one, they are denied.
    pub fn http(&mut self, stub: impl FnMut(&Request) -> Result<Response, HttpError> + 'static) {
        self.http = Some(Rc::new(RefCell::new(stub)));
    }
}

/// The part of the host's table that applies to a stub's response. The conformance tests compare the two.
pub fn classify(error: &RequestError) -> ErrorClass {
    const RETRY_HEADERS: [(&str, &str); 3] =
        [("x-should-retry", "true"), ("stripe-should-retry", "true"), ("x-ratelimit-remaining", "0")];
    const THROTTLING: [&str; 5] =
        ["throttl", "ratelimit", "toomanyrequests", "throughputexceeded", "requestlimitexceeded"];
    let RequestError::Response(response) = error else { return ErrorClass::Transient(None) };
    let is_throttling = |code: &str| {
        let code: String = code.to_ascii_lowercase().chars().filter(char::is_ascii_alphanumeric).collect();
        THROTTLING.iter().any(|part| code.contains(part))
    };
    let asks_for_retry = |(name, value): &(String, String)| {
        RETRY_HEADERS.contains(&(name, value)) || name == "x-amzn-errortype" && is_throttling(value)
    };
    let is_transient = match response.status {
        ..=399 => false,
        401 | 408 | 409 | 425 | 429 | 500.. => true,
        403 if is_throttling(&response.text) => true,
        _ => response.retry_after.is_some() || response.headers.iter().any(asks_for_retry),
    };
    if is_transient { ErrorClass::Transient(response.retry_after) } else { ErrorClass::Failed("http-status".into()) }
}

/// Records a refusal, which decides the run's result as on the host.
fn refuse(run: &mut Run, name: &str, error: HttpError) -> HttpError {
    let matches = |pattern: &String| pattern.strip_suffix('*').map_or(pattern == name, |it| name.starts_with(it));
    let has_limit = matches!(run.refusal, Some(HttpError::TooMuch(_)));
    let is_decisive = run.refusal.is_none() || matches!(error, HttpError::TooMuch(_)) && !has_limit;
    if is_decisive && !run.host.ignore_refusals.iter().any(matches) {
        run.refusal = Some(error.clone());
    }
    error
}

pub fn send(
    method: String,
    host: &str,
    url: String,
    fields: &[(String, Vec<u8>)],
    body: Vec<u8>,
    decompress: bool,
) -> Result<Answer, HttpError> {
    if !is_token(&method) || method == "CONNECT" {
        return Err(HttpError::Invalid(format!("{host}: invalid method")));
    }
    if host.is_empty() || host.contains('@') || url.bytes().any(|byte| byte == b' ' || byte.is_ascii_control()) {
        return Err(HttpError::Invalid("invalid URL".to_owned()));
    }
    let request = Request { method, url, headers: to_headers(fields)?, body };
    let (stub, max_bytes) = Run::with(|run| {
        run.require_step("HTTP").map_err(HttpError::Denied)?;
        if run.output.requests.len() >= run.host.limits.http_requests {
            let error = HttpError::TooMuch(format!("{host}: the run exceeds limits.http_requests"));
            return Err(refuse(run, "limits.http_requests", error));
        }
        run.output.requests.push(request.clone());
        Ok((run.host.http.clone(), run.host.limits.http_bytes))
    })?;
    let Some(stub) = stub else {
        let error = HttpError::Denied(format!("{host}: the test host has no http stub"));
        return Err(Run::with(|run| refuse(run, &format!("http:{host}"), error)));
    };
    let response = Run::call_stub(|| {
        stub.borrow_mut()(&request).inspect(|response| {
            let is_coding = |(name, value): &(String, Vec<u8>)| name == "content-encoding" && value != b"identity";
            assert!(
                !decompress || response.body.is_empty() || !response.headers.iter().any(is_coding),
                "the test host does not decompress; return the decoded body without Content-Encoding, as the host does"
            );
        })
    })?;
    if response.body.len() > max_bytes {
        let error = HttpError::TooMuch(format!("{host}: the response exceeds limits.http_bytes"));
        return Err(Run::with(|run| refuse(run, "limits.http_bytes", error)));
    }
    Ok(Answer::new(host, response.status, response.headers, response.body))
}

fn to_headers(fields: &[(String, Vec<u8>)]) -> Result<BTreeMap<String, String>, HttpError> {
    let mut headers = BTreeMap::<String, String>::new();
    for (name, value) in fields {
        let (name, value) = (name.to_ascii_lowercase(), String::from_utf8_lossy(value));
        let has_control = value.bytes().any(|byte| byte.is_ascii_control() && byte != b'\t');
        if !is_token(&name) || has_control || FORBIDDEN_HEADERS.contains(&name.as_str()) {
            return Err(HttpError::Invalid(format!("header {name:?} is invalid or reserved for the host")));
        }
        headers.entry(name).and_modify(|list| list.extend([", ", &value])).or_insert_with(|| value.to_string());
    }
    Ok(headers)
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte))
}

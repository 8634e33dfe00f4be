//! Requests whose response is a handler's answer: calls and queries.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use serde::Serialize;
use sprag_api::call::{
    Answer, BODY_DIFFERS_HEADER, CallAccepted, CallState, REPEATED_HEADER, REPLY_TYPE_HEADER, Repeat, Reply,
};
use sprag_applications::FailureProblem;
use sprag_assembly::failure::{Exit, Failure};
use sprag_core::outcome::Failure as HandlerFailure;
use ureq::http::{Response, StatusCode};

use super::{Client, LARGEST, TIMEOUT, with_query};

/// A larger body waits for `100 Continue`. Otherwise a host that rejects it closes the connection, and its error is
/// lost.
const SMALL_BODY: usize = 64 << 10;

/// The body of a call or a query.
pub(crate) struct Payload {
    pub bytes: Vec<u8>,
    pub content_type: Option<String>,
}

pub(crate) struct CallResponse {
    pub state: CallState,
    /// The endpoint whose answer a waiting call needs. A topic's filters may have selected it.
    pub endpoint: Option<String>,
    /// Tells a waiting call from others with its id.
    pub request: Option<String>,
    /// Set if the state is that of an earlier call with the same id.
    pub repeat: Option<Repeat>,
}

impl Client {
    /// Posts the payload, or sends a GET request if there is none. `wait` is how long the host may hold the request.
    pub(crate) fn request_answer(
        &self,
        path: &str,
        parameters: &impl Serialize,
        payload: Option<&Payload>,
        wait: Option<Duration>,
    ) -> Result<CallResponse, Failure> {
        let url = self.url(&with_query(path, parameters));
        let timeout = wait.map(|wait| wait.saturating_add(TIMEOUT));
        let response = match payload {
            None => self.authorize(self.agent.get(url)).config().timeout_global(timeout).build().call(),
            Some(Payload { bytes, content_type }) => {
                let mut request = self.authorize(self.agent.post(url));
                if let Some(content_type) = content_type {
                    request = request.header("content-type", content_type);
                }
                if bytes.len() > SMALL_BODY {
                    request = request.header("expect", "100-continue");
                }
                request.config().timeout_global(timeout).build().send(&bytes[..])
            }
        };
        self.read_answer(response.map_err(|error| self.unreachable(&error))?)
    }

    fn read_answer(&self, mut response: Response<ureq::Body>) -> Result<CallResponse, Failure> {
        let body = response.body_mut().with_config().limit(LARGEST).read_to_vec();
        let body = body.map_err(|error| self.unreachable(&error))?;
        let header = |name| response.headers().get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        let body_differs = header(BODY_DIFFERS_HEADER).map(|value| value == "true");
        let repeat = header(REPEATED_HEADER).map(|_| Repeat { body_differs });
        let answer = match response.status() {
            StatusCode::OK => Answer::Completed(Some(Reply {
                event_type: header(REPLY_TYPE_HEADER).map(|text| percent_decode_str(&text).decode_utf8_lossy().into()),
                content_type: header("content-type").map(Into::into),
                body: body.into(),
            })),
            StatusCode::NO_CONTENT => Answer::Completed(None),
            StatusCode::ACCEPTED => {
                let CallAccepted { status, location, .. } = self.parse(&String::from_utf8_lossy(&body))?;
                let parameter = |prefix: &str| {
                    let value = location.split(['?', '&']).find_map(|parameter| parameter.strip_prefix(prefix))?;
                    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
                };
                return Ok(CallResponse {
                    state: CallState::Waiting(status),
                    endpoint: parameter("endpoint="),
                    request: parameter("request="),
                    repeat,
                });
            }
            status => match serde_json::from_slice(&body) {
                Ok(FailureProblem { kind, text, outcome, .. }) => {
                    Answer::Failed { failure: HandlerFailure { kind, text }, outcome }
                }
                Err(_) => {
                    let failure = self.refused(status, &String::from_utf8_lossy(&body));
                    let exit = if header("retry-after").is_some() { Exit::TryAgain } else { failure.exit };
                    return Err(Failure { exit, ..failure });
                }
            },
        };
        Ok(CallResponse { state: CallState::Answered(answer), endpoint: None, request: None, repeat })
    }
}

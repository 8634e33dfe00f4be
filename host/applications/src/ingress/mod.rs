//! Incoming webhooks: `POST /ingress/{name}`.
//!
//! A request is authenticated by its signature or token alone. Failures are not rate limited, because a limit would let
//! any client lock the provider out. A query may hold a token, so only the path of a URL is ever quoted.
//!
//! Start at `decision`, which decides what a request leads to. Providers' presets are in `sprag_config`.

mod authentication;
mod batch;
mod decision;
mod delivery;
mod error;
mod form;
mod handshake;
mod message;
mod pointer;
mod reply;
mod selector;
mod signature;
mod statistics;
mod template;
mod uploads;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

pub use axum::http::Method;
use axum::{
    Json, Router,
    body::Body,
    extract::{Path, Request, State, rejection::PathRejection},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
    routing::post,
};
use bytes::Bytes;
use parking_lot::RwLock;
use serde_json::json;
use sprag_api::Error;
use sprag_server::{
    body::{self, Reservation},
    headers::add_security_headers,
    problem::{BAD_REQUEST, NO_MEMORY, NO_SUCH_PLACE, Problem, TIMED_OUT, TOO_LARGE, wrong_method},
};

pub use self::{
    authentication::{Proof, TokenSource, Verifier},
    batch::Split,
    decision::IngressSettings,
    error::SettingError,
    handshake::{Guard, Handshake},
    message::Mapping,
    pointer::Pointer,
    reply::{Reply, Text},
    selector::{Condition, Selector, header_name},
    signature::{Encoding, HmacAlgorithm, Scheme, SignedContent, SigningKey, TimestampSource},
};
use self::{
    decision::{Decision, Events},
    signature::Rejection,
    statistics::{RequestOutcome, Statistics},
    uploads::Uploads,
};
use crate::sender::TracedSender;

const UNVERIFIED: (StatusCode, &str) = (StatusCode::FORBIDDEN, "SPR0245");
/// Bounds how long an unauthenticated client can hold a buffer.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds the memory that unauthenticated clients of one ingress can take together.
const UNVERIFIED_BYTES: usize = 64 << 20;

/// The ingresses of a host.
pub struct Ingresses {
    by_name: BTreeMap<String, Ingress>,
}

impl Ingresses {
    pub fn new(settings: &[IngressSettings]) -> Arc<Self> {
        let entry = |settings: &IngressSettings| {
            let statistics = Statistics::new(&settings.name);
            let unverified = Uploads::new(UNVERIFIED_BYTES.max(4 * settings.max_body_bytes));
            let ingress = Ingress { settings: RwLock::new(Arc::new(settings.clone())), statistics, unverified };
            (settings.name.clone(), ingress)
        };
        Arc::new(Self { by_name: settings.iter().map(entry).collect() })
    }

    /// Applies reloaded secrets to later requests.
    pub fn reload(&self, settings: &[IngressSettings]) {
        for settings in settings {
            if let Some(ingress) = self.by_name.get(&settings.name) {
                *ingress.settings.write() = Arc::new(settings.clone());
            }
        }
    }

    /// The number of requests since the start, by ingress name and result.
    pub fn counts(&self) -> impl Iterator<Item = (&str, &'static str, u64)> {
        self.by_name.iter().flat_map(|(name, ingress)| {
            ingress.statistics.counts().map(move |(result, count)| (name.as_str(), result, count))
        })
    }

    pub(crate) fn router(self: Arc<Self>, sender: TracedSender) -> Router {
        Router::new().route("/ingress/{name}", post(receive).fallback(receive)).with_state((self, Arc::new(sender)))
    }
}

async fn receive(
    State((ingresses, sender)): State<(Arc<Ingresses>, Arc<TracedSender>)>,
    name: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let response = match name.ok().and_then(|Path(name)| ingresses.by_name.get(&name)) {
        Some(ingress) => ingress.receive(request, &sender).await.into_response(),
        None if request.method() != Method::POST => wrong_method(request).await.into_response(),
        None => {
            Problem::new(NO_SUCH_PLACE, format!("no ingress is configured at {}", request.uri().path())).into_response()
        }
    };
    add_security_headers(response)
}

struct Ingress {
    settings: RwLock<Arc<IngressSettings>>,
    statistics: Statistics,
    unverified: Uploads,
}

impl Ingress {
    async fn receive(&self, request: Request, sender: &TracedSender) -> Result<Response, Problem> {
        let settings = Arc::clone(&self.settings.read());
        if !settings.allows(request.method()) {
            return Err(wrong_method(request).await);
        }
        let (parts, body) = request.into_parts();
        let mut reservation = Reservation::default();
        let body = self.read_body(&settings, &parts.headers, body, &mut reservation).await?;
        match settings.decide(&parts, body, sprag_clock::now()) {
            Decision::Handshake(response) => {
                self.statistics.count(RequestOutcome::Ignored);
                Ok(response)
            }
            Decision::UnknownHandshake => {
                let detail = format!("the {} request matches no `handshake`", parts.method);
                Err(self.refuse(RequestOutcome::Unreadable, Problem::new(BAD_REQUEST, detail)))
            }
            Decision::Reject(rejection, reply) => {
                let (outcome, cause) = match rejection {
                    Rejection::Signature(cause) => (RequestOutcome::BadSignature, cause),
                    Rejection::Timestamp(cause) => (RequestOutcome::BadTimestamp, cause),
                };
                let problem = Problem::new((reply.status.unwrap_or(UNVERIFIED.0), UNVERIFIED.1), cause);
                Ok(reply.apply_to(self.refuse(outcome, problem).into_response()))
            }
            Decision::TooLarge(cause) => {
                Err(self.refuse(RequestOutcome::TooLarge, Problem::new(TOO_LARGE, cause.to_string())))
            }
            Decision::Store(events, reply) => Ok(reply.apply_to(self.store(&settings, events, sender).await?)),
        }
    }

    /// Stores all events or none, and returns the default acknowledgement.
    async fn store(
        &self,
        settings: &IngressSettings,
        events: Events,
        sender: &TracedSender,
    ) -> Result<Response, Problem> {
        let Events { messages, ignored, first_incomplete, missing } = events;
        if messages.is_empty() {
            return Ok(self.ignore(ignored.first().copied().unwrap_or("the batch is empty")));
        }
        let total = messages.len() + ignored.len();
        // Unlike a send, this keeps the reserved ids that only a verified webhook may have.
        let sent = sender.send(&settings.entity, messages, None).await;
        let sent = sent.map_err(|error| self.refuse(RequestOutcome::NotStored, error.into()))?;
        let stored = sent.iter().filter(|sent| !sent.unmatched);
        let ids: Vec<&str> = stored.filter_map(|sent| Some(sent.message_id.as_ref()?.as_str())).collect();
        let Some(first_id) = ids.first() else { return Ok(self.ignore("the event matched no subscription")) };
        match first_incomplete {
            None => self.statistics.count(RequestOutcome::Accepted),
            Some(id) => {
                let keys = Vec::from_iter(missing).join(", ");
                let detail = format!("stored {id:?} with a fallback, because it has no value for {keys}");
                self.statistics.warn(RequestOutcome::Incomplete, &detail);
            }
        }
        let acknowledgement = if settings.split.is_enabled() {
            json!({ "status": "accepted", "message_ids": ids, "ignored": total - ids.len() })
        } else {
            json!({ "status": "accepted", "message_id": first_id })
        };
        Ok(Json(acknowledgement).into_response())
    }

    async fn read_body(
        &self,
        settings: &IngressSettings,
        headers: &HeaderMap,
        body: Body,
        reservation: &mut Reservation,
    ) -> Result<Bytes, Problem> {
        let limit = settings.max_body_bytes;
        let upload = self.unverified.begin();
        let reading = body::read_charged(headers, body, limit, reservation, |bytes| upload.grow(bytes));
        let result = tokio::select! {
            biased;
            () = upload.evicted() => {
                let detail = "the body arrived too slowly, and newer webhooks needed its memory";
                return Err(self.refuse(RequestOutcome::NotStored, Error::Unavailable(detail.to_owned()).into()));
            }
            result = tokio::time::timeout(BODY_TIMEOUT, reading) => result,
        };
        match result {
            Ok(Ok(body)) => Ok(body),
            Ok(Err(problem)) if problem.code == NO_MEMORY.1 => Err(self.refuse(RequestOutcome::NotStored, problem)),
            Ok(Err(problem)) if problem.status == TOO_LARGE.0.as_u16() => {
                let detail = format!("the body exceeds {limit} bytes, the `max_message_size` of its destination");
                Err(self.refuse(RequestOutcome::TooLarge, Problem::new(TOO_LARGE, detail)))
            }
            Ok(Err(problem)) => Err(self.refuse(RequestOutcome::Unreadable, problem)),
            Err(_) => {
                let detail = format!("the body did not arrive within {} s", BODY_TIMEOUT.as_secs());
                Err(self.refuse(RequestOutcome::Unreadable, Problem::new(TIMED_OUT, detail)))
            }
        }
    }

    fn refuse(&self, outcome: RequestOutcome, problem: Problem) -> Problem {
        self.statistics.warn(outcome, &format!("refused a request: {} [{}]", problem.detail, problem.code));
        problem
    }

    fn ignore(&self, reason: &str) -> Response {
        self.statistics.count(RequestOutcome::Ignored);
        Json(json!({ "status": "ignored", "reason": reason })).into_response()
    }
}

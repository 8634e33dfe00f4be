//! Incoming webhooks: `POST /ingress/{name}`.
//!
//! A request is authenticated by its signature alone. Failures are not rate limited, because a limit would let any
//! client lock the provider out.

mod message;
mod selector;
mod signature;
mod statistics;
mod template;
mod uploads;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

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
use sprag_api::{Error, Operations};
use sprag_core::ids::EntityName;

use self::{
    message::Extracted,
    selector::Delivery,
    signature::Rejection,
    statistics::{Outcome, Statistics},
    uploads::Uploads,
};
pub use self::{
    message::Mapping,
    selector::{Selector, header_name},
    signature::{Algorithm, Encoding, Key, Scheme, SignedContent, TimestampSource},
};
use crate::{
    body, gate,
    problem::{NO_SUCH_PLACE, Problem, TIMED_OUT, TOO_LARGE},
    routes::wrong_method,
};

const UNVERIFIED: (StatusCode, &str) = (StatusCode::FORBIDDEN, "SPR0245");
/// Bounds how long an unauthenticated client can hold a buffer.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds the memory that unauthenticated clients of one ingress can take together.
const UNVERIFIED_BYTES: usize = 64 << 20;

/// One `[[ingress]]`.
#[derive(Debug, Clone)]
pub struct Settings {
    pub name: String,
    pub entity: EntityName,
    pub scheme: Scheme,
    /// A signature made with any of these is valid.
    pub keys: Vec<Key>,
    pub mapping: Mapping,
    /// Finds the value to echo in a provider's URL verification request.
    pub challenge_from: Vec<Selector>,
    pub max_body_bytes: usize,
}

/// The ingresses of a host.
pub struct Ingresses {
    by_name: BTreeMap<String, Ingress>,
}

impl Ingresses {
    pub fn new(settings: &[Settings]) -> Arc<Self> {
        let entry = |settings: &Settings| {
            let statistics = Statistics::new(&settings.name);
            let unverified = Uploads::new(UNVERIFIED_BYTES.max(4 * settings.max_body_bytes));
            let ingress = Ingress { settings: RwLock::new(Arc::new(settings.clone())), statistics, unverified };
            (settings.name.clone(), ingress)
        };
        Arc::new(Self { by_name: settings.iter().map(entry).collect() })
    }

    /// Applies reloaded secrets to later requests.
    pub fn reload(&self, settings: &[Settings]) {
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

    /// The routes for [`crate::Console::with_ingress`].
    pub fn router(self: Arc<Self>, operations: Arc<dyn Operations>) -> Router {
        Router::new().route("/ingress/{name}", post(receive).fallback(wrong_method)).with_state((self, operations))
    }
}

async fn receive(
    State((ingresses, operations)): State<(Arc<Ingresses>, Arc<dyn Operations>)>,
    name: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let response = match name.ok().and_then(|Path(name)| ingresses.by_name.get(&name)) {
        Some(ingress) => ingress.receive(request, &*operations).await.into_response(),
        None => {
            Problem::new(NO_SUCH_PLACE, format!("no ingress is configured at {}", request.uri().path())).into_response()
        }
    };
    gate::add_security_headers(response)
}

struct Ingress {
    settings: RwLock<Arc<Settings>>,
    statistics: Statistics,
    unverified: Uploads,
}

impl Ingress {
    async fn receive(&self, request: Request, operations: &dyn Operations) -> Result<Response, Problem> {
        let settings = Arc::clone(&self.settings.read());
        let (parts, body) = request.into_parts();
        let body = self.read_body(&settings, &parts.headers, body).await?;
        settings.scheme.verify(&settings.keys, &parts.headers, &body, sprag_clock::now()).map_err(|rejection| {
            match rejection {
                Rejection::Signature(cause) => self.refuse(Outcome::BadSignature, Problem::new(UNVERIFIED, cause)),
                Rejection::Timestamp(cause) => self.refuse(Outcome::BadTimestamp, Problem::new(UNVERIFIED, cause)),
            }
        })?;

        let delivery = Delivery::new(&parts.headers, body);
        if let Some(challenge) = delivery.select(&settings.challenge_from) {
            self.statistics.count(Outcome::Ignored);
            return Ok(challenge.into_response());
        }
        let Some(Extracted { message, missing }) = settings.mapping.extract(&settings.name, &delivery) else {
            return Ok(self.ignore("the event type is not in `types`"));
        };
        let id = message.message_id.as_ref().map(ToString::to_string).unwrap_or_default();
        let sent = operations.send_webhook(&settings.entity, message).await;
        let sent = sent.map_err(|error| self.refuse(Outcome::NotStored, error.into()))?;
        if sent.iter().any(|sent| sent.unmatched) {
            return Ok(self.ignore("the event matched no subscription"));
        }
        if missing.is_empty() {
            self.statistics.count(Outcome::Accepted);
        } else {
            let detail = format!("stored {id:?} with a fallback, because it has no value for {}", missing.join(", "));
            self.statistics.warn(Outcome::Incomplete, &detail);
        }
        Ok(Json(json!({ "status": "accepted", "message_id": id })).into_response())
    }

    async fn read_body(&self, settings: &Settings, headers: &HeaderMap, body: Body) -> Result<Bytes, Problem> {
        let limit = settings.max_body_bytes;
        let upload = self.unverified.begin();
        let reading = body::read_metered(headers, body, limit, |bytes| upload.grow(bytes));
        let result = tokio::select! {
            biased;
            () = upload.evicted() => {
                let detail = "the body arrived too slowly, and newer webhooks needed its memory";
                return Err(self.refuse(Outcome::NotStored, Error::Unavailable(detail.to_owned()).into()));
            }
            result = tokio::time::timeout(BODY_TIMEOUT, reading) => result,
        };
        match result {
            Ok(Ok(body)) => Ok(body),
            Ok(Err(problem)) if problem.status == TOO_LARGE.0.as_u16() => {
                let detail = format!("the body exceeds {limit} bytes, the `max_message_size` of its destination");
                Err(self.refuse(Outcome::TooLarge, Problem::new(TOO_LARGE, detail)))
            }
            Ok(Err(problem)) => Err(self.refuse(Outcome::Unreadable, problem)),
            Err(_) => {
                let detail = format!("the body did not arrive within {} s", BODY_TIMEOUT.as_secs());
                Err(self.refuse(Outcome::Unreadable, Problem::new(TIMED_OUT, detail)))
            }
        }
    }

    fn refuse(&self, outcome: Outcome, problem: Problem) -> Problem {
        self.statistics.warn(outcome, &format!("refused a request: {} [{}]", problem.detail, problem.code));
        problem
    }

    fn ignore(&self, reason: &str) -> Response {
        self.statistics.count(Outcome::Ignored);
        Json(json!({ "status": "ignored", "reason": reason })).into_response()
    }
}

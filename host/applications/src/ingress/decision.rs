//! Decides what to do with a request whose body has arrived. No I/O happens here.

use std::collections::BTreeSet;

use axum::{
    http::{Method, request::Parts},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use sprag_core::{ids::EntityName, message::Message, time::Timestamp};

use super::{
    authentication::{Verifier, authenticate},
    batch::{BatchTooLarge, Split},
    delivery::Delivery,
    handshake::{Guard, Handshake},
    message::Mapping,
    reply::{Rendered, Reply},
    selector::Selector,
    signature::Rejection,
};

/// How far the messages of a batch may exceed its body, as each one gets a copy of the shared properties.
const MAX_BATCH_GROWTH: usize = 64 << 20;

/// One `[[ingress]]`.
#[derive(Debug, Clone)]
pub struct IngressSettings {
    pub name: String,
    pub entity: EntityName,
    /// A request must satisfy one of these.
    pub verifiers: Vec<Verifier>,
    pub split: Split,
    pub mapping: Mapping,
    /// The first one that matches a request answers it.
    pub handshakes: Vec<Handshake>,
    /// Finds the value to echo in a signed URL verification request.
    pub challenge_from: Vec<Selector>,
    pub accepted: Reply,
    pub rejected: Reply,
    pub max_body_bytes: usize,
    /// What `sprag check` and start-up report about these settings.
    pub warnings: Vec<String>,
}

pub(super) enum Decision {
    Handshake(Response),
    /// The method is one that only handshakes use, and none of them matches.
    UnknownHandshake,
    Reject(Rejection, Rendered),
    TooLarge(BatchTooLarge),
    Store(Events, Rendered),
}

#[derive(Default)]
pub(super) struct Events {
    pub messages: Vec<Message>,
    /// The reason for each event that is not wanted.
    pub ignored: Vec<&'static str>,
    /// The id of the first message with a fallback.
    pub first_incomplete: Option<String>,
    /// The configuration keys that found no value in some event.
    pub missing: BTreeSet<&'static str>,
}

impl IngressSettings {
    pub(super) fn allows(&self, method: &Method) -> bool {
        method == Method::POST || self.handshakes.iter().any(|handshake| handshake.method == method)
    }

    pub(super) fn decide(&self, request: &Parts, body: Bytes, now: Timestamp) -> Decision {
        let delivery = Delivery::new(request, body, self.mapping.converts_forms);
        self.decide_or_reject(&request.method, &delivery, now)
            .unwrap_or_else(|rejection| Decision::Reject(rejection, self.rejected.render(&delivery.whole(), None)))
    }

    fn decide_or_reject(
        &self,
        method: &Method,
        delivery: &Delivery<'_>,
        now: Timestamp,
    ) -> Result<Decision, Rejection> {
        let request = delivery.whole();
        let verified = authenticate(&self.verifiers, delivery, &self.split, now);
        let is_reachable = |handshake: &&Handshake| {
            // Skipping the others keeps the body of an unauthenticated POST from being parsed for nothing.
            verified.is_ok() || method != Method::POST || !matches!(handshake.guard, Guard::Verify)
        };
        if let Some(handshake) = self.handshakes.iter().filter(is_reachable).find(|it| it.matches(method, &request)) {
            let signer = match &handshake.guard {
                Guard::Open => None,
                Guard::Verify => verified?,
                Guard::Token(source, key) => {
                    source.verify(std::slice::from_ref(key), &request)?;
                    None
                }
            };
            return Ok(Decision::Handshake(handshake.reply.render(&request, signer).apply_to(Response::default())));
        }
        if method != Method::POST {
            return Ok(Decision::UnknownHandshake);
        }
        verified?;
        if let Some(challenge) = request.select(&self.challenge_from) {
            return Ok(Decision::Handshake(challenge.into_response()));
        }
        Ok(match self.extract_events(delivery) {
            Ok(events) => Decision::Store(events, self.accepted.render(&request, None)),
            Err(cause) => Decision::TooLarge(cause),
        })
    }

    fn extract_events(&self, delivery: &Delivery<'_>) -> Result<Events, BatchTooLarge> {
        let limit = self.max_body_bytes + MAX_BATCH_GROWTH;
        let mut events = Events::default();
        let mut size = 0;
        for event in self.split.events(delivery)? {
            let extracted = match self.mapping.extract(&self.name, &event) {
                Ok(extracted) => extracted,
                Err(reason) => {
                    events.ignored.push(reason);
                    continue;
                }
            };
            size += extracted.size;
            if size > limit {
                return Err(BatchTooLarge::Bytes { limit });
            }
            if !extracted.missing.is_empty() && events.first_incomplete.is_none() {
                events.first_incomplete = extracted.message.message_id.as_ref().map(ToString::to_string);
            }
            events.missing.extend(extracted.missing);
            events.messages.push(extracted.message);
        }
        Ok(events)
    }
}

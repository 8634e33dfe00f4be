//! Answers the jobs of service handlers with the results that a scenario states.

use serde_json::Value;
use sprag_core::{ids::HandlerName, message::Body};
use sprag_replay::stub::Json;
use sprag_runtime::RunInput;

use crate::{effects, matching, service_stub::ServiceStub};

fn matches(stub: &ServiceStub, handler: &HandlerName, input: &RunInput) -> bool {
    let mut aliases = input.decoded.event_types.iter().chain([&input.event_type]);
    let session = input.session.as_ref().map(|session| session.as_str());
    let has_body = |body: &Json| matching::matches(&effects::decode(body.text().as_bytes()), &body_of(input));
    stub.times != Some(0)
        && stub.handler.as_ref().is_none_or(|name| name.get_ref() == handler.as_str())
        && (stub.event_type == "*" || aliases.any(|alias| alias.as_str() == stub.event_type))
        && stub.session.as_deref().is_none_or(|own| session == Some(own))
        && stub.body.as_ref().is_none_or(has_body)
}

fn body_of(input: &RunInput) -> Value {
    match (&input.decoded.payload, &input.message.body) {
        (Some(bytes), _) | (None, Body::Data(bytes)) => effects::decode(bytes),
        (None, _) => Value::Null,
    }
}

/// The fake of every service's application.
#[derive(Default)]
pub(crate) struct FakeServices {
    pub stubs: Vec<ServiceStub>,
    /// The first job that no stub matched.
    pub unmatched: Option<String>,
}

impl FakeServices {
    /// Uses the first stub that matches and has a use left, and returns its result as JSON.
    pub(crate) fn answer(&mut self, handler: &HandlerName, input: &RunInput) -> Option<String> {
        let Some(stub) = self.stubs.iter_mut().find(|stub| matches(stub, handler, input)) else {
            let job = || format!("{} for {handler}, with the body {}", input.event_type, body_of(input));
            self.unmatched.get_or_insert_with(job);
            return None;
        };
        stub.times = stub.times.map(|times| times - 1);
        Some(stub.to_protocol().to_string())
    }
}

//! One span, named and described by OpenTelemetry's messaging conventions, and the context that messages carry.

use std::{borrow::Cow, time::SystemTime};

use opentelemetry::{
    Context, InstrumentationScope, KeyValue,
    propagation::{Extractor, TextMapPropagator as _},
    trace::{Event, Link, SpanContext, SpanId, SpanKind, Status, TraceContextExt as _},
};
use opentelemetry_sdk::{
    propagation::TraceContextPropagator,
    trace::{SpanData, SpanEvents, SpanLinks},
};
use sprag_core::{ids::EntityName, message::Message};
use sprag_worker::{handlers::TriedStep, trace::Trace};

use super::settings::{Broker, destination};

/// Characters of an error's text on a span; the event's history has all of it.
const LONGEST_TEXT: usize = 1_000;

pub(super) fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + sprag_clock::since_epoch()
}

/// A span that has no end yet.
pub(super) struct Begun {
    pub(super) context: SpanContext,
    pub(super) parent: Option<SpanContext>,
    pub(super) links: Vec<SpanContext>,
    pub(super) attributes: Vec<KeyValue>,
    kind: SpanKind,
    name: Cow<'static, str>,
    /// The type of its operation, after which what goes wrong in it is called.
    operation: &'static str,
    at: SystemTime,
    exception: Option<Event>,
    status: Status,
}

impl Begun {
    /// `operation`: its name and its type.
    pub(super) fn new(
        context: SpanContext,
        kind: SpanKind,
        broker: &Broker,
        operation: (&'static str, &'static str),
        entity: &EntityName,
    ) -> Self {
        let (destination, subscription) = destination(entity);
        let mut attributes = Vec::with_capacity(24);
        attributes.extend([
            KeyValue::new("messaging.system", broker.system),
            KeyValue::new("messaging.operation.name", operation.0),
            KeyValue::new("messaging.operation.type", operation.1),
            KeyValue::new("messaging.destination.name", destination.to_owned()),
        ]);
        let subscription = subscription.map(str::to_owned);
        attributes.extend(subscription.map(|it| KeyValue::new("messaging.destination.subscription.name", it)));
        if let Some(server) = &broker.server {
            attributes.push(KeyValue::new("server.address", server.address.clone()));
            attributes.push(KeyValue::new("server.port", i64::from(server.port)));
        }
        Self {
            context,
            parent: None,
            links: Vec::new(),
            attributes,
            kind,
            name: format!("{} {destination}", operation.0).into(),
            operation: operation.1,
            at: now(),
            exception: None,
            status: Status::Unset,
        }
    }

    /// The span of a try.
    pub(super) fn of_step(context: SpanContext, step: TriedStep) -> Self {
        let attributes = vec![
            KeyValue::new("sprag.workflow.type", step.workflow.to_string()),
            KeyValue::new("sprag.workflow.try", i64::from(step.number)),
        ];
        let mut span = Self {
            context,
            parent: None,
            links: Vec::new(),
            attributes,
            kind: SpanKind::Internal,
            name: step.name.into(),
            operation: "process",
            at: now() - step.ended.elapsed() - step.took,
            exception: None,
            status: Status::Unset,
        };
        if let Some(error) = &step.error {
            span.fails("step-failed", error);
        }
        span
    }

    pub(super) fn below(self, parent: Option<SpanContext>) -> Self {
        Self { parent, ..self }
    }

    /// It did not begin just now.
    pub(super) fn since(self, at: SystemTime) -> Self {
        Self { at, ..self }
    }

    /// Which message it is about.
    pub(super) fn about(mut self, message: &Message) -> Self {
        let mut add = |name: &'static str, value: Option<&str>| {
            self.attributes.extend(value.map(|value| KeyValue::new(name, value.to_owned())));
        };
        add("messaging.message.id", message.message_id.as_ref().map(|id| id.as_str()));
        add("messaging.message.conversation_id", message.correlation_id.as_deref());
        add("sprag.session.id", message.session_id.as_ref().map(|id| id.as_str()));
        self
    }

    pub(super) fn fails(&mut self, kind: &str, why: &str) {
        let text = why.char_indices().nth(LONGEST_TEXT).map_or(why.to_owned(), |(at, _)| format!("{}…", &why[..at]));
        self.attributes.push(KeyValue::new("error.type", kind.to_owned()));
        let about =
            vec![KeyValue::new("exception.type", kind.to_owned()), KeyValue::new("exception.message", text.clone())];
        let name = format!("messaging.{}.exception", self.operation);
        self.exception = Some(Event::new(name, now(), about, 0));
        self.status = Status::error(text);
    }

    pub(super) fn end(self, scope: InstrumentationScope) -> SpanData {
        let Self { context, parent, links: others, mut attributes, kind, name, at, exception, status, .. } = self;
        // A collector refuses a whole batch of spans if one sender's id makes it too large.
        for attribute in &mut attributes {
            if let opentelemetry::Value::String(text) = &attribute.value
                && let std::borrow::Cow::Owned(short) = sprag_core::excerpt::excerpt(text.as_str(), 4 * LONGEST_TEXT)
            {
                attribute.value = short.into();
            }
        }
        let mut links = SpanLinks::default();
        links.links.extend(others.into_iter().map(Link::with_context));
        let mut events = SpanEvents::default();
        events.events.extend(exception);
        SpanData {
            span_context: context,
            parent_span_id: parent.as_ref().map_or(SpanId::INVALID, SpanContext::span_id),
            parent_span_is_remote: parent.as_ref().is_some_and(SpanContext::is_remote),
            span_kind: kind,
            name,
            start_time: at,
            end_time: now().max(at),
            attributes,
            dropped_attributes_count: 0,
            events,
            links,
            status,
            instrumentation_scope: scope,
        }
    }
}

/// What a message carries, for the propagator.
struct Carried<'a>(Option<&'a Trace>);

impl Extractor for Carried<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        match key {
            "traceparent" => self.0.map(|trace| trace.traceparent.as_str()),
            "tracestate" => self.0.and_then(|trace| trace.tracestate.as_deref()),
            _ => None,
        }
    }

    fn keys(&self) -> Vec<&str> {
        vec!["traceparent", "tracestate"]
    }
}

pub(super) fn read(trace: Option<&Trace>) -> Context {
    TraceContextPropagator::new().extract_with_context(&Context::new(), &Carried(trace))
}

pub(super) fn carried_by(message: &Message) -> Context {
    read(message.trace().as_ref())
}

/// None: nothing is carried, or nothing that can be read.
pub(super) fn valid(carried: &Context) -> Option<SpanContext> {
    Some(carried.span().span_context().clone()).filter(SpanContext::is_valid)
}

pub(super) fn to_carry(context: &SpanContext) -> Trace {
    let state = context.trace_state().header();
    Trace {
        traceparent: format!("00-{}-{}-{:02x}", context.trace_id(), context.span_id(), context.trace_flags()),
        tracestate: (!state.is_empty()).then_some(state),
    }
}

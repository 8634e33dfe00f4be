//! Spans of what the worker says; `docs/reference/metrics.md` lists them, and `span` names and describes one.
//!
//! A delivery is one span, `process`; below it are one for each message that leaves with its commit, and one for what settles it: the commit, or that it is
//! given back. It continues the trace of its message. What comes again because somebody or something let it (a drain, an operator's action, a deadline)
//! begins a trace of its own that is linked to the message's: days may lie between them.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use opentelemetry::{
    Context, InstrumentationScope, KeyValue,
    trace::{SpanContext, SpanKind, TraceContextExt as _, TraceFlags, TraceState},
};
use opentelemetry_sdk::trace::{IdGenerator as _, RandomIdGenerator, Sampler, SamplingDecision, ShouldSample as _};
use parking_lot::Mutex;
use sprag_core::{
    effect::{Commit, Effect, HistoryKind, StoreWrite},
    ids::{EndpointName, EntityName, EventId},
    machine::Arrival,
    message::{Delivery, Message, MessageType, Origin},
    outcome::Outcome,
    session_state::SessionState,
};
use sprag_worker::{
    handlers::RunSummary,
    trace::{Ending, Stopped, Trace, TracedEndpoint, Tracer, Trail, settlement},
};

use super::{
    queue::Queue,
    settings::{Broker, Settings},
    span::{Begun, carried_by, now, read, to_carry, valid},
};

pub(super) struct Spans(Arc<Inner>);

struct Inner {
    queue: Queue,
    sampler: Sampler,
    ids: RandomIdGenerator,
    scope: InstrumentationScope,
    settings: Arc<Settings>,
}

impl Spans {
    pub(super) fn new(queue: Queue, sampler: Sampler, settings: Arc<Settings>, version: &'static str) -> Self {
        let scope = InstrumentationScope::builder("sprag").with_version(version).build();
        Self(Arc::new(Inner { queue, sampler, ids: RandomIdGenerator::default(), scope, settings }))
    }

    /// Sends what waits. False when that was not over in time.
    pub(super) fn end(&self, within: Duration) -> bool {
        self.0.queue.end(within)
    }
}

impl Inner {
    fn end(&self, begun: Begun) {
        self.queue.put(begun.end(self.scope.clone()));
    }

    /// Called once what the spans are about is over.
    fn ending(self: &Arc<Self>, begun: Vec<Begun>) -> Option<Ending> {
        if begun.is_empty() {
            return None;
        }
        let of = Arc::clone(self);
        Some(Box::new(move |took, failure| {
            let at = now() - took;
            for mut span in begun {
                if let Some(Stopped { kind, text }) = failure {
                    span.fails(kind, text);
                }
                of.end(span.since(at));
            }
        }))
    }

    /// A span that follows from what is carried: in its trace, or in a new one. Whether it is kept is decided where the carried trace began.
    fn follow(&self, carried: &Context, continues: bool) -> SpanContext {
        let before = carried.span().span_context().clone();
        let continues = continues && before.is_valid();
        let trace_id = if continues { before.trace_id() } else { self.ids.new_trace_id() };
        let carried = before.is_valid().then_some(carried);
        let decided = self.sampler.should_sample(carried, trace_id, "", &SpanKind::Consumer, &[], &[]).decision;
        let flags = TraceFlags::default().with_sampled(decided == SamplingDecision::RecordAndSample);
        let state = if continues { before.trace_state().clone() } else { TraceState::default() };
        SpanContext::new(trace_id, self.ids.new_span_id(), flags, false, state)
    }

    fn below(&self, parent: &SpanContext) -> SpanContext {
        let state = parent.trace_state().clone();
        SpanContext::new(parent.trace_id(), self.ids.new_span_id(), parent.trace_flags(), false, state)
    }
}

/// What a message's leaving is called, where it does not wait in an outbox first.
fn sending(message: &Message) -> &'static str {
    if message.scheduled_for.is_some() { "schedule" } else { "send" }
}

/// Why a delivery is none of a message that has just come. None: it is.
fn replay(arrival: &Arrival) -> Option<&'static str> {
    Some(match arrival.kind {
        MessageType::Event | MessageType::DrainTrigger if arrival.origin == Origin::Parked => "drain",
        MessageType::Event | MessageType::DrainTrigger => return None,
        MessageType::Retry => "retry",
        MessageType::Resubmission => "resubmission",
        MessageType::Skip => "skip",
        MessageType::SkipSession => "skip-session",
        MessageType::MendSession => "mend-session",
        MessageType::HandoffCompleted => "handoff-completed",
        MessageType::HandoffFailed => "handoff-failed",
        MessageType::HandoffExpired => "handoff-deadline",
    })
}

impl Tracer for Spans {
    fn receives(&self, endpoint: &TracedEndpoint, deliveries: &[Delivery], began: SystemTime) {
        let carried: Vec<Context> = deliveries.iter().map(|delivery| carried_by(&delivery.message)).collect();
        let (context, parent, links) = match &carried[..] {
            // Its trace begins with its `process`.
            [one] if valid(one).is_none() => return,
            [one] => (self.0.follow(one, true), valid(one), Vec::new()),
            many => {
                let kept = many.iter().find(|it| it.span().span_context().is_sampled()).or(many.first());
                let Some(kept) = kept else { return };
                (self.0.follow(kept, false), None, many.iter().filter_map(valid).collect())
            }
        };
        if !context.is_sampled() {
            return;
        }
        let broker = self.0.settings.broker(endpoint.name.as_str());
        let mut begun = Begun::new(context, SpanKind::Client, &broker, ("receive", "receive"), &endpoint.source)
            .below(parent)
            .since(began);
        begun.links = links;
        begun.attributes.push(KeyValue::new("sprag.endpoint", endpoint.name.to_string()));
        begun = match deliveries {
            [one] => begun.about(&one.message),
            many => {
                let count = i64::try_from(many.len()).unwrap_or(i64::MAX);
                begun.attributes.push(KeyValue::new("messaging.batch.message_count", count));
                begun
            }
        };
        self.0.end(begun);
    }

    fn takes(&self, endpoint: &TracedEndpoint, delivery: &Delivery, arrival: &Arrival) -> Option<Box<dyn Trail>> {
        // The host's own reminder to look at a session.
        if arrival.kind == MessageType::DrainTrigger {
            return None;
        }
        let replay = replay(arrival);
        // A retry is the policy's, soon after, and belongs to the same story.
        let continues = matches!(replay, None | Some("retry"));
        let carried = read(arrival.decoded.trace.clone().or_else(|| arrival.message.trace()).as_ref());
        let way = Way {
            of: Arc::clone(&self.0),
            broker: self.0.settings.broker(endpoint.name.as_str()),
            source: endpoint.source.clone(),
            has_outbox: self.0.settings.with_outbox.contains(&endpoint.name),
            context: self.0.follow(&carried, continues),
            facts: Mutex::default(),
        };
        if way.context.is_sampled() {
            let before = valid(&carried);
            let (parent, link) = if continues { (before, None) } else { (None, before) };
            let context = way.context.clone();
            let operation = ("process", "process");
            let mut begun = Begun::new(context, SpanKind::Consumer, &way.broker, operation, &endpoint.source)
                .below(parent)
                .about(&arrival.message);
            begun.links.extend(link);
            let enqueued = arrival.enqueued_at.0.div_euclid(1_000);
            begun.attributes.extend([
                KeyValue::new("messaging.servicebus.message.delivery_count", i64::from(delivery.delivery_count)),
                KeyValue::new("messaging.servicebus.message.enqueued_time", enqueued),
                KeyValue::new("sprag.endpoint", endpoint.name.to_string()),
                KeyValue::new("sprag.event.id", arrival.event_id.to_string()),
                KeyValue::new("sprag.event.type", arrival.event_type.to_string()),
            ]);
            if let Some(replay) = replay {
                begun.attributes.push(KeyValue::new("sprag.replay", replay));
                let of = arrival.source_id().map(|id| KeyValue::new("sprag.replay_of", id.to_string()));
                begun.attributes.extend(of);
            }
            let mut facts = way.facts.lock();
            facts.span = Some(begun);
            facts.inbox = endpoint.has_inbox.then_some(match arrival.unusable {
                Some(_) => "bypassed",
                None => "new",
            });
        }
        Some(Box::new(way))
    }

    fn relays(&self, endpoint: &EndpointName, entity: &EntityName, message: &Message) -> Option<Ending> {
        let carried = carried_by(message);
        let context = self.0.follow(&carried, true);
        if !context.is_sampled() {
            return None;
        }
        let broker = self.0.settings.broker(endpoint.as_str());
        let mut begun = Begun::new(context, SpanKind::Client, &broker, ("send", "send"), entity)
            .below(valid(&carried))
            .about(message);
        begun.attributes.push(KeyValue::new("sprag.endpoint", endpoint.to_string()));
        self.0.ending(vec![begun])
    }

    fn sends(
        &self,
        endpoint: Option<&EndpointName>,
        entity: &EntityName,
        messages: &mut [Message],
        within: Option<&Trace>,
    ) -> Option<Ending> {
        let within = read(within);
        let broker = self.0.settings.broker(endpoint.map_or("", |name| name.as_str()));
        let mut begun = Vec::new();
        for message in messages.iter_mut().filter(|message| message.trace().is_none()) {
            let context = self.0.follow(&within, true);
            message.set_trace(&to_carry(&context));
            if context.is_sampled() {
                let operation = (sending(message), "send");
                let mut span = Begun::new(context, SpanKind::Producer, &broker, operation, entity)
                    .below(valid(&within))
                    .about(message);
                span.attributes.push(KeyValue::new("sprag.event.type", message.event_type().to_string()));
                begun.push(span);
            }
        }
        self.0.ending(begun)
    }
}

/// One delivery on its way.
struct Way {
    of: Arc<Inner>,
    broker: Broker,
    source: EntityName,
    /// Messages wait there for the relay, which sends them: with the commit they are only created.
    has_outbox: bool,
    context: SpanContext,
    facts: Mutex<Facts>,
}

#[derive(Default)]
struct Facts {
    /// None: this trace is not kept, and nothing is noted.
    span: Option<Begun>,
    inbox: Option<&'static str>,
    run: Option<Ran>,
    /// What is being committed.
    settles: Option<Begun>,
    leaving: Vec<Begun>,
    /// What the delivery led to.
    outcome: Option<&'static str>,
    blocked_by: Option<EventId>,
    parked_as: Option<u32>,
    error: Option<(String, String)>,
    /// Something was done about the delivery: it leaves a span.
    is_over: bool,
    is_put_back: bool,
}

struct Ran {
    handler: String,
    digest: String,
    attempt: u32,
    took: Duration,
}

impl Way {
    /// A span of a message that leaves, and names it, unless the message has a context of its own: another one than its handler was given.
    fn leaves(&self, operation: (&'static str, &'static str), entity: &EntityName, message: &mut Message) -> Begun {
        let context = self.of.below(&self.context);
        let ours = self.context.span_id();
        let theirs = valid(&carried_by(message)).filter(|theirs| theirs.span_id() != ours);
        let kind = match theirs {
            Some(_) => SpanKind::Client,
            None => {
                message.set_trace(&to_carry(&context));
                SpanKind::Producer
            }
        };
        let mut begun =
            Begun::new(context, kind, &self.broker, operation, entity).below(Some(self.context.clone())).about(message);
        begun.links.extend(theirs);
        begun.attributes.push(KeyValue::new("sprag.event.type", message.event_type().to_string()));
        begun
    }

    fn settles(&self, name: &'static str) -> Begun {
        let context = self.of.below(&self.context);
        let mut begun = Begun::new(context, SpanKind::Client, &self.broker, (name, "settle"), &self.source)
            .below(Some(self.context.clone()));
        begun.attributes.push(KeyValue::new("messaging.servicebus.disposition_status", name));
        begun
    }
}

impl Facts {
    fn decides(&mut self, state: &SessionState, write: &StoreWrite) {
        if write.history.as_ref().is_some_and(|line| line.kind == HistoryKind::Duplicate) {
            self.is_duplicate();
        } else if let Some(outcome) = &write.outcome {
            self.outcome = Some(outcome.outcome.name());
            self.error = outcome.error.as_ref().map(|error| (error.kind.clone(), error.text.clone()));
            if outcome.outcome == Outcome::Deferred {
                self.blocked_by = state.block.as_ref().map(|block| block.event_id.clone());
            }
        }
    }

    fn is_duplicate(&mut self) {
        self.outcome = Some("duplicate");
        self.inbox = self.inbox.map(|_| "duplicate");
        self.error = None;
    }
}

impl Trail for Way {
    fn context(&self) -> Trace {
        to_carry(&self.context)
    }

    fn has_run(&self, run: &RunSummary, attempt: u32, took: Duration) {
        let mut facts = self.facts.lock();
        if facts.span.is_some() {
            for step in run.steps.iter().cloned() {
                let took = step.took;
                let begun = Begun::of_step(self.of.below(&self.context), step).below(Some(self.context.clone()));
                let mut span = begun.end(self.of.scope.clone());
                span.end_time = span.start_time + took;
                self.of.queue.put(span);
            }
            let handler = run.handler.to_string();
            let digest = run.digest.to_string();
            facts.run = Some(Ran { handler, digest, attempt, took });
        }
    }

    fn commits(&self, endpoint: &TracedEndpoint, state: &SessionState, commit: &mut Commit) {
        let mut facts = self.facts.lock();
        if facts.span.is_none() {
            // Whoever gets them is told that the trace is not kept.
            let ours = to_carry(&self.context);
            let stores = commit.effects.iter_mut().filter_map(|effect| match effect {
                Effect::Store(write) => Some(write),
                _ => None,
            });
            let messages = stores.flat_map(|write| &mut write.unit.outgoing).map(|outgoing| &mut outgoing.message);
            messages.filter(|message| message.trace().as_ref() == Some(&ours)).for_each(|it| it.set_trace(&ours));
            return;
        }
        facts.error = None;
        let settlement = settlement(endpoint, commit);
        for effect in &mut commit.effects {
            match effect {
                Effect::Store(write) => {
                    facts.decides(state, write);
                    for outgoing in &mut write.unit.outgoing {
                        let operation = match self.has_outbox {
                            true => ("create", "create"),
                            false => (sending(&outgoing.message), "send"),
                        };
                        facts.leaving.push(self.leaves(operation, &outgoing.entity, &mut outgoing.message));
                    }
                    // Who looks at the event later finds this trace, and a resubmission is linked to it.
                    let kept = write.outcome.as_mut().and_then(|outcome| outcome.keep.as_mut());
                    if let Some(kept) = kept.filter(|kept| kept.trace().is_none()) {
                        kept.set_trace(&to_carry(&self.context));
                    }
                }
                // The host's own reminder is no message of anybody's.
                Effect::Enqueue(message) if message.message_type() != MessageType::DrainTrigger => {
                    let operation = (sending(message), "send");
                    facts.leaving.push(self.leaves(operation, &self.source, message));
                }
                Effect::Park { sequence, copy } => {
                    facts.parked_as = Some(*sequence);
                    if let Some(beside) = &endpoint.parks_in {
                        facts.leaving.push(self.leaves(("send", "send"), beside, copy));
                    }
                }
                Effect::Enqueue(_)
                | Effect::DeadLetter { .. }
                | Effect::CancelScheduled(_)
                | Effect::SetState(_)
                | Effect::Complete => {}
            }
        }
        facts.settles = settlement.map(|settlement| self.settles(settlement));
    }

    fn has_committed(&self, failure: Option<Stopped<'_>>) {
        let mut facts = self.facts.lock();
        // What did not leave has no span; what it carries is made anew with the next run.
        facts.is_over = true;
        let leaving = std::mem::take(&mut facts.leaving);
        let settles = facts.settles.take();
        if let Some(Stopped { kind, text }) = failure {
            facts.outcome = None;
            facts.error = Some((kind.to_owned(), text.to_owned()));
        }
        drop(facts);
        if failure.is_none() {
            leaving.into_iter().for_each(|span| self.of.end(span));
        }
        if let Some(mut settles) = settles {
            if let Some(Stopped { kind, text }) = failure {
                settles.fails(kind, text);
            }
            self.of.end(settles);
        }
    }

    fn was_decided(&self) {
        let mut facts = self.facts.lock();
        facts.leaving.clear();
        facts.is_duplicate();
    }

    fn puts_back(&self, why: &str) {
        let mut facts = self.facts.lock();
        (facts.is_over, facts.is_put_back) = (true, true);
        facts.outcome = Some("put-back");
        facts.error.get_or_insert_with(|| ("transient".to_owned(), why.to_owned()));
    }

    fn ends(self: Box<Self>) -> Option<Ending> {
        let facts = std::mem::take(&mut *self.facts.lock());
        let Facts { span, inbox, run, outcome, blocked_by, parked_as, error, is_over: true, is_put_back, .. } = facts
        else {
            return None;
        };
        let mut span = span?;
        let attributes = &mut span.attributes;
        if let Some(Ran { handler, digest, attempt, took }) = run {
            attributes.extend([
                KeyValue::new("sprag.handler", handler),
                KeyValue::new("sprag.handler.digest", digest),
                KeyValue::new("sprag.attempt", i64::from(attempt)),
                KeyValue::new("sprag.run.duration", took.as_secs_f64()),
            ]);
        }
        attributes.extend(outcome.map(|it| KeyValue::new("sprag.outcome", it)));
        attributes.extend(inbox.map(|it| KeyValue::new("sprag.inbox.outcome", it)));
        attributes.extend(blocked_by.map(|it| KeyValue::new("sprag.blocked_by", it.to_string())));
        attributes.extend(parked_as.map(|it| KeyValue::new("sprag.parked.sequence", i64::from(it))));
        if let Some((kind, text)) = error {
            span.fails(&kind, &text);
        }
        self.of.end(span);
        self.of.ending(is_put_back.then(|| self.settles("abandon")).into_iter().collect())
    }
}

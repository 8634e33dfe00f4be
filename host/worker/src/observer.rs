//! Turns the steps of a message into counters, signals, spans, log lines and history notes.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

use sprag_core::{
    effect::{Commit, StoreWrite},
    machine::{self, Arrival},
    message::{Delivery, MessageType, Trace},
    session_state::SessionState,
};
use sprag_engine::{CommitError, Committed, Provenance, Written};
use tracing::{debug, warn};

use crate::{
    context::Step,
    dead_letters,
    endpoint::Endpoint,
    handlers::Handler,
    signal::{Counters, Signal, SignalKind, Told},
    trace::{self, Ending, Stopped, Trail},
};

pub(crate) fn fetched(endpoint: &Endpoint, deliveries: &[Delivery], took: Duration) {
    endpoint.signals.operated(&endpoint.config.name, "receive", took, None);
    if let Some(tracer) = endpoint.signals.tracer() {
        tracer.receives(&endpoint.traced, deliveries, SystemTime::now() - took);
    }
}

/// Once per delivery, when its turn has come.
pub(crate) fn received(endpoint: &Endpoint, arrival: &Arrival) {
    Counters::add(&endpoint.counters.received);
    endpoint.signals.received(&endpoint.config.name, arrival);
    if let Some(why) = arrival.unusable
        && endpoint.rules.inbox
        && arrival.kind == MessageType::Event
    {
        Counters::add(&endpoint.counters.bypasses);
        warn!(endpoint = %endpoint.config.name, place = %arrival.place, "{why}: the inbox cannot recognise a redelivery of it");
    }
}

/// Another delivery holds the message's lease for at most `left`.
pub(crate) fn in_progress(endpoint: &Endpoint, arrival: &Arrival, left: Duration) -> Step {
    Counters::add(&endpoint.counters.in_progress);
    let pause = left.max(endpoint.config.back_off);
    debug!(endpoint = %endpoint.config.name, event = %arrival.event_id, ?pause, "in progress elsewhere: released for redelivery");
    let text = "the event is in progress elsewhere";
    endpoint.counters.progress.record_release(endpoint.subject(arrival), text, pause);
    endpoint.signals.send(|| {
        let kind = SignalKind::PutBack { text: text.to_owned(), pause };
        Signal::about(kind, &endpoint.config.name, arrival)
    });
    Step::release(pause)
}

/// Wakes the relay for the published messages that the commit did not deliver itself.
pub(crate) fn published(endpoint: &Endpoint, count: u64, committed: Committed) {
    endpoint.counters.sent.fetch_add(committed.sent, Ordering::Relaxed);
    if count > committed.sent {
        endpoint.config.outbox.send_replace(());
    }
}

pub(crate) struct DeliveryObserver<'a> {
    endpoint: &'a Endpoint,
    span: Option<Box<dyn Trail>>,
    attempt: u32,
    run: Option<(Arc<dyn Handler>, Duration)>,
    commit: Option<CommitSummary>,
}

struct CommitSummary {
    signals: Told,
    settlement: &'static str,
    published: u64,
}

impl<'a> DeliveryObserver<'a> {
    pub(crate) fn new(endpoint: &'a Endpoint, delivery: &Delivery, arrival: &Arrival, attempt: u32) -> Self {
        let span = endpoint.signals.tracer().and_then(|tracer| tracer.takes(&endpoint.traced, delivery, arrival));
        Self { endpoint, span, attempt, run: None, commit: None }
    }

    pub(crate) fn trace(&self) -> Option<Trace> {
        self.span.as_ref().map(|span| span.context())
    }

    pub(crate) fn ran(&mut self, handler: &Arc<dyn Handler>, attempt: u32, took: Duration) {
        if let Some(span) = &self.span {
            span.has_run(&**handler, attempt, took);
        }
        (self.attempt, self.run) = (attempt, Some((Arc::clone(handler), took)));
    }

    fn run(&self) -> Option<(&Arc<dyn Handler>, Duration)> {
        self.run.as_ref().map(|(handler, took)| (handler, *took))
    }

    fn signal(&self, arrival: &Arrival, kind: SignalKind) {
        let Endpoint { signals, config, .. } = self.endpoint;
        signals.send(|| Signal::about(kind, &config.name, arrival).after(self.attempt, self.run()));
    }

    /// Also gives the commit's messages their trace context.
    pub(crate) fn committing(
        &mut self,
        arrival: &Arrival,
        before: &SessionState,
        after: &SessionState,
        commit: &mut Commit,
    ) {
        let Endpoint { signals, config, traced, .. } = self.endpoint;
        if let Some(span) = &self.span {
            span.commits(traced, before, commit);
        }
        let blocks = after.block.as_ref().filter(|block| !before.is_blocked_by(&block.event_id)).map(|it| it.kind);
        let published = commit.write().map_or(0, |write| write.unit.outgoing.len() as u64);
        self.commit = Some(CommitSummary {
            signals: Told::of(signals, &config.name, arrival, commit, blocks, self.attempt, self.run()),
            settlement: trace::settlement(traced, commit),
            published: published + u64::from(config.resolver.is_some()),
        });
    }

    /// Returns how many messages the commit may have published.
    pub(crate) fn committed(
        &mut self,
        arrival: &Arrival,
        result: &Result<Committed, CommitError>,
        took: Duration,
    ) -> u64 {
        let Endpoint { signals, config, counters, .. } = self.endpoint;
        let Some(summary) = self.commit.take() else { return 0 };
        if result.is_ok() {
            counters.progress.record_commit(|| self.endpoint.subject(arrival));
        }
        match result.as_ref().map(|committed| committed.written) {
            Ok(Written::Done) => summary.signals.tell(signals, counters),
            Ok(Written::AlreadyDecided) => {
                Counters::add(&counters.duplicates);
                Counters::add(&counters.duplicates_at_commit);
                self.span.iter().for_each(|span| span.was_decided());
                self.signal(arrival, SignalKind::DuplicateDetected);
                debug!(endpoint = %config.name, event = %arrival.event_id, "the message was already decided; this run's effects were discarded");
            }
            Err(_) => {}
        }
        let failure = result.as_ref().err().map(|error| (trace::kind(error), error.to_string()));
        signals.operated(&config.name, summary.settlement, took, failure.as_ref().map(|(kind, _)| *kind));
        if let Some(span) = &self.span {
            span.has_committed(failure.as_ref().map(|(kind, text)| Stopped { kind, text }));
        }
        summary.published
    }

    pub(crate) fn conflicted(&self) {
        Counters::add(&self.endpoint.counters.state_conflicts);
    }

    /// Shows operators an attempt that decided nothing. Best effort, because the store may be what failed.
    pub(crate) async fn note(&self, note: StoreWrite) {
        let Endpoint { config, counters, gate, .. } = self.endpoint;
        Counters::add(&counters.transient);
        if let Err(error) = config.store.write(&config.name, note).await {
            gate.log(&config.name, &error);
        }
    }

    pub(crate) fn put_back(&self, arrival: &Arrival, text: String, pause: Duration) {
        self.endpoint.counters.progress.record_release(self.endpoint.subject(arrival), &text, pause);
        self.span.iter().for_each(|span| span.puts_back(&text));
        self.signal(arrival, SignalKind::PutBack { text, pause });
    }

    /// Reports a commit that did not happen, or not whole. The redelivery finds out which.
    pub(crate) async fn not_committed(&self, arrival: &Arrival, provenance: Provenance, error: &CommitError) -> Step {
        let Endpoint { config, counters, gate, rules, .. } = self.endpoint;
        let (endpoint, event) = (&config.name, &arrival.event_id);
        if let CommitError::TooLarge(why) = error {
            warn!(%endpoint, %event, "no copy of the message can be sent to its own source: {why}");
            return Step::TooLarge(why.clone());
        }
        if provenance.counted_deliveries.is_some() && dead_letters::is_of_event(arrival) {
            self.note(machine::uncommitted_note(arrival, self.endpoint.now(), error.to_string())).await;
        }
        match error {
            CommitError::LockLost => {
                Counters::add(&counters.lock_lost);
                counters.progress.record_release(self.endpoint.subject(arrival), &error.to_string(), config.back_off);
                warn!(%endpoint, %event, "the lock was lost before the commit: nothing changed, and the message will be redelivered");
                return Step::LockLost;
            }
            CommitError::LeaseLost => {
                Counters::add(&counters.lease_lost);
                warn!(%endpoint, %event, "the lease was lost before the commit: nothing changed, and the message will be redelivered");
            }
            _ => {
                Counters::add(&counters.store_errors);
                gate.log(endpoint, error);
            }
        }
        let delay = machine::backoff_delay(rules, arrival.delivery_count);
        self.put_back(arrival, error.to_string(), delay);
        Step::release(delay)
    }

    /// Reports a store error that other requests do not get.
    pub(crate) fn failed_alone(&self, arrival: &Arrival, error: &CommitError, delay: Duration) -> Step {
        let Endpoint { config, counters, .. } = self.endpoint;
        Counters::add(&counters.store_errors);
        warn!(endpoint = %config.name, event = %arrival.event_id, %error, "store error for one message; trying it again");
        self.put_back(arrival, error.to_string(), delay);
        Step::release(delay)
    }

    /// For a message that is put back, returns the span of that settlement.
    pub(crate) fn end(self) -> Option<Ending> {
        self.span.and_then(|span| span.ends())
    }
}

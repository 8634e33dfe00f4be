//! Turns the steps of a message into counters, signals, spans, log lines and history notes.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, SystemTime},
};

use sprag_core::{
    effect::{Commit, Effect, HistoryKind, OutcomeWrite, StoreWrite},
    ids::HandlerName,
    machine::{self, Arrival},
    message::{Delivery, MessageType, Trace},
    outcome::{Failure, Outcome, clip},
    session_state::SessionState,
    time::Timestamp,
    workflow::{FAILING_TRIES, kind::STEP_FAILING},
};
use sprag_engine::{CommitError, Committed, Note, Provenance, Written};
use tracing::{debug, warn};

use crate::{
    context::{Incoming, Step},
    dead_letters,
    endpoint::Endpoint,
    fence::Fence,
    handlers::{RunSummary, TriedStep},
    inbox::identify::Identified,
    signal::{Counters, Signal, SignalKind},
    trace::{self, Ending, Stopped, Trail},
};

pub(crate) fn fetched(endpoint: &Endpoint, deliveries: &[Delivery], took: Duration) {
    endpoint.signals.operated(&endpoint.config.name, "receive", took, None);
    if let Some(tracer) = endpoint.signals.tracer() {
        tracer.receives(
            &endpoint.traced,
            deliveries,
            SystemTime::UNIX_EPOCH + sprag_clock::since_epoch().saturating_sub(took),
        );
    }
}

/// Reports a delivery the first time that its turn comes.
pub(crate) fn received(endpoint: &Endpoint, Incoming { arrival, is_reported, .. }: &Incoming) {
    if is_reported.swap(true, Ordering::Relaxed) {
        return;
    }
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

/// Another delivery holds the message's lease. This one waits for `wait` before it is redelivered.
pub(crate) fn in_progress(endpoint: &Endpoint, arrival: &Arrival, wait: Duration) -> Step {
    Counters::add(&endpoint.counters.in_progress);
    let pause = wait.max(endpoint.config.back_off);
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
    pub(crate) fence: Fence<'a>,
    pub(crate) arrival: &'a Arrival,
    pub(crate) provenance: Provenance,
    /// The event had no row when the store was asked.
    is_first: bool,
    /// A save has decided the event, and that has been reported.
    is_decided: bool,
    span: Option<Box<dyn Trail>>,
    attempt: u32,
    run: Option<(HandlerName, Duration)>,
    /// The failure of a step that keeps failing, and the delay before its next try. Its turn completes all the same.
    failing_step: Option<Box<(Failure, Duration)>>,
    commit: Option<CommitSummary<'a>>,
}

/// What to report once a commit has taken effect. It is gathered beforehand, because the engine consumes the commit.
struct CommitSummary<'a> {
    /// In both arrays, the first is for the outcome and the second for a new block.
    counters: [Option<&'a AtomicU64>; 2],
    signals: [Option<Signal>; 2],
    /// `None` for a save.
    settlement: Option<&'static str>,
    published: u64,
}

impl<'a> DeliveryObserver<'a> {
    pub(crate) fn new(
        endpoint: &'a Endpoint,
        fence: Fence<'a>,
        identified: &'a Identified,
        provenance: Provenance,
    ) -> Self {
        let Identified { arrival, answer, .. } = identified;
        let span = endpoint.signals.tracer().and_then(|tracer| tracer.takes(&endpoint.traced, fence.delivery, arrival));
        let attempt = answer.outcome.as_ref().map_or(0, |stored| stored.attempts);
        let is_first = machine::claims_event(arrival, answer);
        Self {
            endpoint,
            fence,
            arrival,
            provenance,
            is_first,
            is_decided: false,
            span,
            attempt,
            run: None,
            failing_step: None,
            commit: None,
        }
    }

    /// Hands the span and the pending report over, for a commit that happens later.
    pub(crate) fn take(&mut self) -> Self {
        Self {
            span: self.span.take(),
            run: self.run.take(),
            failing_step: self.failing_step.take(),
            commit: self.commit.take(),
            ..*self
        }
    }

    pub(crate) fn note_saved(&mut self) {
        (self.is_first, self.is_decided) = (false, true);
    }

    pub(crate) fn trace(&self) -> Option<Trace> {
        self.span.as_ref().map(|span| span.context())
    }

    pub(crate) fn ran(&mut self, run: &RunSummary, attempt: u32, took: Duration) {
        self.span.iter().for_each(|span| span.has_run(run, attempt, took));
        (self.attempt, self.run) = (attempt, Some((run.handler.clone(), took)));
        self.failing_step = None;
        if let Some(TriedStep { name, number, error: Some(error), retry_in: Some(retry_in), .. }) =
            run.steps.last().cloned()
            && number >= FAILING_TRIES
        {
            let failure = Failure::new(STEP_FAILING, clip(&format!("{name}: {error}")));
            self.attempt = number;
            self.failing_step = Some(Box::new((failure, retry_in)));
        }
    }

    fn signal(&self, kind: SignalKind) -> Signal {
        let (handler, took) = self.run.clone().unzip();
        Signal { handler, took, attempt: self.attempt, ..Signal::about(kind, &self.endpoint.config.name, self.arrival) }
    }

    /// Also gives the commit's messages their trace context.
    pub(crate) fn committing(&mut self, before: &SessionState, after: &SessionState, commit: &mut Commit) {
        let Endpoint { signals, config, counters, traced, .. } = self.endpoint;
        self.span.iter().for_each(|span| span.commits(traced, before, commit));
        let write = commit.write();
        let is_duplicate =
            write.and_then(|write| write.history.as_ref()).is_some_and(|line| line.kind == HistoryKind::Duplicate);
        let outcome = write.and_then(|write| write.outcome.as_ref()).filter(|_| !self.is_decided);
        let has_completed = outcome.is_some_and(|outcome| outcome.outcome == Outcome::Completed);
        let failing_step = self.failing_step.as_deref().filter(|_| has_completed);
        let counter = match outcome.map(|outcome| outcome.outcome) {
            _ if is_duplicate => Some(&counters.duplicates),
            _ if failing_step.is_some() => Some(&counters.failed),
            Some(Outcome::Failed | Outcome::DeadLettered) => Some(&counters.failed),
            Some(Outcome::Deferred) => Some(&counters.parked),
            Some(_) => Some(&counters.completed),
            None => None,
        };
        let block = after.block.as_ref().filter(|block| !before.is_blocked_by(&block.event_id));
        let mut kinds = [None, None];
        if signals.anyone() {
            let decided = outcome.filter(|_| !is_duplicate);
            let (error, retry_in) = (|| decided?.error.clone(), decided.and_then(|it| retry_in(commit, it)));
            kinds[0] = match (decided, failing_step) {
                (Some(_), Some((failure, delay))) => Some(SignalKind::Outcome {
                    outcome: Outcome::Failed,
                    reason: None,
                    reason_kind: None,
                    error: Some(failure.clone()),
                    retry_in: Some(*delay),
                }),
                (Some(it), None) => Some(SignalKind::Outcome {
                    outcome: it.outcome,
                    reason: it.reason.clone(),
                    reason_kind: it.reason_kind,
                    error: error(),
                    retry_in,
                }),
                (None, _) => is_duplicate.then_some(SignalKind::DuplicateDetected),
            };
            kinds[1] = block.map(|block| SignalKind::SessionBlocked { by: block.kind, error: error(), retry_in });
        }
        let event_id = outcome.map_or(&self.arrival.event_id, |outcome| &outcome.event_id);
        self.commit = Some(CommitSummary {
            counters: [counter, block.map(|_| &counters.blocked)],
            signals: kinds.map(|kind| kind.map(|kind| Signal { event_id: event_id.clone(), ..self.signal(kind) })),
            settlement: trace::settlement(traced, commit),
            published: write.map_or(0, |write| write.unit.outgoing.len() as u64) + u64::from(config.resolver.is_some()),
        });
    }

    /// Counts a message that was added to the commit after [`Self::committing`].
    pub(crate) fn count_added_message(&mut self) {
        if let Some(summary) = &mut self.commit {
            summary.published += 1;
        }
    }

    /// Returns how many messages the commit may have published.
    pub(crate) fn committed(&mut self, result: &Result<Committed, CommitError>, took: Duration) -> u64 {
        let (Endpoint { signals, config, counters, .. }, arrival) = (self.endpoint, self.arrival);
        let Some(summary) = self.commit.take() else { return 0 };
        if result.is_ok() {
            counters.progress.record_commit(|| self.endpoint.subject(arrival));
        }
        match result.as_ref().map(|committed| committed.written) {
            Ok(Written::Done) => {
                summary.counters.into_iter().flatten().for_each(Counters::add);
                // Observers compare it with this machine's clock.
                let skew = counters.clock_skew.load(Ordering::Relaxed);
                let enqueued_at = Timestamp(arrival.enqueued_at.0.saturating_sub(skew));
                summary.signals.into_iter().flatten().for_each(|signal| signals.tell(signal, Some(enqueued_at)));
            }
            Ok(Written::AlreadyDecided) => {
                Counters::add(&counters.duplicates);
                Counters::add(&counters.duplicates_at_commit);
                self.span.iter().for_each(|span| span.was_decided());
                signals.send(|| self.signal(SignalKind::DuplicateDetected));
                debug!(endpoint = %config.name, event = %arrival.event_id, "the message was already decided; this run's effects were discarded");
            }
            Err(_) => {}
        }
        let failure = result.as_ref().err().map(|error| (trace::kind(error), error.to_string()));
        if let Some(settlement) = summary.settlement {
            signals.operated(&config.name, settlement, took, failure.as_ref().map(|(kind, _)| *kind));
        }
        if let Some(span) = &self.span {
            span.has_committed(failure.as_ref().map(|(kind, text)| Stopped { kind, text }));
        }
        summary.published
    }

    pub(crate) fn conflicted(&self) {
        Counters::add(&self.endpoint.counters.state_conflicts);
    }

    /// Shows operators an attempt that decided nothing. Best effort, because the store may be what failed.
    ///
    /// An error is the step of a message that the claim no longer holds. Its result must not be reported either.
    pub(crate) async fn note(&self, note: StoreWrite) -> Result<(), Step> {
        let Endpoint { config, counters, gate, .. } = self.endpoint;
        Counters::add(&counters.transient);
        match self.fence.track(note).await {
            Ok(()) => {}
            Err(sprag_store::Error::Fenced) => return Err(Box::pin(self.lock_lost()).await),
            // Another message has decided the event meanwhile, so the note is out of date.
            Err(sprag_store::Error::StateConflict | sprag_store::Error::EventChanged) => {}
            Err(error) => gate.log(&config.name, &error),
        }
        Ok(())
    }

    /// Whether another host could take this delivery for a crash, unless the event's history explains it.
    fn needs_explanation(&self) -> bool {
        self.provenance.counted_deliveries.is_some() && dead_letters::is_of_event(self.arrival)
    }

    async fn lock_lost(&self) -> Step {
        let Endpoint { config, counters, gate, .. } = self.endpoint;
        let text = CommitError::LockLost.to_string();
        Counters::add(&counters.lock_lost);
        counters.progress.record_release(self.endpoint.subject(self.arrival), &text, config.back_off);
        warn!(endpoint = %config.name, event = %self.arrival.event_id, "the lock was lost before the commit: nothing changed, and the message will be redelivered unless it was erased");
        if self.needs_explanation()
            && let Some(line) =
                machine::uncommitted_note(self.arrival, self.is_first, self.endpoint.now(), text).history
            && let Err(error) = self.fence.note(Note::LostLock(line)).await
        {
            gate.log(&config.name, &error);
        }
        Step::LockLost
    }

    /// Like [`Self::put_back`], without a signal.
    pub(crate) fn keeps_waiting(&self, text: &str, pause: Duration) {
        self.endpoint.counters.progress.record_release(self.endpoint.subject(self.arrival), text, pause);
        self.span.iter().for_each(|span| span.puts_back(text));
    }

    pub(crate) fn put_back(&self, text: String, pause: Duration) {
        self.keeps_waiting(&text, pause);
        self.endpoint.signals.send(|| self.signal(SignalKind::PutBack { text, pause }));
    }

    /// Reports a commit that did not happen, or not whole. The redelivery finds out which.
    pub(crate) async fn not_committed(&self, error: &CommitError) -> Step {
        let Endpoint { config, counters, gate, rules, .. } = self.endpoint;
        let (endpoint, arrival, event) = (&config.name, self.arrival, &self.arrival.event_id);
        config.intake.source_error.notify_one();
        if let CommitError::TooLarge(why) = error {
            warn!(%endpoint, %event, "no copy of the message can be sent to its own source: {why}");
            return Step::TooLarge(why.clone());
        }
        if matches!(error, CommitError::LockLost) {
            return self.lock_lost().await;
        }
        if self.needs_explanation()
            && let Err(step) = self
                .note(machine::uncommitted_note(arrival, self.is_first, self.endpoint.now(), error.to_string()))
                .await
        {
            return step;
        }
        match error {
            CommitError::LeaseLost => {
                Counters::add(&counters.lease_lost);
                warn!(%endpoint, %event, "the lease was lost before the commit: nothing changed, and the message will be redelivered");
            }
            CommitError::Partial(_) | CommitError::Broker(_) => {
                Counters::add(&counters.store_errors);
                if let Some(suppressed) = self.endpoint.commit_warnings.admit() {
                    warn!(%endpoint, %event, %error, suppressed, "cannot finish a commit on the broker; retrying");
                }
            }
            _ => {
                Counters::add(&counters.store_errors);
                gate.log(endpoint, error);
            }
        }
        let delay = machine::backoff_delay(rules, arrival.delivery_count);
        self.put_back(error.to_string(), delay);
        Step::release(delay)
    }

    /// Reports a store error that other requests do not get.
    pub(crate) fn failed_alone(&self, error: &CommitError, delay: Duration) -> Step {
        let Endpoint { config, counters, .. } = self.endpoint;
        Counters::add(&counters.store_errors);
        warn!(endpoint = %config.name, event = %self.arrival.event_id, %error, "store error for one message; trying it again");
        self.put_back(error.to_string(), delay);
        Step::release(delay)
    }

    /// For a message that is put back, returns the span of that settlement.
    pub(crate) fn end(&mut self) -> Option<Ending> {
        self.span.take().and_then(|span| span.ends())
    }
}

fn retry_in(commit: &Commit, outcome: &OutcomeWrite) -> Option<Duration> {
    commit.effects.iter().find_map(|effect| match effect {
        Effect::Enqueue(message) if outcome.outcome == Outcome::Failed => {
            message.scheduled_for.map(|due| due.since(outcome.at))
        }
        _ => None,
    })
}

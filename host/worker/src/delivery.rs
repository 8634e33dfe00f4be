//! The way of one message: take its lease where there are leases, ask the store, decide, run, decide again, commit.

use std::{
    borrow::Cow,
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use sprag_core::{
    action::Action,
    effect::{Commit, Effect, HistoryKind, HistoryLine, StoreWrite},
    identity,
    machine::{self, Arrival, Claim, Concluded, Ended, Known, Next},
    message::{Delivery, MessageType, Origin},
    outcome::{Failure, kind},
    run::{End, UnitOfWork},
    session_state::SessionState,
    time::Timestamp,
};
use sprag_runtime::{RunInput, RunOutput, RunSql};
use sprag_store::Written;
use sprag_transport::{CommitError, Held, Session, Settlement};
use tokio::time::Instant;
use tracing::{debug, error, warn};

use crate::{
    config::EndpointConfig,
    dead_letters,
    endpoint::Endpoint,
    flight,
    handlers::{self, Handler, Resolved},
    identify::{self, Identified},
    intake::Pass,
    lease::{Lease, Taken},
    nimbus, outgoing,
    resolver::{self, Response},
    signal::{Counters, Signal, SignalKind, Told},
    sql::Transaction,
    suspects::{self, Crashes, RunPermit},
    trace::{self, Ending, Stopped, Trail},
};

/// A session's state as the loop carries it from delivery to delivery.
#[derive(Debug, Clone, Default)]
pub(crate) struct Live {
    pub(crate) state: SessionState,
    /// It differs from what the transport holds.
    pub(crate) changed: bool,
}

/// How far a delivery came.
pub(crate) enum Step {
    /// Decided and settled.
    Settled,
    /// It waits for its next try, and its session goes on. A parked copy is still to be released.
    Postponed,
    /// What is parked comes first; then the delivery is to be handled again.
    Drain,
    /// Undecided: it is to be settled like this, and its session to rest for so long.
    GiveBack { settlement: Settlement, pause: Duration },
    /// Nothing can be settled any more.
    LockLost,
}

/// Most repetitions of a run whose state had changed meanwhile (P4).
const MAX_CONFLICTS: u32 = 10;
/// Kind of the history line of a run whose commit did not happen.
const NOT_COMMITTED: &str = "not-committed";

/// Handles one delivery as far as it can be. `again`: it was looked at before, and what is parked came first. What is to be given back may come with who
/// is to be told how that went.
pub(crate) async fn handle(
    endpoint: &Endpoint,
    session: Option<&Arc<dyn Session>>,
    pass: &Pass,
    live: &mut Live,
    delivery: &Delivery,
    again: bool,
) -> (Step, Option<Ending>) {
    let arrival = Arrival::read(&endpoint.config.source, delivery, &endpoint.rules.seal, &endpoint.config.formats);
    if let Some(request) = nimbus::Request::recognize(&endpoint.config, &arrival, &live.state) {
        let held = Held { source: &endpoint.config.source, session, delivery };
        return (nimbus::handle(endpoint, request, held, &arrival, live).await, None);
    }
    let arrival = nimbus::trust_source_id(&endpoint.config, arrival);
    if !again {
        Counters::add(&endpoint.counters.received);
        endpoint.signals.received(&endpoint.config.name, &arrival);
    }
    if let Some(why) = arrival.unusable
        && endpoint.rules.inbox
        && arrival.kind == MessageType::Event
    {
        Counters::add(&endpoint.counters.bypasses);
        warn!(endpoint = %endpoint.config.name, place = %arrival.place, "{why}: the inbox cannot recognise a redelivery of it");
    }
    let too_large = OnceLock::new();
    let step = handle_once(endpoint, session, pass, live, delivery, &arrival, &too_large).await;
    match too_large.get() {
        None => step,
        // What is left is decided at once, with that in mind: a redelivery would only find it out again.
        Some(_) => handle_once(endpoint, session, pass, live, delivery, &arrival, &too_large).await,
    }
}

async fn handle_once(
    endpoint: &Endpoint,
    session: Option<&Arc<dyn Session>>,
    pass: &Pass,
    live: &mut Live,
    delivery: &Delivery,
    arrival: &Arrival,
    too_large: &OnceLock<String>,
) -> (Step, Option<Ending>) {
    let stopping = || (Step::GiveBack { settlement: Settlement::Release, pause: Duration::ZERO }, None);
    let mut arrival = Cow::Borrowed(arrival);
    let (lease, facts) = loop {
        let lease = match Lease::take(endpoint, &arrival).await {
            Taken::Lease(lease) => lease,
            Taken::InProgress { left } => return (in_progress(endpoint, &arrival, left), None),
            Taken::Stopping => return stopping(),
        };
        match ask(endpoint, &arrival, &live.state).await {
            Some(facts) if facts.identified.arrival.leased_as() == arrival.leased_as() => break (lease, facts),
            // The store knows the message by its transport id, so the lease has to be on that.
            Some(facts) => {
                lease.let_go().await;
                arrival = Cow::Owned(facts.identified.arrival);
            }
            None => {
                lease.let_go().await;
                return stopping();
            }
        }
    };
    let arrival = &facts.identified.arrival;
    let trail = endpoint.signals.tracer().and_then(|tracer| tracer.takes(&endpoint.config, delivery, arrival));
    let way = Way { endpoint, session, pass, delivery, arrival, lease: &lease, trail: trail.as_deref(), too_large };
    let step = handle_leased(&way, &facts, live).await;
    lease.let_go().await;
    (step, trail.and_then(|trail| trail.ends()))
}

/// Somebody else is at the event: this copy waits until the lease may have lapsed. It is never completed for that, since the other may fail, and
/// burns no delivery (`reference/nimbus-barewire.md` 5.2).
fn in_progress(endpoint: &Endpoint, arrival: &Arrival, left: Duration) -> Step {
    Counters::add(&endpoint.counters.in_progress);
    let pause = left.max(endpoint.config.back_off);
    debug!(endpoint = %endpoint.config.name, event = %arrival.event_id, ?pause, "in progress elsewhere: put back");
    endpoint.signals.send(|| {
        let kind = SignalKind::PutBack { text: "the event is in progress elsewhere".to_owned(), pause };
        Signal::about(kind, &endpoint.config.name, arrival)
    });
    Step::GiveBack { settlement: Settlement::Release, pause }
}

async fn handle_leased(way: &Way<'_>, facts: &Facts, live: &mut Live) -> Step {
    let Way { endpoint, arrival, lease, too_large, .. } = *way;
    let Facts { identified: Identified { answer, .. }, action, crashes, asked_at } = facts;
    if arrival.kind == MessageType::Event && live.state.is_blocked_by(&arrival.event_id) && answer.decision.is_none() {
        warn!(endpoint = %endpoint.config.name, event = %arrival.event_id, "a copy of the message that blocks its session is completed without a run");
    }
    let resolved = handlers::route(&*endpoint.handlers, &endpoint.config.name, &endpoint.config.formats, arrival);
    let known = Known {
        now: endpoint.now(),
        state: &live.state,
        state_changed: live.changed,
        answer,
        action: action.as_ref(),
        claim: match &resolved {
            Resolved::Handler(_) => Claim::Handler,
            Resolved::Nobody => Claim::Nobody,
            Resolved::NotReady => Claim::NotReady,
        },
        host_ended: crashes.count,
        lease: lease.known(),
        too_large: too_large.get().map(String::as_str),
    };
    let (step, after) = match (machine::decide(&endpoint.rules, arrival, &known), &resolved) {
        (Next::Commit(commit), _) => {
            let attempt = answer.outcome.as_ref().map_or(0, |stored| stored.attempts);
            match way.commit(&known, commit, attempt, None, None).await {
                Ok(after) => {
                    if let Err(error) =
                        endpoint.recorder.forget(&endpoint.config.name, suspects::flight_key(&endpoint.config, arrival))
                    {
                        warn!(%error, "the flight recorder could not be written");
                    }
                    (Step::Settled, Some(after))
                }
                Err(error) => (way.not_committed(error).await, None),
            }
        }
        (Next::Drain, _) => (Step::Drain, None),
        (Next::Run { attempt }, Resolved::Handler(handler)) => {
            let id = arrival.message_id.as_ref().map_or("", |id| id.as_str());
            debug!(endpoint = %endpoint.config.name, event = %arrival.event_id, id, asked_at = asked_at.0, "the store knows of no end of it: it runs");
            way.run(&known, handler, attempt, *crashes).await
        }
        // A machine that runs without a claim would be a fault of ours; the message waits for a handler either way.
        (Next::PutBack | Next::Run { .. }, _) => {
            (Step::GiveBack { settlement: Settlement::Release, pause: endpoint.config.back_off }, None)
        }
    };
    if let Some(after) = after {
        *live = after;
    }
    step
}

/// What the store and the flight recorder know about a delivery.
struct Facts {
    identified: Identified,
    action: Option<Action>,
    crashes: Crashes,
    asked_at: Timestamp,
}

/// What the store knows. Waits while the store cannot be reached: a failure is never an answer (spec 4). None when the host stops meanwhile.
async fn ask(endpoint: &Endpoint, arrival: &Arrival, state: &SessionState) -> Option<Facts> {
    let Endpoint { config, reservations, recorder, .. } = endpoint;
    loop {
        let asked = async {
            let asked_at = endpoint.now();
            let identified = identify::identify(config, reservations, arrival.clone(), state.block.as_ref()).await?;
            let action = match arrival.action {
                Some(id) => config.store.action(id).await?,
                None => None,
            };
            let crashes = suspects::count_crashes(config, recorder, &identified.arrival, &identified.answer).await?;
            Ok::<_, sprag_store::Error>(Facts { identified, action, crashes, asked_at })
        };
        match asked.await {
            Ok(known) => {
                endpoint.gate.works();
                return Some(known);
            }
            Err(error) => {
                Counters::add(&endpoint.counters.store_errors);
                if !endpoint.gate.failed(&endpoint.config.name, &error, endpoint.stop.clone()).await {
                    return None;
                }
            }
        }
    }
}

/// One delivery with all that its commits need.
struct Way<'a> {
    endpoint: &'a Endpoint,
    session: Option<&'a Arc<dyn Session>>,
    pass: &'a Pass,
    delivery: &'a Delivery,
    arrival: &'a Arrival,
    lease: &'a Lease,
    /// For spans, where somebody makes them.
    trail: Option<&'a dyn Trail>,
    /// Why the source takes no copy of the message, once that is known (A42).
    too_large: &'a OnceLock<String>,
}

impl Way<'_> {
    /// Runs the handler and commits what came of it.
    async fn run(
        &self,
        known: &Known<'_>,
        handler: &Arc<dyn Handler>,
        attempt: u32,
        crashes: Crashes,
    ) -> (Step, Option<Live>) {
        let Self { endpoint, arrival, .. } = self;
        let mut stop = endpoint.stop.clone();
        let permit = tokio::select! {
            biased;
            permit = endpoint.isolation.admit(crashes) => permit,
            _ = stop.wait_for(|stop| *stop) => return (Step::GiveBack { settlement: Settlement::Release, pause: Duration::ZERO }, None),
        };
        if matches!(permit, RunPermit::Alone { .. }) {
            let claims_event = machine::claims_event(arrival, known.answer);
            let note = StoreWrite { claims_event, ..suspects::isolation_note(arrival, endpoint.now()) };
            if let Err(error) = endpoint.config.store.write(&endpoint.config.name, note).await {
                return (self.not_committed(CommitError::Unavailable(error.to_string())).await, None);
            }
        }
        let noted = endpoint.recorder.begin(flight::Run {
            endpoint: &endpoint.config.name,
            sequence: suspects::flight_key(&endpoint.config, arrival),
            event_id: &arrival.event_id,
            message_id: arrival.message_id.as_ref(),
        });
        let noted = match noted {
            Ok(noted) => noted,
            Err(error) => {
                error!(%error, "the flight recorder cannot be written: the message waits");
                return (self.release(), None);
            }
        };
        self.pass.begins_run();
        let shown = endpoint.in_flight.enter(&endpoint.config.name, arrival);
        let (step, after) = self.run_until_committed(known, handler, attempt).await;
        drop(shown);
        let freed = match step {
            Step::Settled | Step::Postponed => endpoint.recorder.decided(noted),
            _ => endpoint.recorder.undecided(noted),
        };
        if let Err(error) = freed {
            warn!(%error, "the flight recorder could not be written: a run may be counted as ended with the process");
        }
        (step, after)
    }

    async fn run_until_committed(
        &self,
        known: &Known<'_>,
        handler: &Arc<dyn Handler>,
        attempt: u32,
    ) -> (Step, Option<Live>) {
        let Self { endpoint, arrival, .. } = self;
        for conflicts in 0.. {
            let started_at = endpoint.now();
            Counters::add(&endpoint.counters.runs);
            let transaction = self.transaction();
            let output = handler.run(self.input(attempt, transaction.clone())).await;
            let RunOutput { end, mut unit, took, store_failed, log_dropped } = output;
            if let Some(trail) = self.trail {
                trail.has_run(&**handler, attempt, took);
            }
            if log_dropped > 0 {
                warn!(handler = %handler.name(), event = %arrival.event_id, log_dropped, "log lines over the handler's limit were dropped");
            }
            if store_failed && let End::Transient { text, .. } = end {
                if let Some(transaction) = &transaction {
                    transaction.end();
                }
                // As a commit that could not be: an outage uses no deliveries up, however often one falls into a run (P22).
                return (self.not_committed(CommitError::Unavailable(text)).await, None);
            }
            let end = match end {
                End::Done | End::Handoff { .. } => match outgoing::prepare(endpoint, arrival, &mut unit.outgoing) {
                    Ok(()) => end,
                    Err(failure) => {
                        unit = UnitOfWork::default();
                        End::Failed { failure, retry_after: None }
                    }
                },
                end => end,
            };
            let end = if conflicts == MAX_CONFLICTS {
                End::transient(format!("what the run read was changed by others {MAX_CONFLICTS} times"))
            } else {
                end
            };
            let known = Known { now: endpoint.now(), ..known.clone() };
            let in_the_way = conflicts < MAX_CONFLICTS && transaction.as_ref().is_some_and(|it| it.had_conflict());
            if let Some(transaction) = &transaction {
                match matches!(end, End::Done | End::Handoff { .. }) && !in_the_way {
                    true => unit.transaction = transaction.id(),
                    // Before anything else is written: on the embedded engine it holds the writer.
                    false => transaction.end(),
                }
            }
            let concluded = match in_the_way {
                true => Err(CommitError::StateConflict),
                false => self.conclude(&known, handler, End::clone(&end), unit, attempt, started_at, took).await,
            };
            // What no write has ended has no effect, and lets go of its locks now. An instance that is kept would keep it, too.
            if let Some(transaction) = &transaction {
                transaction.end();
            }
            match concluded {
                Err(CommitError::StateConflict) => {
                    Counters::add(&endpoint.counters.state_conflicts);
                    // Those who want the same key step out of each other's way: up to 2, 4, 8 … 64 ms.
                    let most = Duration::from_millis(2 << conflicts.min(5));
                    tokio::time::sleep(most.mul_f64(random())).await;
                }
                Err(CommitError::Refused(text)) => {
                    let end = End::failed(kind::COMPONENT_ERROR, text);
                    return match self
                        .conclude(&known, handler, end, UnitOfWork::default(), attempt, started_at, took)
                        .await
                    {
                        Ok(done) => done,
                        Err(error) => (self.not_committed(error).await, None),
                    };
                }
                Err(error) => return (self.not_committed(error).await, None),
                Ok(done) => return done,
            }
        }
        unreachable!("the loop ends with the conflict limit's transient end, which commits nothing")
    }

    #[expect(clippy::too_many_arguments, reason = "the facts of one run, each used once")]
    async fn conclude(
        &self,
        known: &Known<'_>,
        handler: &Arc<dyn Handler>,
        end: End,
        unit: UnitOfWork,
        attempt: u32,
        started_at: Timestamp,
        took: Duration,
    ) -> Result<(Step, Option<Live>), CommitError> {
        let verdict = self.endpoint.config.intake.verdict(&end);
        let random = if matches!(end, End::Failed { .. }) { random() } else { 0.5 };
        let text = match &end {
            End::Transient { text, .. } => text.clone(),
            _ => String::new(),
        };
        let result = (end.clone(), took);
        let ended =
            Ended { end, unit, attempt, handler: handler.name(), digest: handler.digest(), started_at, took, random };
        match machine::conclude(&self.endpoint.rules, self.arrival, known, ended) {
            Concluded::Commit(commit) => {
                let after = self.commit(known, commit, attempt, Some((handler, took)), Some(result)).await?;
                self.endpoint.config.intake.record(self.pass, verdict);
                Ok((Step::Settled, Some(after)))
            }
            Concluded::PutBack { delay, note, postpone } => {
                self.note(*note).await;
                self.endpoint.config.intake.record(self.pass, verdict);
                let settlement = match self.arrival.origin {
                    Origin::Main => Settlement::Abandon,
                    // Parked copies burn no deliveries (P19).
                    Origin::Parked => Settlement::Release,
                };
                let step = Step::GiveBack { settlement, pause: delay };
                self.tell_put_back(&step, text, attempt, Some((handler, took)));
                let Some(commit) = postpone else { return Ok((step, None)) };
                let (state, changed) = machine::after_commit(known, self.arrival, &commit);
                match self.submit(commit).await {
                    Ok(_) => Ok((Step::Postponed, Some(Live { state, changed }))),
                    Err(error) => {
                        warn!(endpoint = %self.endpoint.config.name, event = %self.arrival.event_id, %error, "the next try could not be scheduled; the message will be redelivered");
                        Ok((step, None))
                    }
                }
            }
        }
    }

    async fn submit(&self, commit: Commit) -> Result<Written, CommitError> {
        let Self { endpoint, arrival, session, .. } = *self;
        // The committer deletes the stored decision by the delivery's message id, and decisions have the inbox's id.
        let mut delivery = Cow::Borrowed(self.delivery);
        let parks = commit.effects.iter().any(|effect| matches!(effect, Effect::Park { .. }));
        if arrival.message_id.is_some() && arrival.message_id != arrival.wire_id && !parks {
            let delivery = delivery.to_mut();
            delivery.id_assigned = false;
            Arc::make_mut(&mut delivery.message).message_id.clone_from(&arrival.message_id);
        }
        endpoint
            .config
            .committer
            .commit(Held { source: &endpoint.config.source, session, delivery: &delivery }, commit)
            .await
    }

    async fn commit(
        &self,
        known: &Known<'_>,
        mut commit: Commit,
        attempt: u32,
        run: Option<(&Arc<dyn Handler>, Duration)>,
        result: Option<(End, Duration)>,
    ) -> Result<Live, CommitError> {
        let config = &self.endpoint.config;
        let settlement = trace::settlement(config, &commit);
        if let Some(trail) = self.trail {
            trail.commits(config, known.state, &mut commit);
        }
        let began = Instant::now();
        let done = self.carry_out(known, commit, attempt, run, result).await;
        let failure = done.as_ref().err().map(|error| (trace::kind(error), error));
        self.endpoint.signals.operated(&config.name, settlement, began.elapsed(), failure.map(|(kind, _)| kind));
        if let Some(trail) = self.trail {
            let text = failure.map(|(_, error)| error.to_string());
            trail.has_committed(failure.zip(text.as_ref()).map(|((kind, _), text)| Stopped { kind, text }));
        }
        done
    }

    async fn carry_out(
        &self,
        known: &Known<'_>,
        commit: Commit,
        attempt: u32,
        run: Option<(&Arc<dyn Handler>, Duration)>,
        result: Option<(End, Duration)>,
    ) -> Result<Live, CommitError> {
        let endpoint = self.endpoint;
        let (state, changed) = machine::after_commit(known, self.arrival, &commit);
        let blocks = state.block.as_ref().filter(|block| !known.state.is_blocked_by(&block.event_id));
        let blocks = blocks.map(|block| block.kind);
        let told = Told::of(&endpoint.signals, &endpoint.config.name, self.arrival, &commit, blocks, attempt, run);
        let outgoing = commit.effects.iter().map(|effect| match effect {
            Effect::Store(write) => write.unit.outgoing.len() as u64,
            _ => 0,
        });
        let sent: u64 = outgoing.sum();
        let publishes = endpoint.config.resolver.is_some() || sent > 0;
        let ends_lease =
            commit.effects.iter().any(|effect| matches!(effect, Effect::Store(write) if write.lease.is_some()));
        let has_sql = commit
            .effects
            .iter()
            .any(|effect| matches!(effect, Effect::Store(write) if write.unit.transaction.is_some()));
        let told_too = match has_sql && self.resolver_is_gone().await {
            true => None,
            false => self.with_response(known, &commit, result).await?,
        };
        let written = match told_too {
            None => self.submit(commit).await?,
            Some(told) => match self.submit(told).await {
                // The decision counts more than who is told of it. Were it the run's own message that has nowhere to go, it is refused again. A
                // transaction of SQL is over with its first try; that its resolver is there was looked up before.
                Err(CommitError::Refused(why)) if !has_sql => {
                    let decided = self.submit(commit).await?;
                    error!(endpoint = %endpoint.config.name, event = %self.arrival.event_id, "no response was sent to the resolver: {why}");
                    decided
                }
                other => other?,
            },
        };
        if ends_lease {
            self.lease.has_ended();
        }
        match written {
            Written::Done => {
                told.tell(&endpoint.signals, &endpoint.counters);
                match endpoint.config.store_enqueues {
                    true => _ = endpoint.counters.sent.fetch_add(sent, Ordering::Relaxed),
                    false if publishes => endpoint.config.outbox.send_replace(()),
                    false => {}
                }
            }
            Written::AlreadyDecided => {
                Counters::add(&endpoint.counters.duplicates);
                Counters::add(&endpoint.counters.duplicates_at_commit);
                if let Some(trail) = self.trail {
                    trail.was_decided();
                }
                endpoint.signals.send(|| {
                    Signal::about(SignalKind::DuplicateDetected, &endpoint.config.name, self.arrival)
                        .after(attempt, run)
                });
                debug!(endpoint = %endpoint.config.name, event = %self.arrival.event_id, "decided before: this run's work was dropped");
                if let Err(error) = resolver::answer_lost_race(&endpoint.config, self.arrival, endpoint.now()).await {
                    error!(endpoint = %endpoint.config.name, event = %self.arrival.event_id, "no response was sent to the resolver: {error}");
                }
            }
        }
        Ok(Live { state, changed })
    }

    /// Whether the endpoint's resolver is known not to be there; then it is not told, and that is said.
    async fn resolver_is_gone(&self) -> bool {
        let EndpointConfig { resolver: Some(resolver), transport, name, .. } = &self.endpoint.config else {
            return false;
        };
        match transport.settings(resolver).await {
            Err(error @ sprag_transport::Error::NoSuchEntity(_)) => {
                error!(endpoint = %name, event = %self.arrival.event_id, "no response was sent to the resolver: {error}");
                true
            }
            _ => false,
        }
    }

    /// The commit with a response to the endpoint's resolver, if one is due.
    async fn with_response(
        &self,
        known: &Known<'_>,
        commit: &Commit,
        run: Option<(End, Duration)>,
    ) -> Result<Option<Commit>, CommitError> {
        let config = &self.endpoint.config;
        let Some(mut commit) = config.resolver.as_ref().map(|_| commit.clone()) else { return Ok(None) };
        let Some(Effect::Store(write)) = commit.effects.first_mut() else { return Ok(None) };
        let response = Response::for_commit(config, self.arrival, known, write).await;
        let response = response.map_err(|error| CommitError::Unavailable(error.to_string()))?;
        let outgoing = response.and_then(|response| Response { run, ..response }.into_outgoing(config, self.arrival));
        let Some(mut outgoing) = outgoing else { return Ok(None) };
        if let Some(trail) = self.trail {
            outgoing.message.set_trace(&trail.context());
        }
        write.unit.outgoing.push(outgoing);
        Ok(Some(commit))
    }

    /// What to do with a delivery whose commit did not happen, or not whole: it comes again and finds out.
    async fn not_committed(&self, error: CommitError) -> Step {
        let Self { endpoint, arrival, .. } = self;
        if let CommitError::TooLarge(why) = error {
            warn!(endpoint = %endpoint.config.name, event = %arrival.event_id, "no copy of the message can be sent to its own source: {why}");
            self.too_large.get_or_init(|| why);
            return self.release();
        }
        if endpoint.config.is_shared {
            self.note_uncommitted(&error).await;
        }
        match error {
            CommitError::LockLost => {
                Counters::add(&endpoint.counters.lock_lost);
                warn!(endpoint = %endpoint.config.name, event = %arrival.event_id, "the lock was lost before the commit: nothing changed, and the message will be redelivered");
                Step::LockLost
            }
            error @ CommitError::LeaseLost => {
                Counters::add(&endpoint.counters.lease_lost);
                warn!(endpoint = %endpoint.config.name, event = %arrival.event_id, "the lease was lost before the commit: nothing changed, and the message will be redelivered");
                let step = self.release();
                self.tell_put_back(&step, error.to_string(), 0, None);
                step
            }
            error => {
                Counters::add(&endpoint.counters.store_errors);
                endpoint.gate.log(&endpoint.config.name, &error);
                let step = self.release();
                self.tell_put_back(&step, error.to_string(), 0, None);
                step
            }
        }
    }

    /// So that nobody takes this delivery for one whose host has ended (P23).
    async fn note_uncommitted(&self, error: &CommitError) {
        if !dead_letters::is_of_event(self.arrival) {
            return;
        }
        let now = self.endpoint.now();
        let line = HistoryLine {
            message_id: self.arrival.message_id.clone(),
            error: Some(Failure::new(NOT_COMMITTED, error.to_string())),
            ..HistoryLine::new(self.arrival.event_id.clone(), HistoryKind::Transient, now)
        };
        let outcome = Some(self.arrival.undecided(now));
        let claims_event = self.arrival.kind == MessageType::Event;
        self.note(StoreWrite { outcome, claims_event, history: Some(line), ..Default::default() }).await;
    }

    /// The attempt that decided nothing is shown to the operator, best effort: the store may be what failed.
    async fn note(&self, note: StoreWrite) {
        Counters::add(&self.endpoint.counters.transient);
        if let Err(error) = self.endpoint.config.store.write(&self.endpoint.config.name, note).await {
            self.endpoint.gate.log(&self.endpoint.config.name, &error);
        }
    }

    fn release(&self) -> Step {
        let pause = machine::backoff_delay(&self.endpoint.rules, self.delivery.delivery_count);
        Step::GiveBack { settlement: Settlement::Release, pause }
    }

    fn tell_put_back(&self, step: &Step, text: String, attempt: u32, run: Option<(&Arc<dyn Handler>, Duration)>) {
        let Step::GiveBack { pause, .. } = step else { return };
        if let Some(trail) = self.trail {
            trail.puts_back(&text);
        }
        self.endpoint.signals.send(|| {
            let kind = SignalKind::PutBack { text, pause: *pause };
            Signal::about(kind, &self.endpoint.config.name, self.arrival).after(attempt, run)
        });
    }

    /// For a run's SQL, where the endpoint has any.
    fn transaction(&self) -> Option<Arc<Transaction>> {
        let EndpointConfig { sql, store, name, .. } = &self.endpoint.config;
        let database = Arc::clone(sql.as_ref()?);
        Some(Arc::new(Transaction::new(Arc::clone(store), name.clone(), database)))
    }

    fn input(&self, attempt: u32, transaction: Option<Arc<Transaction>>) -> RunInput {
        let Self { endpoint, arrival, .. } = self;
        RunInput {
            endpoint: endpoint.config.name.clone(),
            decoded: Arc::clone(&arrival.decoded),
            message: Arc::clone(&arrival.message),
            message_id: identity::usable(arrival.wire_id.as_ref()).ok().cloned(),
            event_id: arrival.producer_id.clone(),
            event_type: arrival.event_type.clone(),
            session: arrival.session.clone(),
            enqueued_at: arrival.enqueued_at,
            attempt,
            source: arrival.source_text().to_owned(),
            destinations: Arc::clone(&endpoint.config.destinations),
            state: Arc::clone(&endpoint.state),
            sql: transaction.map(|transaction| transaction as Arc<dyn RunSql>),
            max_body: endpoint.config.max_body,
            trace: self.trail.map(Trail::context).or_else(|| arrival.decoded.trace.clone()),
        }
    }
}

/// Uniform in 0..1.
pub(crate) fn random() -> f64 {
    let mut bytes = [0; 4];
    // Without randomness every retry gets the middle of its jitter.
    if getrandom::fill(&mut bytes).is_err() {
        return 0.5;
    }
    f64::from(u32::from_le_bytes(bytes)) / (f64::from(u32::MAX) + 1.0)
}

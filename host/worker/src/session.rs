//! The loop of one claim: its messages in order, in batches where possible, and parked ones before anything newer.

mod drain;

use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use sprag_core::{
    ids::SessionId,
    limits::header_size,
    machine::{self, Arrival},
    message::{Delivery, MessageType, Origin},
    session_state::SessionState,
};
use sprag_engine::{Claim, Error};
use tokio::{
    sync::{OwnedSemaphorePermit, SemaphorePermit},
    time::{Instant, timeout},
};
use tracing::{debug, error, warn};

use crate::{
    admission::budget::{self, Reservation},
    context::{ClaimContext, Incoming, Live, Processed, Step, TURN},
    deferral::{recount::Recount, repair},
    delivery::{self, Batch},
    endpoint::Endpoint,
    facts,
    fence::Fence,
    intake::Pass,
    limits::Placement,
    nimbus::{self, takeover},
    observer,
    signal::Counters,
    trace::{self, Ending},
    workflows::{ClaimTries, must_pass_block},
};

/// The delay before a session is claimed again after one of its parked messages could not be decided.
const UNDECIDED_DELAY: Duration = Duration::from_secs(30);
/// The longest that a message keeps its claim while it waits for a limit. Operators' commands may need the lock.
const LINE_WAIT: Duration = Duration::from_secs(20);
/// A fetch is sized to take about this much time and memory.
const FETCH_TIME: Duration = Duration::from_secs(1);
const FETCH_BYTES: usize = 512 << 10;
/// After so many fruitless tries in a row to form a batch, the rest of a fetch is processed singly.
const BATCH_TRIES: u32 = 2;

/// How many of a service's messages can wait for their next try under their claims, without using a slot.
const MAX_DELAYED_CLAIMS: usize = 256;

/// An error is the delay before the claim's messages are offered again.
type Flow<T = ()> = Result<T, Duration>;

/// Serves a claim until it has nothing more to do, then releases it. A claim without a session comes with its message.
pub(crate) async fn hold(
    endpoint: Arc<Endpoint>,
    claim: Arc<dyn Claim>,
    message: Result<Vec<Delivery>, Error>,
    pass: Arc<Pass>,
    slot: OwnedSemaphorePermit,
) {
    let renewed = endpoint.renewals.add(&claim);
    let (slot, permit) = (Some(slot).into(), Default::default());
    let step_tries = OnceLock::new();
    let former_blockers = OnceLock::new();
    let context = ClaimContext {
        endpoint: &endpoint,
        claim: &*claim,
        pass: &pass,
        slot: &slot,
        permit: &permit,
        step_tries: &step_tries,
        former_blockers: &former_blockers,
    };
    let (live, memory) = Default::default();
    let mut holder =
        Holder { context, live, since: Instant::now(), memory, turn: None, held_memory: None, has_recounted: false };
    let delay = holder.serve(message).await.err().unwrap_or_default();
    if let Some(tries) = step_tries.get().filter(|_| !endpoint.is_stopping()) {
        Box::pin(keep_tries(&endpoint, &*claim, tries)).await;
    }
    holder.abort_tries();
    holder.yield_turn();
    drop(renewed);
    // An immediate release only waits for the broker, so the next claim can start meanwhile.
    context.slot.lock().take_if(|_| delay.is_zero() || can_wait_without_slot(&endpoint));
    if let Err(error) = claim.release(delay).await {
        debug!(endpoint = %endpoint.config.name, session = holder.session(), %error, "cannot release a claim; its lock will expire");
    }
}

/// A service's slots stand for the room of its workers, which a message that waits for its next try does not use.
fn can_wait_without_slot(Endpoint { config, capacity, .. }: &Endpoint) -> bool {
    let (claims, slots) = (&capacity.load.claims, &capacity.load.worker_slots);
    config.service.is_some() && claims.load(Ordering::Relaxed) <= slots.load(Ordering::Relaxed) + MAX_DELAYED_CLAIMS
}

/// Lets overlapping tries end before their session is released, and keeps their results for its next claim.
async fn keep_tries(endpoint: &Endpoint, claim: &dyn Claim, tries: &ClaimTries) {
    let lost = async {
        loop {
            tokio::time::sleep(TURN).await;
            if matches!(claim.renew().await, Err(Error::LockLost)) {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = endpoint.workflows.cache.keep_tries(&endpoint.config.name, tries) => {}
        () = endpoint.stop.wait() => {}
        () = lost => {}
    }
}

/// Commits the steps that began before another message blocked the session, so that no host repeats their requests.
/// The wake is processed without the session's state. [`Step::Drain`] means that it has to be parked after all.
async fn pass_block(context: ClaimContext<'_>, wake: &Incoming, too_large: Option<&str>) -> Processed {
    let mut unblocked = Live::default();
    let facts = match facts::gather(context, wake, &unblocked.state).await {
        Ok(facts) => facts::Facts { passes_block: true, ..facts },
        Err(step) => return step.into(),
    };
    delivery::process(context, &mut unblocked, wake, &facts, None, too_large).await
}

enum Batched {
    /// `following` is how far the message after the `settled` ones came, if the batch ended with it.
    Ended { settled: usize, following: Option<Processed> },
    /// Nothing took effect, and the messages have to be processed singly.
    Conflict,
}

impl Batched {
    const NOTHING: Self = Self::Ended { settled: 0, following: Some(Processed { step: Step::Repeat, span: None }) };
}

struct Holder<'a> {
    context: ClaimContext<'a>,
    live: Live,
    since: Instant,
    memory: Reservation<'a>,
    /// From [`Endpoint::turns`].
    turn: Option<SemaphorePermit<'a>>,
    /// For a message that waits for a limit in memory, because its engine cannot delay it.
    held_memory: Option<SemaphorePermit<'a>>,
    /// No other program can change the state during a claim, so one recount is enough.
    has_recounted: bool,
}

impl Holder<'_> {
    async fn serve(&mut self, mut message: Result<Vec<Delivery>, Error>) -> Flow {
        let ClaimContext { endpoint, claim, pass, .. } = self.context;
        let Some(session) = claim.session() else {
            if budget::applies(&endpoint.config) && message.as_ref().is_ok_and(Vec::is_empty) {
                message = Ok(self.fetch(1).await?.into_iter().map(|it| it.delivery).collect());
            }
            for delivery in message.map_err(|error| self.lost(&error))? {
                self.turn = endpoint.turns.acquire().await.ok();
                if !self.may_continue() {
                    self.put_back(&delivery, false, None).await;
                    continue;
                }
                self.settle(&self.decode(delivery), Step::Repeat.into()).await?;
            }
            return Ok(());
        };
        if endpoint.config.limiter.is_some() {
            self.turn = endpoint.turns.acquire().await.ok();
        }
        self.load_state(session).await?;
        endpoint.config.unreadable.forget(session);
        self.since = Instant::now();
        while self.has_pending_tries() || self.has_turn() || self.may_continue() && claim.finish_prefetch() {
            let limit = endpoint.fetch_limit.load(Ordering::Relaxed);
            let is_ordinary = !pass.is_probe() && self.live.state.parked == 0;
            let fetched = self.fetch(if is_ordinary { limit } else { 1 }).await?;
            let Some(largest) = fetched.iter().map(|it| it.delivery.message.body.len()).max() else { break };
            let began = Instant::now();
            let result = self.process_all(&fetched).await;
            let by_time = (FETCH_TIME.div_duration_f64(began.elapsed()) * fetched.len() as f64) as usize;
            let next = if result == Ok(true) { limit * 4 } else { limit / 2 };
            let next = next.min(by_time).min(FETCH_BYTES / largest.max(1)).min(endpoint.config.max_batch);
            endpoint.fetch_limit.store(next.max(1), Ordering::Relaxed);
            result?;
        }
        Ok(())
    }

    async fn load_state(&mut self, session: &SessionId) -> Flow {
        let ClaimContext { endpoint, claim, former_blockers, .. } = self.context;
        let stored = claim.state().await.map_err(|error| self.lost(&error))?;
        self.live.state = match SessionState::from_bytes(stored.as_deref()) {
            Ok(state) => state,
            Err(error) => {
                self.has_recounted = true;
                Box::pin(repair::recover(endpoint, claim, session, &error)).await?
            }
        };
        let is_foreign = !self.has_recounted && self.live.state.to_bytes().as_deref() != stored.as_deref();
        let is_inherited = takeover::is_inherited(&endpoint.config, &self.live.state);
        // Before the recount, which completes the block from its event's record.
        if let Some(block) = self.live.state.block.as_ref().filter(|_| is_inherited) {
            let result = Box::pin(takeover::adopt_blocker(endpoint, claim, session, block)).await;
            result.map_err(|error| self.lost(&error))?;
        }
        let recount = Recount { endpoint, claim, session };
        let events =
            recount.unresolved_events(&self.live.state, is_foreign).await.map_err(|error| self.lost(&error))?;
        former_blockers.get_or_init(|| machine::former_blockers(&self.live.state, &events));
        if !self.has_recounted {
            let result = recount.verify(&mut self.live.state, is_foreign, &events).await;
            self.has_recounted = result.map_err(|error| self.lost(&error))?;
        }
        let has_inherited_copies = self.has_recounted && self.live.state.parked > 0;
        if is_inherited || has_inherited_copies && endpoint.config.nimbus.has_topology {
            let result = Box::pin(takeover::adopt(endpoint, claim, session, &mut self.live.state)).await;
            result.map_err(|error| self.lost(&error))?;
        }
        Ok(())
    }

    async fn reserve(&mut self, origin: Origin) -> Flow {
        let Endpoint { config, budget, stop, .. } = self.context.endpoint;
        if config.limiter.is_some() {
            self.context.permit.lock().take_if(|permit| permit.is_spent());
        }
        self.memory.wait(budget, config, self.context.claim, origin, stop).await.map_err(|error| self.lost(&error))
    }

    async fn fetch(&mut self, limit: usize) -> Flow<Vec<Incoming>> {
        self.reserve(Origin::Main).await?;
        if !self.may_continue() {
            return Ok(Vec::new());
        }
        let began = Instant::now();
        let deliveries = self.context.claim.fetch(limit).await.map_err(|error| self.lost(&error))?;
        // Singly, so that a message's trace does not depend on whether it was prefetched.
        let took = began.elapsed();
        deliveries.chunks(1).for_each(|delivery| observer::fetched(self.context.endpoint, delivery, took));
        Ok(deliveries.into_iter().map(|delivery| self.decode(delivery)).collect())
    }

    fn decode(&self, delivery: Delivery) -> Incoming {
        let Endpoint { config, rules, .. } = self.context.endpoint;
        let arrival = nimbus::read(config, &rules.seal, &delivery);
        let subject = || self.context.endpoint.subject(&arrival);
        let is_reported = config.limiter.as_ref().is_some_and(|limiter| limiter.was_deferred(&subject(), &arrival));
        Incoming { delivery, arrival, is_reported: is_reported.into(), memos: None.into() }
    }

    /// Settles the fetched messages in order. Returns false if a batch had to be repeated.
    async fn process_all(&mut self, fetched: &[Incoming]) -> Flow<bool> {
        let fetched_at = Instant::now();
        let (mut next, mut tries, mut without_conflict) = (0, 0, true);
        while next < fetched.len() {
            // The handler may have slowed down since the fetch was sized, and a waiting message can expire.
            if next > 0 && (!self.may_continue() || fetched_at.elapsed() >= TURN) && !self.has_pending_tries() {
                return Err(Duration::ZERO);
            }
            if let Some(tries) = self.context.step_tries.get() {
                tries.set_closing(
                    tries.is_pending() && (!self.context.is_admitted() || self.context.must_yield(self.since, TURN)),
                );
            }
            let may_batch = without_conflict && tries < BATCH_TRIES && !self.live.changed && next + 1 < fetched.len();
            let batched = if may_batch { self.process_batch(&fetched[next..]).await } else { Batched::NOTHING };
            let Batched::Ended { settled, following } = batched else {
                without_conflict = false;
                continue;
            };
            (next, tries) = (next + settled, if settled > 1 { 0 } else { tries + 1 });
            if settled > 0 {
                self.settle_tries();
            }
            if let Some(processed) = following {
                if machine::requests_recount(&fetched[next].arrival) {
                    Box::pin(self.recount_for(&fetched[next].arrival)).await?;
                }
                self.settle(&fetched[next], processed).await?;
                next += 1;
            }
        }
        Ok(without_conflict)
    }

    async fn recount_for(&mut self, request: &Arrival) -> Flow {
        let ClaimContext { endpoint, claim, .. } = self.context;
        let Some(session) = claim.session() else { return Ok(()) };
        if let Some(block) = self.live.state.block.as_ref().filter(|_| request.kind == MessageType::DrainTrigger) {
            warn!(
                endpoint = %endpoint.config.name,
                %session,
                event = %block.event_id,
                "a ProcessDeferredRequest found its session blocked; resubmit or skip the event"
            );
            return Ok(());
        }
        if std::mem::replace(&mut self.has_recounted, true) {
            return Ok(());
        }
        let result = Recount { endpoint, claim, session }.force(&mut self.live.state).await;
        result.map_err(|error| self.lost(&error))
    }

    /// Stages the leading messages for as long as they succeed, and commits them together.
    async fn process_batch(&mut self, waiting: &[Incoming]) -> Batched {
        let context = self.context;
        let group = facts::gather_batch(context, waiting, &self.live.state).await;
        if group.is_empty() {
            return Batched::NOTHING;
        }
        let (mut batch, mut settled, mut following) = (Batch::new(context), 0, None);
        let before = self.live.clone();
        for (incoming, facts) in waiting.iter().zip(&group) {
            observer::received(context.endpoint, incoming);
            let processed = delivery::process(context, &mut self.live, incoming, facts, Some(&mut batch), None).await;
            match processed.step {
                Step::Staged => settled += 1,
                _ => following = Some(processed),
            }
            if following.is_some() || batch.is_full() || !self.may_continue() {
                break;
            }
        }
        batch.commit().await;
        if batch.failure.is_some() {
            self.live = before;
        }
        match batch.failure {
            None => Batched::Ended { settled, following },
            Some(Step::Repeat) => Batched::Conflict,
            Some(step) => Batched::Ended { settled: 0, following: Some(step.into()) },
        }
    }

    async fn process_alone(&mut self, incoming: &Incoming, too_large: Option<&str>) -> Processed {
        let (context, Incoming { delivery, arrival, .. }) = (self.context, incoming);
        if let Some(request) = nimbus::Request::recognize(&context.endpoint.config, arrival, &self.live.state) {
            return Box::pin(nimbus::handle(context, request, delivery, &mut self.live)).await.into();
        }
        observer::received(context.endpoint, incoming);
        if context.step_tries.get().is_some_and(|tries| must_pass_block(tries, arrival, &self.live.state)) {
            let processed = Box::pin(pass_block(context, incoming, too_large)).await;
            if !matches!(processed.step, Step::Drain) {
                return processed;
            }
        }
        let facts = match facts::gather(context, incoming, &self.live.state).await {
            Ok(facts) => facts,
            Err(step) => return step.into(),
        };
        delivery::process(context, &mut self.live, incoming, &facts, None, too_large).await
    }

    /// Continues with a message from the step that it has reached, until it is settled or put back. This serves fetched
    /// messages, parked ones and those without a session. Returns false for a parked message that waits for its next try.
    async fn settle(&mut self, incoming: &Incoming, mut processed: Processed) -> Flow<bool> {
        let is_parked = incoming.delivery.origin == Origin::Parked;
        let (counted, result) = loop {
            if matches!(processed.step, Step::Settled) {
                self.settle_tries();
            }
            let too_large = match processed.step {
                Step::Postponed if is_parked => break (false, Ok(false)),
                Step::Settled | Step::Staged | Step::Postponed => return Ok(true),
                Step::LockLost => {
                    self.abort_tries();
                    return Err(self.context.endpoint.config.back_off);
                }
                Step::PutBack { counted, delay } => {
                    break (counted, Err(self.hold_lock(&incoming.delivery, delay).await));
                }
                Step::Drain if is_parked => {
                    error!(session = self.session(), "no decision was reached on a parked message; it stays parked");
                    break (false, Err(UNDECIDED_DELAY));
                }
                Step::Drain => match Box::pin(self.drain()).await {
                    Ok(()) => None,
                    Err(delay) => break (false, Err(delay)),
                },
                Step::Limited => match Box::pin(self.wait_for_limit(incoming)).await {
                    Ok(()) => None,
                    // Putting the message back would offer it again at once.
                    Err(delay) if self.session().is_none() => return Err(delay),
                    Err(delay) if is_parked => break (false, self.save_drain().await.and(Err(delay))),
                    Err(delay) => break (false, Err(delay)),
                },
                Step::TooLarge(why) => Some(why),
                Step::Repeat => None,
            };
            processed = self.process_alone(incoming, too_large.as_deref()).await;
        };
        self.put_back(&incoming.delivery, counted, processed.span).await;
        result
    }

    /// Waits without a slot until the message should be processed again, or returns the delay to release it with.
    async fn wait_for_limit(&mut self, Incoming { delivery, arrival, .. }: &Incoming) -> Flow {
        let ClaimContext { endpoint, claim, pass, slot, permit, .. } = self.context;
        let Endpoint { config, turns, stop, .. } = endpoint;
        let Some(limiter) = &config.limiter else { return Ok(()) };
        self.yield_turn();
        // An erased message must not add its key to the limit's report.
        claim.confirm(delivery).await.map_err(|error| self.lost(&error))?;
        // Other keys would have to wait for a circuit's probe, or for a share of the memory budget.
        let may_keep_claim = !pass.is_probe() && self.memory.is_empty();
        let placement = limiter.enqueue(arrival, &config.formats, endpoint.subject(arrival), may_keep_claim);
        // Another host would repeat the requests of pending tries.
        let may_release = !self.has_pending_tries();
        let max_wait = if may_release { LINE_WAIT } else { Duration::MAX };
        let gives_up_slot = match placement {
            Placement::Deferred(delay) if may_release && claim.can_delay() => return Err(delay),
            Placement::Deferred(_) => {
                let size = delivery.message.body.len() + header_size(&delivery.message);
                self.held_memory = self.held_memory.take().or_else(|| limiter.reserve_memory(size));
                self.held_memory.is_some()
            }
            Placement::InLine(_) => true,
        };
        slot.lock().take_if(|_| gives_up_slot);
        let wait = async {
            match placement {
                Placement::InLine(place) => {
                    let (granted, turn) = timeout(max_wait, place.wait(turns.acquire())).await.ok()?;
                    *permit.lock() = Some(granted);
                    turn.ok()
                }
                Placement::Deferred(delay) => {
                    claim.hold(delay).await;
                    turns.acquire().await.ok()
                }
            }
        };
        self.turn = tokio::select! {
            biased;
            () = stop.wait() => None,
            () = config.intake.left(pass) => None,
            turn = wait => turn,
            () = Fence { claim, delivery }.until_lost() => None,
        };
        if self.turn.is_some() { Ok(()) } else { Err(Duration::ZERO) }
    }

    fn yield_turn(&mut self) {
        self.turn = None;
        self.context.permit.lock().take();
    }

    /// Without a session the lock is held for the delay, because the source would offer the message again at once.
    /// Returns the delay that is left for the claim's release.
    async fn hold_lock(&self, delivery: &Delivery, delay: Duration) -> Duration {
        if self.context.claim.session().is_some() {
            return delay;
        }
        self.context.permit.lock().take();
        self.context.slot.lock().take_if(|_| can_wait_without_slot(self.context.endpoint));
        tokio::select! {
            () = self.context.claim.hold(delay) => {}
            () = self.context.endpoint.stop.wait() => {}
            () = Fence { claim: self.context.claim, delivery }.until_lost() => {}
        }
        Duration::ZERO
    }

    async fn put_back(&self, delivery: &Delivery, counted: bool, span: Option<Ending>) {
        let (endpoint, began) = (self.context.endpoint, Instant::now());
        let error = self.context.claim.put_back(delivery, counted).await.err();
        endpoint.signals.operated(
            &endpoint.config.name,
            "abandon",
            began.elapsed(),
            error.as_ref().map(trace::refusal),
        );
        trace::tell(span, began.elapsed(), error.as_ref());
        if let Some(error) = error {
            debug!(endpoint = %endpoint.config.name, session = self.session(), %error, "cannot release a message; it is redelivered when its lock expires");
        }
    }

    /// Overlapping steps get to commit during a pause or a shutdown, as any run does that has begun.
    fn may_continue(&self) -> bool {
        self.context.is_admitted() || self.has_pending_tries()
    }

    fn has_pending_tries(&self) -> bool {
        self.context.step_tries.get().is_some_and(|tries| tries.is_pending())
    }

    fn settle_tries(&self) {
        if let Some(tries) = self.context.step_tries.get() {
            tries.settle();
        }
    }

    fn abort_tries(&self) {
        if let Some(tries) = self.context.step_tries.get() {
            tries.abort();
        }
    }

    /// A session that always has messages must still yield its slot to others.
    fn has_turn(&self) -> bool {
        self.may_continue()
            && self.since.elapsed() < self.context.endpoint.lock_duration
            && !self.context.must_yield(self.since, TURN)
    }

    fn session(&self) -> Option<&str> {
        self.context.claim.session().map(SessionId::as_str)
    }

    fn lost(&self, error: &Error) -> Duration {
        let Endpoint { config, counters, .. } = self.context.endpoint;
        if matches!(error, Error::LockLost) {
            Counters::add(&counters.lock_lost);
            self.abort_tries();
        }
        match self.context.claim.session().cloned().map(crate::progress::Subject::Session) {
            Some(session) => counters.progress.record_release(session, &error.to_string(), config.back_off),
            None => counters.progress.record_error(error),
        }
        warn!(endpoint = %config.name, session = self.session(), %error, "releasing the session after an error");
        config.back_off
    }
}

//! The loop of one claim: its messages in order, in batches where possible, and parked ones before anything newer.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use sprag_core::{
    action::{Action, ActionKind},
    ids::SessionId,
    machine::{self, Arrival},
    message::Delivery,
    session_state::SessionState,
};
use sprag_engine::{Claim, Error, Parked};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tracing::{debug, error, warn};

use crate::{
    batch::Batch,
    budget::Reservation,
    context::{ClaimContext, Incoming, Live, Step},
    delivery,
    endpoint::Endpoint,
    facts::{self, Facts},
    intake::Pass,
    nimbus, observer, repair,
    signal::Counters,
    trace::{self, Ending},
};

/// Pause before a session whose parked messages are not what they can be is looked at again.
const STRANGE_PAUSE: Duration = Duration::from_secs(30);
/// How long a receive must stay empty before counted parked messages are taken to be missing.
const SECOND_LOOK: Duration = Duration::from_secs(5);
/// Pause before parked messages that another receiver holds are tried again.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// How long a session keeps its slot while the endpoint has no free one.
const TURN: Duration = Duration::from_secs(2);
/// How often a drain checks whether an operator wants to skip some of it.
const SKIP_CHECK: Duration = Duration::from_millis(100);
/// An older skip does not pause a drain: its control message may be lost.
const SKIP_WAIT: Duration = Duration::from_secs(60);
/// A fetch is sized to take about this much time and memory.
const FETCH_TIME: Duration = Duration::from_secs(1);
const FETCH_BYTES: usize = 512 << 10;
/// After so many fruitless tries in a row to form a batch, the rest of a fetch is processed singly.
const BATCH_TRIES: u32 = 2;

/// An error is the delay before the claim's messages are offered again.
type Flow<T = ()> = Result<T, Duration>;

/// Serves a claim until it has nothing more to do, then releases it. A claim without a session comes with its message.
pub(crate) async fn hold(
    endpoint: Arc<Endpoint>,
    claim: Arc<dyn Claim>,
    message: Result<Vec<Delivery>, Error>,
    pass: Arc<Pass>,
    slot: OwnedSemaphorePermit,
    reserved: Reservation,
) {
    let renewed = endpoint.renewals.add(&claim);
    let slot = Some(slot).into();
    let context = ClaimContext { endpoint: &endpoint, claim: &*claim, pass: &pass, slot: &slot };
    let mut holder = Holder { context, live: Live::default(), since: Instant::now(), reserved };
    let delay = holder.serve(message).await.err().unwrap_or_default();
    drop(renewed);
    holder.reserved.resize([]);
    // An immediate release only waits for the broker, so the next claim can start meanwhile.
    context.slot.lock().take_if(|_| delay.is_zero());
    if let Err(error) = claim.release(delay).await {
        debug!(endpoint = %endpoint.config.name, session = holder.session(), %error, "cannot release a claim; its lock will expire");
    }
}

struct Holder<'a> {
    context: ClaimContext<'a>,
    live: Live,
    since: Instant,
    reserved: Reservation,
}

impl Holder<'_> {
    async fn serve(&mut self, message: Result<Vec<Delivery>, Error>) -> Flow {
        let ClaimContext { endpoint, claim, pass, .. } = self.context;
        let Some(session) = claim.session() else {
            for delivery in message.map_err(|error| self.lost(&error))? {
                let _turn = endpoint.turns.acquire().await;
                if !self.may_continue() {
                    self.put_back(&delivery, false, None).await;
                    continue;
                }
                self.settle(&self.decode(delivery), (Step::Repeat, None), true).await?;
            }
            return Ok(());
        };
        let stored = claim.state().await.map_err(|error| self.lost(&error))?;
        self.live.state = match SessionState::from_bytes(stored.as_deref()) {
            Ok(state) => state,
            Err(error) => Box::pin(repair::recover(endpoint, claim, session, &error)).await?,
        };
        endpoint.config.unreadable.forget(session);
        self.since = Instant::now();
        while self.has_turn() {
            let limit = endpoint.fetch_limit.load(Ordering::Relaxed);
            let is_ordinary = !pass.is_probe() && self.live.state.parked == 0;
            let fetched = self.fetch(if is_ordinary { limit } else { 1 }).await?;
            self.reserved.resize(fetched.iter().map(|it| &it.delivery));
            let Some(largest) = fetched.iter().map(|it| it.delivery.message.body.len()).max() else { break };
            let began = Instant::now();
            let result = self.process_all(&fetched).await;
            let by_time = (FETCH_TIME.div_duration_f64(began.elapsed()) * fetched.len() as f64) as usize;
            let next = if result == Ok(true) { limit * 4 } else { limit / 2 };
            let next = next.min(by_time).min(FETCH_BYTES / largest.max(1)).min(endpoint.config.max_batch);
            endpoint.fetch_limit.store(next.max(1), Ordering::Relaxed);
            result?;
            if self.reserved.is_excess() {
                break;
            }
        }
        Ok(())
    }

    async fn fetch(&self, limit: usize) -> Flow<Vec<Incoming>> {
        let began = Instant::now();
        let deliveries = self.context.claim.fetch(limit).await.map_err(|error| self.lost(&error))?;
        // Singly, so that a message's trace does not depend on whether it was prefetched.
        let took = began.elapsed();
        deliveries.chunks(1).for_each(|delivery| observer::fetched(self.context.endpoint, delivery, took));
        Ok(deliveries.into_iter().map(|delivery| self.decode(delivery)).collect())
    }

    fn decode(&self, delivery: Delivery) -> Incoming {
        let Endpoint { config, rules, .. } = self.context.endpoint;
        let arrival = Arrival::read(&config.source, &delivery, &rules.seal, &config.formats);
        Incoming { delivery, arrival: nimbus::trust_source_id(config, arrival) }
    }

    /// Settles the fetched messages in order. Returns false if a batch had to be repeated.
    async fn process_all(&mut self, fetched: &[Incoming]) -> Flow<bool> {
        let (context, fetched_at) = (self.context, Instant::now());
        // Indexes of the first message that is unsettled, and of the first that has not been reported as received.
        let (mut next, mut unreported) = (0, 0);
        let mut is_new = |index| {
            let is_new = index == unreported;
            unreported += usize::from(is_new);
            is_new
        };
        let (mut tries, mut without_conflict) = (0, true);
        while let Some(incoming) = fetched.get(next) {
            // The handler may have slowed down since the fetch was sized, and a waiting message can expire.
            if next > 0 && (!self.may_continue() || fetched_at.elapsed() >= TURN) {
                return Err(Duration::ZERO);
            }
            let may_batch = without_conflict && tries < BATCH_TRIES && !self.live.changed && next + 1 < fetched.len();
            let group: Vec<Facts> = match may_batch {
                true => facts::gather_batch(context, &fetched[next..], &self.live.state).await,
                false => vec![],
            };
            tries += 1;
            let (mut batch, mut last) = (None, (Step::Repeat, None));
            for (position, facts) in group.into_iter().enumerate() {
                let batch = batch.get_or_insert_with(|| Batch::new(context));
                if is_new(next) {
                    observer::received(context.endpoint, facts.arrival());
                }
                last =
                    delivery::process(context, &mut self.live, &fetched[next].delivery, facts, Some(batch), None).await;
                let Step::Staged = last.0 else { break };
                (next, tries) = (next + 1, if position > 0 { 0 } else { tries });
                if batch.is_full() || !self.may_continue() {
                    break;
                }
            }
            let Some(mut batch) = batch else {
                self.settle(incoming, last, is_new(next)).await?;
                next += 1;
                continue;
            };
            batch.commit().await;
            match batch.failure {
                Some((Step::Repeat, count)) => (next, without_conflict) = (next - count, false),
                Some((step, count)) => {
                    return self.settle(&fetched[next - count], (step, None), false).await.map(|()| false);
                }
                None if matches!(last.0, Step::Staged) => {}
                None => {
                    self.settle(&fetched[next], last, false).await?;
                    next += 1;
                }
            }
        }
        Ok(without_conflict)
    }

    /// Continues with a message of the main queue from the step that it has reached, until it is settled or put back.
    async fn settle(&mut self, incoming: &Incoming, mut reached: (Step, Option<Ending>), mut is_new: bool) -> Flow {
        loop {
            let too_large = match reached {
                (Step::Settled | Step::Postponed | Step::Staged, _) => return Ok(()),
                (Step::LockLost, _) => return Err(self.context.endpoint.config.back_off),
                (Step::PutBack { counted, mut delay }, span) => {
                    if self.context.claim.session().is_none() {
                        // The lock is held for the delay, since the source would offer the message again at once.
                        tokio::select! {
                            () = self.context.claim.hold(std::mem::take(&mut delay)) => {}
                            () = self.context.endpoint.stop.wait() => {}
                        }
                    }
                    self.put_back(&incoming.delivery, counted, span).await;
                    return Err(delay);
                }
                (Step::Drain, _) => {
                    if let Err(delay) = Box::pin(self.drain()).await {
                        self.put_back(&incoming.delivery, false, None).await;
                        return Err(delay);
                    }
                    None
                }
                (Step::TooLarge(why), _) => Some(why),
                (Step::Repeat, _) => None,
            };
            reached = self.process_alone(incoming, std::mem::take(&mut is_new), too_large).await;
        }
    }

    async fn process_alone(
        &mut self,
        incoming: &Incoming,
        is_new: bool,
        mut too_large: Option<String>,
    ) -> (Step, Option<Ending>) {
        let (context, Incoming { delivery, arrival }) = (self.context, incoming);
        if let Some(request) = nimbus::Request::recognize(&context.endpoint.config, arrival, &self.live.state) {
            return (Box::pin(nimbus::handle(context, request, delivery, &mut self.live)).await, None);
        }
        if is_new {
            observer::received(context.endpoint, arrival);
        }
        loop {
            let facts = match facts::gather(context, incoming, &self.live.state).await {
                Ok(facts) => facts,
                Err(step) => return (step, None),
            };
            match delivery::process(context, &mut self.live, delivery, facts, None, too_large.as_deref()).await {
                (Step::TooLarge(why), _) if too_large.is_none() => too_large = Some(why),
                (Step::TooLarge(_), span) => return (Step::release(context.endpoint.config.back_off), span),
                reached => return reached,
            }
        }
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

    /// Processes parked messages in order, until none is left or the session is blocked again or backs off.
    async fn drain(&mut self) -> Flow {
        let ClaimContext { endpoint, claim, .. } = self.context;
        let config = &endpoint.config;
        let since = Instant::now();
        let (mut looked_twice, mut turn, mut check_skips_at) = (false, None, since);
        loop {
            if !self.may_continue() || !looked_twice && turn.is_some_and(|turn| self.must_yield(since, turn)) {
                // A count of zero would end the drain before it has seen that nothing is left.
                if self.live.changed && self.live.state.parked > 0 {
                    let saved = claim.set_state(self.live.state.to_bytes().map(Into::into)).await;
                    saved.map_err(|error| self.lost(&error))?;
                }
                return Err(Duration::ZERO);
            }
            let parked = match claim.fetch_parked().await.map_err(|error| self.lost(&error))? {
                Parked::Copy(copy) => self.decode(copy),
                Parked::Busy => return Err(BUSY_PAUSE),
                Parked::Empty { certain } => {
                    let missing = if certain { 0 } else { self.live.state.parked };
                    if missing > 0 && !std::mem::replace(&mut looked_twice, true) {
                        endpoint.pause(SECOND_LOOK).await;
                        continue;
                    }
                    if missing > 0 {
                        warn!(endpoint = %config.name, session = self.session(), missing, "fewer messages were parked than counted");
                    }
                    self.live = Live { state: machine::after_drain(&self.live.state), changed: true };
                    return Ok(());
                }
            };
            // Starting a drain on a remote broker takes several round trips: that stays a small part of a turn.
            turn.get_or_insert_with(|| TURN.max(since.elapsed() * 10));
            if Instant::now() >= check_skips_at {
                let paused = self.pause_for_skip(&parked).await;
                if paused != Ok(false) {
                    self.put_back(&parked.delivery, false, None).await;
                    return paused.map(drop).map_err(|error| {
                        endpoint.gate.log(&config.name, &error);
                        config.back_off
                    });
                }
                check_skips_at = Instant::now() + SKIP_CHECK;
            }
            let (step, span) = self.process_alone(&parked, true, None).await;
            let result = match step {
                Step::Settled if self.live.state.block.is_some() => return Ok(()),
                Step::Settled => {
                    // An empty receive before this message was wrong, so it proves nothing about the next.
                    looked_twice = false;
                    continue;
                }
                Step::LockLost => return Err(config.back_off),
                Step::Postponed => Ok(()),
                Step::PutBack { delay, .. } => Err(delay),
                Step::Drain | Step::Staged | Step::Repeat | Step::TooLarge(_) => {
                    error!(session = self.session(), "no decision was reached on a parked message; it stays parked");
                    Err(STRANGE_PAUSE)
                }
            };
            self.put_back(&parked.delivery, false, span).await;
            return result;
        }
    }

    /// A skip's control message is queued behind the delivery that started the drain, so the drain has to pause for it.
    async fn pause_for_skip(&mut self, next: &Incoming) -> Result<bool, String> {
        let ClaimContext { endpoint, claim, .. } = self.context;
        let Endpoint { config, rules, .. } = endpoint;
        let is_waiting = |action: &Action| {
            matches!(action.kind, ActionKind::Skip | ActionKind::SkipSession)
                && action.endpoint == config.name
                && action.session.as_ref() == claim.session()
                && endpoint.now().since(action.at) < SKIP_WAIT
        };
        if !config.store.action_snapshot().await.map_err(|error| error.to_string())?.open.iter().any(is_waiting) {
            return Ok(false);
        }
        let (commit, state) = machine::pause_drain(rules, &next.arrival, &self.live.state, endpoint.now());
        self.context.commit_one(&next.delivery, &next.arrival, commit).await.map_err(|error| error.to_string())?;
        self.live = Live { state, changed: false };
        Ok(true)
    }

    fn may_continue(&self) -> bool {
        let ClaimContext { endpoint, pass, .. } = self.context;
        !endpoint.is_stopping() && endpoint.config.intake.admits(pass)
    }

    /// A session that never runs dry lets the others have their turn.
    fn has_turn(&self) -> bool {
        self.may_continue()
            && self.since.elapsed() < self.context.endpoint.lock_duration
            && !self.must_yield(self.since, TURN)
    }

    fn must_yield(&self, since: Instant, turn: Duration) -> bool {
        self.context.endpoint.is_saturated.load(Ordering::Relaxed) && since.elapsed() >= turn
    }

    fn session(&self) -> Option<&str> {
        self.context.claim.session().map(SessionId::as_str)
    }

    fn lost(&self, error: &Error) -> Duration {
        let Endpoint { config, counters, .. } = self.context.endpoint;
        if matches!(error, Error::LockLost) {
            Counters::add(&counters.lock_lost);
        }
        warn!(endpoint = %config.name, session = self.session(), %error, "releasing the session after an error");
        config.back_off
    }
}

//! Takes a session's parked messages through the path of a message, oldest first.

use std::time::Duration;

use sprag_core::{
    machine,
    message::{Origin, property},
};
use sprag_engine::{CommitError, Parked};
use tokio::time::Instant;
use tracing::warn;

use super::{BATCH_TRIES, Batched, Flow, Holder};
use crate::{
    context::{ClaimContext, Incoming, Live, Step, TURN},
    deferral::recount::EMPTY_WAIT,
    facts,
};

/// The delay before parked messages that another receiver holds are tried again.
const BUSY_DELAY: Duration = Duration::from_secs(1);
/// How often a drain checks whether an operator wants to skip some of it.
const SKIP_CHECK: Duration = Duration::from_millis(100);
const FIRST_WINDOW: usize = 8;
/// The messages that are settled singly before a drain tries a batch again.
const SINGLES: usize = 64;

/// How many parked messages to fetch. Those that a batch does not reach are read again, so the size follows the last
/// batch. A handler that uses SQL or HTTP never forms one.
#[derive(Default)]
struct Window {
    last_batch: usize,
    fruitless_tries: u32,
    singles_left: usize,
}

impl Window {
    fn next_size(&mut self) -> usize {
        if self.singles_left > 0 {
            self.singles_left -= 1;
            return 1;
        }
        (self.last_batch * 4).max(FIRST_WINDOW)
    }

    fn adjust(&mut self, settled: usize) {
        self.last_batch = settled;
        self.fruitless_tries = if settled > 1 { 0 } else { self.fruitless_tries + 1 };
        if self.fruitless_tries >= BATCH_TRIES {
            self.singles_left = SINGLES;
        }
    }
}

impl Holder<'_> {
    /// Processes parked messages in order, until none is left or the session is blocked again or backs off.
    pub(super) async fn drain(&mut self) -> Flow {
        let ClaimContext { endpoint, claim, .. } = self.context;
        let config = &endpoint.config;
        let since = Instant::now();
        let (mut has_waited, mut turn, mut check_skips_at) = (false, None, since);
        let (mut inherited, mut window) = (0, Window::default());
        loop {
            self.reserve(Origin::Parked).await?;
            if !self.may_continue() || !has_waited && turn.is_some_and(|turn| self.context.must_yield(since, turn)) {
                self.save_drain().await?;
                return Err(Duration::ZERO);
            }
            let parked = match claim.fetch_parked().await.map_err(|error| self.lost(&error))? {
                Parked::Copy(copy) => self.decode(copy),
                Parked::Busy => return Err(BUSY_DELAY),
                Parked::Empty { certain } => {
                    let missing = if certain { 0 } else { self.live.state.parked.saturating_sub(inherited) };
                    if missing > 0 && !std::mem::replace(&mut has_waited, true) {
                        endpoint.pause(EMPTY_WAIT).await;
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
                if !matches!(paused, Ok(false)) {
                    self.put_back(&parked.delivery, false, None).await;
                    return paused.map(drop).map_err(|error| {
                        endpoint.report_uncommitted(&error);
                        config.back_off
                    });
                }
                check_skips_at = Instant::now() + SKIP_CHECK;
            }
            // A recount includes the copies that NimBus has parked, which have no signature.
            let is_numbered = parked.delivery.message.property(property::DEFERRAL_SEQUENCE).is_some();
            if config.nimbus.has_topology && is_numbered && parked.arrival.parked_as.is_none() {
                inherited += 1;
            }
            if !self.settle_parked(parked, &mut window).await? || self.live.state.block.is_some() {
                return Ok(());
            }
            // An empty receive before this message was wrong, so it proves nothing about the next.
            has_waited = false;
        }
    }

    /// Settles the oldest parked message, and as many successors as can share its commit. The first that cannot is
    /// settled alone, and those behind it stay parked. Returns false if a message waits for its next try.
    async fn settle_parked(&mut self, oldest: Incoming, window: &mut Window) -> Flow<bool> {
        let ClaimContext { endpoint, claim, pass, .. } = self.context;
        let size = window.next_size().min(endpoint.config.max_batch);
        if size < 2 || pass.is_probe() || !facts::may_batch(self.context, &oldest, &self.live.state) {
            return self.settle(&oldest, Step::Repeat.into()).await;
        }
        let more = claim.fetch_more_parked(size - 1).await.map_err(|error| self.lost(&error))?;
        let mut waiting = vec![oldest];
        waiting.extend(more.into_iter().map(|delivery| self.decode(delivery)));
        let (settled, following) = match self.process_batch(&waiting).await {
            Batched::Ended { settled, following } => (settled, following),
            Batched::Conflict => (0, Some(Step::Repeat.into())),
        };
        window.adjust(settled);
        if settled > 0 {
            self.settle_tries();
        }
        for unreached in &waiting[settled + usize::from(following.is_some())..] {
            // It has only been read, so it counts as no abandoned message.
            if let Err(error) = claim.put_back(&unreached.delivery, false).await {
                return Err(self.lost(&error));
            }
        }
        match following {
            Some(processed) => self.settle(&waiting[settled], processed).await,
            None => Ok(true),
        }
    }

    /// Stores how far an interrupted drain has come.
    pub(super) async fn save_drain(&self) -> Flow {
        // A count of zero would end the drain before it has seen that nothing is left.
        if !self.live.changed || self.live.state.parked == 0 {
            return Ok(());
        }
        let saved = self.context.claim.set_state(self.live.state.to_bytes().map(Into::into)).await;
        saved.map_err(|error| self.lost(&error))
    }

    /// A skip's control message is queued behind the delivery that started the drain, so the drain has to pause for it.
    async fn pause_for_skip(&mut self, next: &Incoming) -> Result<bool, CommitError> {
        let ClaimContext { endpoint, claim, .. } = self.context;
        if !endpoint.has_queued_skip(claim.session()).await? {
            return Ok(false);
        }
        let (commit, state) = machine::pause_drain(&endpoint.rules, &next.arrival, &self.live.state, endpoint.now());
        self.context.commit_one(&next.delivery, &next.arrival, commit).await?;
        self.live = Live { state, changed: false };
        Ok(true)
    }
}

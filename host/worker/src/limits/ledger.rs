//! Quotas in the store, where hosts take tokens and lease seats by compare-and-set, on the store's clock.
//!
//! A batch of tokens is a stretch of time that no other host gets, and the host spaces its runs within it. Seats are
//! leased for as long as the host uses them, so a busy key costs no query per message.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt as _, future::try_join, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sprag_core::{ids::EndpointName, run::Version, time::Timestamp};
use sprag_store::{Error, membership::Membership, shared::SharedState};
use tokio::time::Instant;
use tracing::warn;

use super::quota::{CATCH_UP, Quota, State, Status, Tally, start_time};

pub(super) const NAMESPACE: &str = "\u{1}limits";
/// The longest stretch of time that one batch of several tokens covers.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// Tokens are taken at most this far ahead, and stay valid at least this long after their time.
const TOKEN_WINDOW: Duration = Duration::from_secs(1);
/// How long the seats of a host that has fallen silent stay occupied, unless it is known to be dead.
const LEASE: Duration = Duration::from_secs(10);
/// How often a host that has the seats it needs checks whether another host wants some.
const REVIEW: Duration = Duration::from_millis(500);
/// Seats that cannot be divided evenly move to the next host after this many seconds.
const ROTATION_SECONDS: u64 = 2;
const ERROR_DELAY: Duration = Duration::from_secs(1);
const CONCURRENT_REVIEWS: usize = 64;

/// Times are on the store's clock, since 1970.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The time of the next token.
    next_at: Duration,
    /// The interval that `next_at` was computed with.
    interval: Duration,
    hosts: BTreeMap<String, Lease>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Lease {
    seats: u32,
    wanted: u32,
    until: Duration,
}

/// Tokens from `start` on, of which the first `debt` pay for repeated runs.
struct Tokens {
    start: Duration,
    count: u32,
    debt: u32,
}

pub(super) struct Ledger {
    endpoint: EndpointName,
    state: SharedState,
    membership: Membership,
    host: String,
    /// The quotas whose records may have a lease of this host.
    listed: Mutex<HashMap<String, Arc<Quota>>>,
    logged_at: Mutex<Option<Instant>>,
}

impl Ledger {
    pub(super) fn new(endpoint: EndpointName, state: SharedState, membership: Membership) -> Self {
        let host = membership.id().to_string();
        Self { endpoint, state, membership, host, listed: Mutex::default(), logged_at: Mutex::default() }
    }

    /// Resolves [`Status::Unknown`]. While the store fails, the quota stays blocked.
    pub(super) async fn request(&self, quota: &Arc<Quota>, has_seat: bool) {
        let _requesting = Tally::new(&quota.requesting);
        let _exchange = quota.exchange.lock().await;
        let status = quota.status(&mut quota.state.lock(), has_seat);
        if status == Status::Unknown
            && let Err(error) = self.exchange(quota, true).await
        {
            self.log(&error);
            quota.state.lock().retry_at = quota.rules.clock.now() + ERROR_DELAY;
        }
    }

    /// Renews the leases that are due, and returns seats that are idle or that another host is entitled to.
    /// `is_final`: nothing runs any more, and all seats are returned.
    pub(super) async fn review_leases(&self, is_final: bool) {
        let mut due = Vec::new();
        self.listed.lock().retain(|_, quota| {
            let mut state = quota.state.lock();
            if is_final {
                (state.peak, state.review_at) = (0, Duration::ZERO);
            }
            let is_due = quota.rules.clock.now() >= state.review_at || state.leased != demand(quota, &state);
            due.extend((state.is_listed && is_due).then(|| Arc::clone(quota)));
            state.is_listed
        });
        let review = |quota: Arc<Quota>| async move {
            let _exchange = quota.exchange.lock().await;
            if let Err(error) = self.exchange(&quota, false).await {
                self.log(&error);
            }
            let mut state = quota.state.lock();
            state.peak = state.running;
        };
        stream::iter(due).for_each_concurrent(CONCURRENT_REVIEWS, review).await;
    }

    /// The caller holds `quota.exchange`.
    async fn exchange(&self, quota: &Arc<Quota>, wants_tokens: bool) -> Result<(), Error> {
        let clock = quota.rules.clock;
        if quota.rules.needs_lease {
            quota.state.lock().is_listed = true;
            self.listed.lock().insert(quota.id.clone(), Arc::clone(quota));
        }
        loop {
            let began = clock.now();
            let (store_now, (stored, version)) =
                try_join(self.state.store().now(), self.state.get::<Record>(&quota.id)).await?;
            let (now, store_now) = (clock.now(), store_now.since(Timestamp(0)));
            let stored = stored.unwrap_or_default();
            let mut record = stored.clone();
            let (seats, tokens) = {
                let mut state = quota.state.lock();
                let seats = self.plan_lease(quota, &mut state, &mut record, store_now);
                let wants_tokens = wants_tokens && seats != Some(0) && !state.has_token(now);
                (seats, wants_tokens.then(|| plan_tokens(quota, &state, &mut record, store_now)).flatten())
            };
            if record != stored && !self.save(quota, &record, version, store_now).await? {
                continue;
            }
            let mut state = quota.state.lock();
            let lease = record.hosts.get(&self.host);
            (state.leased, state.is_listed) = (seats.unwrap_or(0), lease.is_some());
            state.leased_until = began + lease.map_or(Duration::ZERO, |it| it.until.saturating_sub(store_now));
            state.review_at = now + REVIEW;
            let is_refused = state.leased <= state.running && state.leased < lease.map_or(0, |it| it.wanted);
            state.refused_until = if is_refused { clock.now() + REVIEW } else { Duration::ZERO };
            if let (Some(Tokens { start, count, debt }), Some(interval)) = (tokens, quota.rules.interval) {
                let start = (now + start).saturating_sub(store_now) + interval * debt;
                state.next_at = state.next_at.max(start);
                state.tokens = state.tokens.min(0) + i64::from(debt) + i64::from(count);
                state.batch = (count, start + interval * count);
                let last = start + interval * count.saturating_sub(1);
                state.tokens_until = last.max(clock.now()) + TOKEN_WINDOW.max(interval / 10);
            }
            quota.changed.notify_one();
            return Ok(());
        }
    }

    /// Updates this host's lease in the record, and returns the seats that it may use once that is stored.
    fn plan_lease(&self, quota: &Quota, state: &mut State, record: &mut Record, store_now: Duration) -> Option<u32> {
        let limit = quota.rules.concurrency.filter(|_| quota.rules.needs_lease)?;
        record.hosts.retain(|host, lease| lease.until > store_now && !self.membership.is_dead(host));
        let until = record.hosts.remove(&self.host).map(|old| old.until).filter(|until| *until > store_now + LEASE / 2);
        let (wanted, taken) = (demand(quota, state), record.hosts.values().map(|lease| lease.seats).sum());
        let mut demands: Vec<u32> = record.hosts.values().map(|lease| lease.wanted).collect();
        let own = record.hosts.keys().filter(|host| **host < self.host).count();
        demands.insert(own, wanted);
        let first = (store_now.as_secs() / ROTATION_SECONDS) as usize;
        let seats = divide(limit, &demands, first)[own].min(limit.saturating_sub(taken));
        // Seats are given up before the write, and gained only after it.
        state.leased = state.leased.min(seats);
        if wanted > 0 {
            let lease = Lease { seats: seats.max(state.running), wanted, until: until.unwrap_or(store_now + LEASE) };
            record.hosts.insert(self.host.clone(), lease);
        }
        Some(seats)
    }

    /// Returns false if another host has changed the record.
    async fn save(&self, quota: &Quota, record: &Record, version: Version, store_now: Duration) -> Result<bool, Error> {
        let end = record.hosts.values().map(|lease| lease.until).fold(record.next_at + CATCH_UP, Duration::max);
        if end <= store_now {
            return self.state.compare_and_delete(&quota.id, version).await;
        }
        self.state.compare_and_set(&quota.id, version, record, Some(end.saturating_sub(store_now) + TOKEN_WINDOW)).await
    }

    pub(super) fn log(&self, error: &Error) {
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LEASE) {
            *logged_at = Some(Instant::now());
            warn!(endpoint = %self.endpoint, %error, "cannot update limits in the store; limited messages wait until it recovers");
        }
    }
}

/// The seats that this host could use.
fn demand(quota: &Quota, state: &State) -> u32 {
    let waiting = u32::try_from(quota.in_line.load(Relaxed) + quota.requesting.load(Relaxed)).unwrap_or(u32::MAX);
    state.peak.max(state.running.saturating_add(waiting)).min(quota.rules.concurrency.unwrap_or(0))
}

/// Takes tokens from the record. It takes none if the next one is too far ahead.
fn plan_tokens(quota: &Quota, state: &State, record: &mut Record, store_now: Duration) -> Option<Tokens> {
    let interval = quota.rules.interval.filter(|_| quota.rules.needs_tokens)?;
    // A rate that was raised must not wait out the old interval.
    let next_at = if record.interval == interval { record.next_at } else { record.next_at.min(store_now + interval) };
    let start = start_time(next_at, store_now);
    (record.next_at, record.interval) = (start, interval);
    if start > store_now + TOKEN_WINDOW {
        return Some(Tokens { start, count: 0, debt: 0 });
    }
    // Tokens that this host leaves unused are lost to the others, so batches grow only while they are used in time.
    let (last_count, last_end) = state.batch;
    let is_busy = state.tokens <= 0 && quota.rules.clock.now() <= last_end + BATCH_TIME;
    let most = (BATCH_TIME.div_duration_f64(interval) as u32).max(1);
    let count = (if is_busy { last_count * 2 } else { last_count / 2 }).clamp(1, most);
    let debt = u32::try_from(-state.tokens).unwrap_or(0);
    record.next_at += interval * (count + debt);
    Some(Tokens { start, count, debt })
}

/// Deals out seats one at a time to the hosts that want more, beginning with host `first`.
fn divide(mut seats: u32, demands: &[u32], first: usize) -> Vec<u32> {
    let mut shares = vec![0; demands.len()];
    seats = seats.min(demands.iter().sum());
    let mut host = first;
    while seats > 0 {
        host %= demands.len();
        if shares[host] < demands[host] {
            shares[host] += 1;
            seats -= 1;
        }
        host += 1;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::divide;

    #[test]
    fn seats_are_divided_evenly_among_hosts_that_want_them() {
        assert_eq!(divide(4, &[4, 4], 0), [2, 2]);
        assert_eq!(divide(4, &[4, 1, 0], 0), [3, 1, 0]);
        assert_eq!(divide(8, &[2, 1], 0), [2, 1]);
        assert_eq!([divide(1, &[1, 1], 6), divide(1, &[1, 1], 7)], [[1, 0], [0, 1]]);
    }
}

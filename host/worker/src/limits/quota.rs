//! This host's account of one allowance: the endpoint's, or that of one key.
//!
//! A rate is a time before which no run starts, and each run moves that time on by one interval. An idle quota saves
//! nothing up. A *seat* is one unit of a key's concurrency.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sprag_core::time::Timestamp;
use tokio::{sync::Notify, time::Instant};

/// Runs that start up to this late are made up for, so that timers and commits do not lower the rate.
pub(super) const CATCH_UP: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LimitKind {
    Rate,
    KeyRate,
    KeyConcurrency,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Clock {
    Monotonic(Instant),
    /// Wall time, which is the only time that a scenario advances.
    Scenario,
}

impl Clock {
    /// Always well after zero, which therefore means "long ago".
    pub(super) fn now(self) -> Duration {
        match self {
            Self::Monotonic(origin) => origin.elapsed() + Duration::from_secs(3_600),
            Self::Scenario => sprag_clock::since_epoch(),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    pub(super) clock: Clock,
    pub(super) interval: Option<Duration>,
    /// How a wait for `interval` is reported.
    pub(super) rate_kind: LimitKind,
    pub(super) concurrency: Option<u32>,
    /// Each run needs a token from the store.
    pub(super) needs_tokens: bool,
    /// Each seat has to be leased in the store.
    pub(super) needs_lease: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Ready,
    /// Only the store can tell.
    Unknown,
    /// Until this time or, with `None`, until a seat is free.
    Blocked(Option<Duration>),
}

/// Times are on the quota's [`Clock`].
#[derive(Default)]
pub(super) struct State {
    /// No run starts earlier.
    pub(super) next_at: Duration,
    /// Negative after runs that were repeated without a token.
    pub(super) tokens: i64,
    pub(super) tokens_until: Duration,
    /// How many tokens were last taken from the store, and when the interval of the last one ends.
    pub(super) batch: (u32, Duration),
    pub(super) running: u32,
    /// The highest `running` since the lease was last reviewed.
    pub(super) peak: u32,
    pub(super) leased: u32,
    pub(super) leased_until: Duration,
    /// The store may have an entry for this host.
    pub(super) is_listed: bool,
    pub(super) review_at: Duration,
    /// The store has failed, and is not queried before this time.
    pub(super) retry_at: Duration,
    /// Other hosts have the remaining seats. Until this time, only the lease's review asks for more.
    pub(super) refused_until: Duration,
    /// The moving average of how long a seat is occupied.
    seat_time: Option<Duration>,
    seats_changed_at: Duration,
    /// The limit that last blocked a message.
    pub(super) blocked_by: Option<LimitKind>,
    /// Messages that wait for this quota, in line or deferred.
    pub(super) waiting: u32,
    pub(super) waiting_since: Timestamp,
    /// The latest turn that a deferred message has been given.
    pub(super) last_turn_at: Duration,
}

pub(super) struct Quota {
    /// Its key in the store.
    pub(super) id: String,
    /// For operators.
    pub(super) key: Option<String>,
    pub(super) rules: Rules,
    pub(super) state: Mutex<State>,
    /// Tokio's mutex is first come, first served, so its holder is the head of the line.
    pub(super) line: tokio::sync::Mutex<()>,
    pub(super) in_line: AtomicUsize,
    /// Held during an exchange with the store.
    pub(super) exchange: tokio::sync::Mutex<()>,
    /// Messages that wait for such an exchange.
    pub(super) requesting: AtomicUsize,
    /// Wakes the head of the line.
    pub(super) changed: Notify,
}

impl Quota {
    pub(super) fn new(id: String, key: Option<String>, rules: Rules) -> Arc<Self> {
        let state = Mutex::new(State { seats_changed_at: rules.clock.now(), ..State::default() });
        let (line, in_line, exchange, requesting, changed) = Default::default();
        Arc::new(Self { id, key, rules, state, line, in_line, exchange, requesting, changed })
    }

    pub(super) fn status(&self, state: &mut State, has_seat: bool) -> Status {
        let (rules, now) = (&self.rules, self.rules.clock.now());
        let lacks_lease = rules.needs_lease && (state.running >= state.leased || now >= state.leased_until);
        let unknown_from = |at| if now < at { Status::Blocked(Some(at)) } else { Status::Unknown };
        let (kind, status) = if !has_seat && rules.concurrency.is_some_and(|limit| state.running >= limit) {
            (LimitKind::KeyConcurrency, Status::Blocked(None))
        } else if now < state.next_at {
            (rules.rate_kind, Status::Blocked(Some(state.next_at)))
        } else if !has_seat && lacks_lease {
            (LimitKind::KeyConcurrency, unknown_from(state.retry_at.max(state.refused_until)))
        } else if rules.needs_tokens && !state.has_token(now) {
            (rules.rate_kind, unknown_from(state.retry_at))
        } else {
            return Status::Ready;
        };
        state.blocked_by = Some(kind);
        status
    }

    /// Counts one run against the rate.
    pub(super) fn charge(&self, state: &mut State) {
        let Some(interval) = self.rules.interval else { return };
        state.next_at = start_time(state.next_at, self.rules.clock.now()) + interval;
        state.tokens -= i64::from(self.rules.needs_tokens);
    }

    /// A run that was charged earlier starts only now, so the next one must not follow too closely.
    pub(super) fn note_start(&self) {
        let Some(interval) = self.rules.interval else { return };
        let mut state = self.state.lock();
        state.next_at = state.next_at.max((self.rules.clock.now() + interval).saturating_sub(CATCH_UP));
    }

    /// `None` if the quota does not limit concurrency.
    pub(super) fn take_seat(self: &Arc<Self>, state: &mut State) -> Option<Seat> {
        self.rules.concurrency?;
        state.running += 1;
        state.peak = state.peak.max(state.running);
        state.seats_changed_at = self.rules.clock.now();
        Some(Seat { quota: Arc::clone(self), since: state.seats_changed_at })
    }

    /// The expected time between two free seats. It is a little short, so that no seat waits for a deferred message.
    pub(super) fn seat_interval(&self, state: &State) -> Duration {
        let Some(limit) = self.rules.concurrency else { return Duration::ZERO };
        let unchanged_for = self.rules.clock.now().saturating_sub(state.seats_changed_at);
        let seat_time = match state.seat_time {
            Some(average) if state.running == 0 => average,
            average => average.unwrap_or_default().max(unchanged_for),
        };
        seat_time.mul_f64(0.8) / limit
    }

    /// Whether a new quota would allow no more than this one.
    pub(super) fn is_forgettable(&self) -> bool {
        let (state, now) = (self.state.lock(), self.rules.clock.now());
        if self.rules.needs_tokens { !state.has_token(now) } else { now >= state.next_at }
    }
}

impl State {
    pub(super) fn has_token(&self, now: Duration) -> bool {
        self.tokens > 0 && now < self.tokens_until
    }
}

/// The time that a run is accounted to, if it starts `now` and was allowed from `next_at`.
pub(super) fn start_time(next_at: Duration, now: Duration) -> Duration {
    if next_at + CATCH_UP < now { now } else { next_at }
}

pub(super) struct Seat {
    quota: Arc<Quota>,
    since: Duration,
}

impl Seat {
    pub(super) fn age(&self) -> Duration {
        self.quota.rules.clock.now().saturating_sub(self.since)
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let (age, mut state) = (self.age(), self.quota.state.lock());
        state.running -= 1;
        state.seat_time = Some(state.seat_time.map_or(age, |average| (average * 3 + age) / 4));
        state.seats_changed_at = self.since + age;
        self.quota.changed.notify_one();
    }
}

/// Adds one to a counter until it is dropped.
pub(super) struct Tally<'a>(&'a AtomicUsize);

impl<'a> Tally<'a> {
    pub(super) fn new(counter: &'a AtomicUsize) -> Self {
        counter.fetch_add(1, Relaxed);
        Self(counter)
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

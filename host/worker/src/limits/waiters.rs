//! The messages that wait for a quota, and where each of them waits.
//!
//! A few stand *in line*: they keep their claims, and start as soon as the quota allows. The others are *deferred*:
//! their claims are released with a delay that ends when those ahead of them should have had their turns.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use sprag_clock::random;
use sprag_core::ids::{SequenceNumber, SessionId};

use super::{
    quota::{Clock, LimitKind, Quota},
    report::{Held, Report},
};
use crate::progress::Subject;

/// A line this short admits any message, because the quota might otherwise go unused.
const SHORT_LINE: usize = 2;
const MAX_LINE: usize = 32;
/// The most messages in all lines of an endpoint. The second half is kept for short lines.
const MAX_IN_LINES: usize = 256;
/// A message joins a line only if the rate lets it start within this time.
const MAX_LINE_WAIT: Duration = Duration::from_secs(2);
/// A deferred message returns up to this long before its turn. Others may overtake it only if they start sooner.
const LEAD: Duration = Duration::from_millis(200);
const MIN_DELAY: Duration = Duration::from_millis(20);
/// A deferred message returns this often even before its turn, because estimates and configurations change. With many
/// messages the time is longer: [`RECHECK_SPACING`] for each.
const RECHECK: Duration = Duration::from_secs(30);
const RECHECK_SPACING: Duration = Duration::from_millis(20);
/// A deferred message that is this late has gone to another host, or needed no run.
const GRACE: Duration = Duration::from_secs(2);
/// Further deferred messages are spread over up to [`MAX_OVERFLOW`] without being remembered.
const MAX_REMEMBERED: usize = 100_000;
const MAX_OVERFLOW: Duration = Duration::from_secs(3_600);

struct Waiter {
    quota: Arc<Quota>,
    sequence: SequenceNumber,
    /// Also on a source without sessions, for an erasure.
    session: Option<SessionId>,
    /// `None`: it is in line.
    deferral: Option<Deferral>,
}

#[derive(Clone, Copy)]
struct Deferral {
    turn_at: Duration,
    returns_at: Duration,
}

impl Waiter {
    fn new(
        quota: &Arc<Quota>,
        sequence: SequenceNumber,
        session: Option<SessionId>,
        deferral: Option<Deferral>,
    ) -> Self {
        let mut state = quota.state.lock();
        if state.waiting == 0 {
            state.waiting_since = sprag_clock::now();
        }
        state.waiting += 1;
        Self { quota: Arc::clone(quota), sequence, session, deferral }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.quota.state.lock().waiting -= 1;
    }
}

/// A message that a quota has blocked.
pub(super) struct Request<'a> {
    pub(super) quota: &'a Arc<Quota>,
    pub(super) subject: Subject,
    pub(super) sequence: SequenceNumber,
    pub(super) session: Option<SessionId>,
    pub(super) may_keep_claim: bool,
    /// The least time between two runs that the endpoint's rate leaves to this quota.
    pub(super) min_interval: Duration,
}

#[derive(Default)]
pub(super) struct Waiters {
    all: HashMap<Subject, Waiter>,
    in_lines: usize,
    /// When the last message that is not remembered returns.
    overflow_until: Duration,
}

impl Waiters {
    /// Returns the delay if the message is deferred. Otherwise it is in line until [`Self::leave_line`].
    pub(super) fn add(&mut self, request: Request<'_>) -> Option<Duration> {
        let Request { quota, subject, sequence, session, may_keep_claim, min_interval } = request;
        let (now, in_line) = (quota.rules.clock.now(), quota.in_line.load(Relaxed));
        let is_scenario = matches!(quota.rules.clock, Clock::Scenario);
        // It is dropped last, so that the quota stays held back without interruption.
        let previous = self.all.remove(&subject);
        let earlier = previous.as_ref().filter(|it| Arc::ptr_eq(&it.quota, quota));
        let turn_at = earlier.and_then(|it| it.deferral).map(|it| it.turn_at);
        let is_due = turn_at.is_some_and(|at| at <= now + MIN_DELAY);
        let (ahead, ready_in, seat_interval) = {
            let state = quota.state.lock();
            let ahead = state.waiting - u32::from(earlier.is_some());
            (ahead, state.next_at.saturating_sub(now), quota.seat_interval(&state))
        };
        let interval = quota.rules.interval.unwrap_or_default();
        let line_wait = ready_in + interval * in_line as u32;
        let has_room = match in_line < SHORT_LINE {
            true => self.in_lines < MAX_IN_LINES,
            false => self.in_lines < MAX_IN_LINES / 2 && in_line < MAX_LINE,
        };
        let is_next = is_due || ahead as usize <= in_line || in_line < SHORT_LINE && line_wait < LEAD / 2;
        if may_keep_claim && !is_scenario && has_room && is_next && line_wait <= MAX_LINE_WAIT {
            self.in_lines += 1;
            self.all.insert(subject, Waiter::new(quota, sequence, session, None));
            return None;
        }

        let spacing = interval.max(seat_interval).max(min_interval);
        let mut wait = ready_in.max(seat_interval) + spacing * ahead;
        if !is_scenario {
            let lead = if may_keep_claim { LEAD.min(spacing * 4) } else { Duration::ZERO };
            // Messages that return together all count each other as ahead. They would get the same late turn, and the
            // quota would be idle until then. So each gets at most the turn after the last one.
            let mut state = quota.state.lock();
            let line_end = (ready_in.max(seat_interval) + spacing * in_line as u32).saturating_sub(lead);
            let after_last = (state.last_turn_at.saturating_sub(now) + spacing).max(line_end);
            wait = wait.saturating_sub(lead).min(after_last).max(MIN_DELAY);
            wait = turn_at.filter(|_| !is_due).map_or(wait, |at| wait.min(at - now));
            state.last_turn_at = state.last_turn_at.max(now + wait);
        }
        if self.all.len() >= MAX_REMEMBERED {
            self.overflow_until = (self.overflow_until.max(now + wait) + spacing).min(now + MAX_OVERFLOW);
            return Some(self.overflow_until - now);
        }
        let recheck = RECHECK.max(RECHECK_SPACING * self.all.len() as u32);
        // Without jitter, messages that were deferred together would keep returning together.
        let delay = if wait > recheck && !is_scenario { recheck.mul_f64(0.5 + random() / 2.0) } else { wait };
        // Engines count whole milliseconds.
        let delay = Duration::from_millis(delay.as_nanos().div_ceil(1_000_000).max(1) as u64);
        let deferral = Deferral { turn_at: now + wait, returns_at: now + delay };
        self.all.insert(subject, Waiter::new(quota, sequence, session, Some(deferral)));
        Some(delay)
    }

    pub(super) fn leave_line(&mut self, subject: &Subject) {
        self.in_lines -= 1;
        self.remove(subject);
    }

    pub(super) fn remove(&mut self, subject: &Subject) {
        self.all.remove(subject);
    }

    pub(super) fn remove_sessions(&mut self, is_erased: impl Fn(&SessionId) -> bool) {
        self.all.retain(|_, waiter| !waiter.session.as_ref().is_some_and(&is_erased));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn contains(&self, subject: &Subject, sequence: SequenceNumber) -> bool {
        self.all.get(subject).is_some_and(|waiter| waiter.sequence == sequence)
    }

    pub(super) fn expire(&mut self, now: Duration) {
        self.all.retain(|_, waiter| waiter.deferral.is_none_or(|it| now < it.returns_at + GRACE));
    }

    /// `is_shared`: a message whose delay has ended may be counted by another host.
    pub(super) fn report(&self, now: Duration, is_shared: bool) -> Report {
        let mut counts: HashMap<&str, (&Quota, u64)> = HashMap::new();
        let is_here = |waiter: &&Waiter| !is_shared || waiter.deferral.is_none_or(|it| now < it.returns_at);
        for Waiter { quota, .. } in self.all.values().filter(is_here) {
            counts.entry(quota.id.as_str()).or_insert((&**quota, 0)).1 += 1;
        }
        let row = |(quota, waiting): (&Quota, u64)| {
            let state = quota.state.lock();
            let limit = state.blocked_by.unwrap_or(LimitKind::Rate);
            Held { quota: quota.id.clone(), key: quota.key.clone(), limit, waiting, since: state.waiting_since }
        };
        Report::new(counts.into_values().map(row).collect())
    }
}

//! Decides from successive samples whether an endpoint, or one of its sessions, has stalled.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};

use sprag_api::view::{Stall, StallKind};
use sprag_core::ids::SequenceNumber;
use sprag_transport::{Head, HeadState, Part};
use sprag_worker::{
    EndpointConfig, Left, Running,
    handlers::Handlers,
    intake::Shown,
    progress::{Releases, Subject},
};
use tokio::time::Instant;

use super::query;
use crate::{intake, rates::Rates};

/// Changes whenever a session concludes a message.
type HeadPosition = (SequenceNumber, Option<SequenceNumber>);

fn position(head: &Head) -> HeadPosition {
    (head.sequence, head.parked)
}

fn subject(head: &Head) -> Subject {
    Subject::new(head.session.as_ref(), head.sequence)
}

/// The samples in which a head was not simply waiting for its turn.
struct Taken {
    first_at: Instant,
    last_at: Instant,
    state: HeadState,
}

/// What the source's samples show over time.
#[derive(Default)]
struct SourceHistory {
    heads: Vec<Head>,
    taken: HashMap<HeadPosition, Taken>,
    /// Since when, and for how long, messages have been ready while no host concluded any.
    idle: Option<(Instant, Duration)>,
}

impl SourceHistory {
    fn add(&mut self, heads: Vec<Head>, has_committed: bool, now: Instant, stall_after: Duration) {
        let positions: HashSet<_> = heads.iter().map(position).collect();
        let has_progressed = has_committed || self.heads.iter().any(|head| !positions.contains(&position(head)));
        let is_waiting = heads.iter().any(|head| head.state == HeadState::Ready);
        let since = self.idle.filter(|_| !has_progressed).map_or(now, |(since, _)| since);
        self.idle = is_waiting.then(|| (since, now - since));
        // A message that keeps returning is missing from some samples, while it is at the end of a long line.
        self.taken.retain(|_, taken| now - taken.last_at < stall_after);
        for head in heads.iter().filter(|head| head.state != HeadState::Ready) {
            let first_at = self.taken.get(&position(head)).map_or(now, |taken| taken.first_at);
            self.taken.insert(position(head), Taken { first_at, last_at: now, state: head.state });
        }
        self.heads = heads;
    }

    fn stuck(&self, stall_after: Duration) -> impl Iterator<Item = (&Head, &Taken)> {
        let taken = self.heads.iter().filter_map(|head| Some((head, self.taken.get(&position(head))?)));
        taken.filter(move |(_, taken)| taken.last_at - taken.first_at >= stall_after)
    }

    fn ready(&self) -> impl Iterator<Item = &Head> {
        self.heads.iter().filter(|head| head.state == HeadState::Ready)
    }
}

pub(super) struct EndpointWatch {
    stall_after: Duration,
    commits: u64,
    history: SourceHistory,
    /// When each session was last seen with a running step, which has a timeout of its own.
    in_step: HashMap<Subject, Instant>,
    /// For a remote broker: the last peek or commit, and where the next peek starts.
    peeked: (Instant, SequenceNumber),
}

impl EndpointWatch {
    pub(super) fn new(stall_after: Duration) -> Self {
        Self {
            stall_after,
            commits: 0,
            history: SourceHistory::default(),
            in_step: HashMap::new(),
            peeked: (Instant::now(), SequenceNumber(0)),
        }
    }

    pub(super) async fn sample(
        &mut self,
        handlers: &dyn Handlers,
        rates: &Rates,
        endpoint: &EndpointConfig,
        running: &Running,
    ) -> Vec<Stall> {
        let counters = rates.counters(&endpoint.name);
        let stall_after = self.stall_after;
        let is_complete = self.sample_source(endpoint, counters.progress.commits()).await;
        self.sample_steps(endpoint).await;
        let releases = counters.progress.releases(stall_after);
        let outage = counters.progress.recent_error(stall_after);
        let mut runs = running.list();
        runs.retain(|run| run.endpoint == endpoint.name);

        // Later sources of evidence know more about the cause, and replace earlier ones.
        let mut found = BTreeMap::new();
        for (head, taken) in self.history.stuck(stall_after) {
            let error = outage.clone().filter(|_| taken.state == HeadState::Held);
            let cause = match &head.session {
                Some(session) if endpoint.unreadable.has(session) => UNREADABLE.to_owned(),
                _ if error.is_some() => "it is waiting for the store".to_owned(),
                _ => describe_state(taken.state),
            };
            found.insert(subject(head), (taken.first_at.elapsed(), cause, error));
        }
        found.retain(|subject, _| !self.in_step.contains_key(subject));
        for (key, it) in releases {
            let head = self.history.heads.iter().find(|head| subject(head) == key);
            let age = found.get(&key).map_or(it.first_at.elapsed(), |(age, ..)| *age);
            let is_lasting = age >= stall_after && (it.last_at - it.first_at).saturating_add(it.delay) >= stall_after;
            let is_locked = head.is_some_and(|head| matches!(head.state, HeadState::Locked { .. }));
            // A complete sample without the message proves that another host has concluded it.
            if !is_locked && (found.contains_key(&key) || is_lasting && (head.is_some() || !is_complete)) {
                found.insert(key, (age, describe_releases(&it), Some(it.error)));
            }
        }
        for Left { subject, running_for, event_id, .. } in &runs {
            if *running_for >= stall_after && !self.in_step.contains_key(subject) {
                let cause = "its handler or its commit has not finished".to_owned();
                found.insert(subject.clone(), (*running_for, cause, Some(format!("event {event_id} is running"))));
            }
        }

        let mut overdue = endpoint.service.as_ref().map(|hub| hub.stalls()).unwrap_or_default();
        overdue.retain(|job| job.endpoint == endpoint.name);
        for session in overdue.iter().filter_map(|job| job.session.clone()) {
            found.remove(&Subject::Session(session));
        }

        let new = |kind, age, cause| Stall {
            endpoint: Some(endpoint.name.clone()),
            entity: Some(endpoint.source.clone()),
            ..Stall::new(kind, age, cause)
        };
        let mut stalls = Vec::new();
        let idle = self.history.idle.map(|(_, idle)| idle).filter(|idle| *idle >= stall_after);
        if let (Some(idle), Some(next)) = (idle, self.history.ready().find(|head| !found.contains_key(&subject(head))))
        {
            let held = self.history.heads.iter().filter(|head| head.state == HeadState::Held).count();
            let (cause, error) = explain_idle(handlers, endpoint, outage, held.max(runs.len()), &counters.load);
            stalls.push(Stall { session: next.session.clone(), error, ..new(StallKind::Endpoint, idle, cause) });
        }
        stalls.extend(found.into_iter().map(|(subject, (age, cause, error))| match subject {
            Subject::Session(id) => Stall { session: Some(id), error, ..new(StallKind::Session, age, cause) },
            Subject::Message(number) => {
                Stall { sequence_number: Some(number), error, ..new(StallKind::Message, age, cause) }
            }
        }));
        stalls.extend(overdue.into_iter().map(|job| {
            let kind = if job.session.is_some() { StallKind::Session } else { StallKind::Message };
            let subject = job.event_id.map_or_else(|| "it".to_owned(), |id| format!("event {id}"));
            let error = Some(format!("{subject} is running on the worker {}", job.worker));
            let cause = "its job continues after its time limit".to_owned();
            Stall { session: job.session, error, ..new(kind, job.overdue, cause) }
        }));
        stalls
    }

    async fn sample_steps(&mut self, endpoint: &EndpointConfig) {
        self.in_step.retain(|_, seen_at| seen_at.elapsed() < self.stall_after);
        if self.history.heads.iter().any(|head| head.state == HeadState::Held)
            && let Some(support) = endpoint.transport.step_support()
            && let Some(sessions) = query(support.sessions_with_steps(&endpoint.source)).await
        {
            self.in_step.extend(sessions.into_iter().map(|session| (Subject::Session(session), Instant::now())));
        }
    }

    /// Returns whether the sample has every session of the source that has an active message.
    async fn sample_source(&mut self, endpoint: &EndpointConfig, commits: u64) -> bool {
        let has_committed = std::mem::replace(&mut self.commits, commits) != commits;
        let sampled = query(endpoint.transport.heads(&endpoint.source)).await;
        let now = Instant::now();
        let (heads, is_sampled) = match sampled {
            Some(Some(heads)) => (heads, true),
            Some(None) => (self.peek(endpoint, has_committed, now).await, false),
            None => (Vec::new(), false),
        };
        let is_limiting = is_limiting(endpoint).await;
        self.history.add(heads, has_committed || is_limiting, now, self.stall_after);
        if is_limiting {
            // The source cannot tell these from messages that wait for a limit. Each host still reports its own runs
            // and releases.
            let is_readable = |head: &&Head| !head.session.as_ref().is_some_and(|it| endpoint.unreadable.has(it));
            let SourceHistory { heads, taken, .. } = &mut self.history;
            for head in heads.iter().filter(is_readable) {
                if matches!(head.state, HeadState::Held | HeadState::Delayed) {
                    taken.remove(&position(head));
                }
            }
        }
        let ready = self.history.ready().count();
        is_sampled && ready < Head::MAX_READY && self.history.heads.len() - ready < Head::MAX_TAKEN
    }

    /// A remote broker bills each request, so it is asked once per `stall_after`, and only while nothing commits.
    async fn peek(&mut self, endpoint: &EndpointConfig, has_committed: bool, now: Instant) -> Vec<Head> {
        let (last_at, from) = &mut self.peeked;
        if has_committed {
            *last_at = now;
            return Vec::new();
        }
        if now - *last_at < self.stall_after {
            return self.history.heads.clone();
        }
        *last_at = now;
        let Some(scan) = query(endpoint.transport.peek_bounded(&endpoint.source, Part::Active, None, *from, 1)).await
        else {
            return Vec::new();
        };
        // Scheduled messages get new numbers when they become active, so they need not be scanned again.
        *from = scan.resume_at.unwrap_or(*from);
        let has_sessions = query(endpoint.engine.settings()).await.is_some_and(|it| it.requires_session);
        let head = |first: sprag_transport::Peeked| Head {
            session: first.message.session_id.filter(|_| has_sessions),
            sequence: first.sequence,
            parked: None,
            state: HeadState::Ready,
        };
        scan.messages.into_iter().map(head).collect()
    }
}

/// Whether a limit holds messages back on any host.
async fn is_limiting(endpoint: &EndpointConfig) -> bool {
    let Some(limiter) = &endpoint.limiter else { return false };
    query(limiter.report()).await.is_some_and(|report| report.waiting > 0)
}

const UNREADABLE: &str = "its state is unreadable; see `sprag repair-session`";

fn describe_state(state: HeadState) -> String {
    match state {
        HeadState::Locked { process } => {
            format!("it is locked by the open transaction of PostgreSQL process {process}")
        }
        HeadState::Stranded => "the engine does not offer its next message to any host".to_owned(),
        HeadState::Delayed => "it keeps being released without a result; see the log of each host".to_owned(),
        HeadState::Held | HeadState::Ready => "a host or client holds it without concluding it".to_owned(),
    }
}

fn describe_releases(releases: &Releases) -> String {
    let next = match releases.delay.saturating_sub(releases.last_at.elapsed()).as_secs() {
        0 => String::new(),
        seconds => format!(", next in {seconds} s"),
    };
    format!("this host released it without a result (attempts: {}{next})", releases.count)
}

/// Why an endpoint does not take the messages that are ready, and the error if there is one.
fn explain_idle(
    handlers: &dyn Handlers,
    endpoint: &EndpointConfig,
    outage: Option<String>,
    held: usize,
    load: &sprag_worker::admission::capacity::Load,
) -> (String, Option<String>) {
    let cause = if let Some((_, reason)) = intake::closed(endpoint) {
        reason
    } else if matches!(endpoint.intake.shown(), Shown::NoWorkers) {
        "no worker of its service is connected to this host".to_owned()
    } else if !handlers.is_ready(&endpoint.name) {
        "its handlers are not loaded".to_owned()
    } else if outage.is_some() {
        return ("its source or store is failing".to_owned(), outage);
    } else if let Some(constraint) = *load.constraint.lock() {
        constraint.explanation().to_owned()
    } else if endpoint.service.as_ref().is_some_and(|hub| held >= hub.room().borrow().slots) {
        "the workers that are connected to this host are busy or stopping".to_owned()
    } else if held >= endpoint.concurrency + load.added_slots(endpoint.concurrency, endpoint.growth) {
        format!("unfinished messages use all of its concurrency ({})", endpoint.concurrency)
    } else {
        "the cause is unknown; another host or client may hold the next message".to_owned()
    };
    (cause, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn head(sequence: i64, parked: Option<i64>, state: HeadState) -> Head {
        Head { session: None, sequence: SequenceNumber(sequence), parked: parked.map(SequenceNumber), state }
    }

    /// Takes a sample every 3 s for 90 s. Returns the stuck heads, and whether the whole endpoint has stalled.
    fn watch(sample: impl Fn(i64) -> Vec<Head>) -> (Vec<i64>, bool) {
        let mut history = SourceHistory::default();
        let mut now = Instant::now();
        for n in 0..30 {
            now += Duration::from_secs(3);
            history.add(sample(n), false, now, MINUTE);
        }
        let stuck = history.stuck(MINUTE).map(|(head, _)| head.sequence.0).collect();
        (stuck, history.idle.is_some_and(|(_, idle)| idle >= MINUTE))
    }

    #[test]
    fn work_that_another_host_concludes_is_no_stall() {
        let waits_for_its_turn = |n| vec![head(n, None, HeadState::Held), head(1_000, None, HeadState::Ready)];
        assert_eq!(watch(waits_for_its_turn), (vec![], false));
        let drains = |n| vec![head(1_000, Some(n), HeadState::Held), head(1_001, None, HeadState::Ready)];
        assert_eq!(watch(drains), (vec![], false));
    }

    #[test]
    fn a_sender_that_locks_a_waiting_session_once_is_no_stall() {
        let state = |n| if n == 29 { HeadState::Locked { process: 7 } } else { HeadState::Ready };
        assert_eq!(watch(|n| vec![head(n, None, HeadState::Held), head(1_000, None, state(n))]), (vec![], false));
    }

    #[test]
    fn a_returning_message_is_found_although_samples_miss_it() {
        let returning = |n| (n % 5 == 4).then(|| head(1_000, None, HeadState::Delayed));
        let sample = |n| returning(n).into_iter().chain([head(n, None, HeadState::Ready)]).collect();
        assert_eq!(watch(sample), (vec![1_000], false));
    }

    #[test]
    fn new_arrivals_are_no_progress() {
        assert_eq!(watch(|n| (0..=n).map(|it| head(it, None, HeadState::Ready)).collect()), (vec![], true));
    }
}

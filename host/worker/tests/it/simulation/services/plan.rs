//! What a seed decides: the workers, the messages, their jobs, and what happens to a worker during a job.

use std::time::Duration;

use sprag_worker::{config::UNLIMITED_CONCURRENCY, services::LEASE};

use crate::{
    simulation::{
        cluster::{Environment, Topology},
        faults::Fault,
        random::{between, choose, millis, one_in},
    },
    world::{Setup, retries},
};

pub(super) const TIME_LIMIT: Duration = Duration::from_secs(25);
/// More than a plan's faults can use up, and fewer than the tries of a message that waits for a slow job.
const MAX_DELIVERIES: u32 = 20;

pub(super) struct Plan {
    pub(super) has_sessions: bool,
    pub(super) lease: Duration,
    /// One per worker. A worker that ends is replaced.
    pub(super) concurrencies: Vec<usize>,
    /// In the order in which they are sent.
    pub(super) events: Vec<Event>,
}

pub(super) struct Event {
    pub(super) id: String,
    /// Empty at an endpoint without sessions.
    pub(super) session: String,
    pub(super) delay: Duration,
    /// The first runs. All later ones succeed at once.
    runs: Vec<Run>,
    /// Every run ends its worker's process.
    pub(super) is_deadly: bool,
    /// The operator skips it as soon as it is visible, also during its job.
    pub(super) is_skipped_early: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) result: RunResult,
    pub(super) duration: Duration,
    pub(super) ignores_cancellation: bool,
    /// With the time from the run's start.
    pub(super) mishap: Option<(Duration, Mishap)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunResult {
    Done,
    Transient,
    Failed,
    Wait,
    TimedOut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mishap {
    /// The connection closes at both ends, and loses the frames that are under way.
    Reset,
    /// The connection's frames, and its end, arrive this much later.
    Stall(Duration),
    /// The process stands still.
    Freeze(Duration),
    /// The process ends, and the host notices that only after this time.
    Crash(Duration),
    /// The job itself ends the process.
    Death,
    Stop,
    /// A stop, and a crash a second later.
    StopAndKill,
}

impl Plan {
    pub(super) fn draw(topology: Topology) -> (Environment, Self) {
        let has_sessions = !one_in(5);
        let lease = choose(&[(2, Duration::from_secs(6)), (1, LEASE)]);
        let count = between(4, 7);
        let deadly = one_in(3).then(|| between(1, count));
        let events = (1..=count).map(|number| Event::draw(number, has_sessions, deadly == Some(number), lease));
        let events = events.collect();
        let setup = Setup {
            sessions: has_sessions,
            deliveries: MAX_DELIVERIES,
            concurrency: choose(&[(4, UNLIMITED_CONCURRENCY), (1, 2)]),
            retry: retries(2).filter(|_| deadly.is_none() && one_in(2)),
            latency: millis(&[(1, 3)]),
            ..Setup::default()
        };
        let faults = (0..between(1, 4)).map(|_| Fault::draw(topology, 6 * count)).collect();
        let concurrencies = (0..between(1, 3)).map(|_| between(1, 3) as usize).collect();
        (Environment { topology, setup, faults }, Self { has_sessions, lease, concurrencies, events })
    }

    pub(super) fn event(&self, id: &str) -> &Event {
        self.events.iter().find(|event| event.id == id).unwrap_or_else(|| panic!("event {id} was never sent"))
    }
}

impl Event {
    fn draw(number: u32, has_sessions: bool, is_deadly: bool, lease: Duration) -> Self {
        let session = if has_sessions { ["a", "b", "c"][between(0, 2) as usize] } else { "" };
        Self {
            id: format!("{}{number}", if has_sessions { session } else { "e" }),
            session: session.to_owned(),
            delay: millis(&[(6, 0), (2, 30), (1, 3_000)]),
            runs: (0..choose(&[(4, 1), (1, 2)])).map(|_| Run::draw(lease)).collect(),
            is_deadly,
            is_skipped_early: !is_deadly && one_in(6),
        }
    }

    /// `number` counts from 1.
    pub(super) fn run(&self, number: usize) -> Run {
        let quick =
            Run { result: RunResult::Done, duration: Duration::ZERO, ignores_cancellation: false, mishap: None };
        if self.is_deadly {
            return Run { duration: TIME_LIMIT, mishap: Some((Duration::from_millis(200), Mishap::Death)), ..quick };
        }
        self.runs.get(number - 1).copied().unwrap_or(quick)
    }

    /// The jobs with the same lane must not overlap.
    pub(super) fn lane(&self) -> &str {
        if self.session.is_empty() { &self.id } else { &self.session }
    }
}

impl Run {
    fn draw(lease: Duration) -> Self {
        use RunResult::*;
        let duration = match between(1, 14) {
            1 => TIME_LIMIT + millis(&[(1, 6_000)]),
            2 => lease + millis(&[(1, 8_000)]),
            _ => millis(&[(2, 0), (2, 20), (2, 400), (3, 4_000)]),
        };
        let outage = choose(&[(1, Duration::ZERO), (1, lease)]) + millis(&[(1, 8_000)]);
        let mishap = choose(&[
            (4, Mishap::Reset),
            (3, Mishap::Stall(outage)),
            (3, Mishap::Freeze(outage)),
            (1, Mishap::Crash(Duration::ZERO)),
            (1, Mishap::Crash(outage)),
            (2, Mishap::Stop),
            (1, Mishap::StopAndKill),
        ]);
        // Half of them strike while the result is on its way or being committed.
        let at = if one_in(2) { duration + millis(&[(1, 12)]) } else { duration.mul_f64(sprag_clock::random()) };
        Self {
            result: choose(&[(12, Done), (1, Transient), (2, Failed), (1, Wait)]),
            duration,
            ignores_cancellation: one_in(2),
            mishap: one_in(3).then_some((at, mishap)),
        }
    }
}

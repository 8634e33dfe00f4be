//! What a seed decides: the endpoint's settings, the messages, the results of their runs and the faults.

use std::{fmt, time::Duration};

use sprag_testkit::faulty_store::Call;

pub(super) const LOCK_DURATION: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topology {
    /// One host with the embedded engine.
    Embedded,
    /// Two hosts with the Service Bus client and the split engine. They share a broker and a store.
    ServiceBus,
}

pub(super) struct Plan {
    pub(super) topology: Topology,
    pub(super) concurrency: usize,
    pub(super) batches: bool,
    pub(super) retries: bool,
    /// The endpoint has a rate, and a concurrency per key.
    pub(super) limits: bool,
    /// The one-way latency of a healthy network.
    pub(super) latency: Duration,
    /// How often the operator looks for blocked sessions.
    pub(super) operator_interval: Duration,
    /// In the order in which they are first sent.
    pub(super) events: Vec<Event>,
    pub(super) sends: Vec<Transmission>,
    pub(super) faults: Vec<Fault>,
}

#[derive(Debug)]
pub(super) struct Event {
    pub(super) id: String,
    pub(super) session: String,
    /// The first runs. All later ones succeed at once.
    pub(super) runs: Vec<Run>,
    pub(super) reads: Reads,
    pub(super) publications: u32,
    pub(super) resolution: Resolution,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) result: RunResult,
    pub(super) duration: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunResult {
    Done,
    Transient,
    Failed,
    Handoff,
}

/// The list in the state that a run reads and appends its event to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    /// Without a read, no state conflict can stop a second commit of the event.
    Nothing,
    SessionList,
    /// Sessions conflict over this one.
    SharedList,
}

/// What the operator does about an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resolution {
    /// Resubmits a failure and completes a handoff.
    Finish,
    Skip,
    /// Also skips the event while it is parked.
    SkipEarly,
}

/// One send of an event. A second one is a duplicate.
pub(super) struct Transmission {
    pub(super) delay: Duration,
    pub(super) event: usize,
}

/// Strikes the host that makes the `nth` store call of this kind, so that faults coincide with work.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) call: Call,
    pub(super) nth: u32,
    pub(super) kind: FaultKind,
    /// From the call to the fault. Faults of the call itself ignore it.
    pub(super) delay: Duration,
    /// How long the fault lasts, or the host stays down.
    pub(super) duration: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// The process is killed, and its connections close.
    Crash,
    /// The host shuts down in order and starts again.
    Restart,
    /// The call fails without an effect.
    ErrorBefore,
    /// The call takes effect and then fails.
    ErrorAfter,
    /// All of the host's store calls fail.
    StoreOutage,
    /// The call takes effect late, even if its host has crashed meanwhile.
    SlowCall,
    /// An operator pauses and resumes the endpoint.
    Pause,
    /// A crash that the broker does not notice.
    PowerLoss,
    /// The host's connections close, and new ones succeed.
    Cut,
    /// No bytes arrive for a while.
    Partition,
    SlowNetwork,
    /// A slow call while the host cannot reach the broker, so that the other host takes over its sessions.
    Freeze,
}

impl FaultKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Restart => "restart",
            Self::ErrorBefore => "store error before the effect",
            Self::ErrorAfter => "store error after the effect",
            Self::StoreOutage => "store outage",
            Self::SlowCall => "slow store call",
            Self::Pause => "pause",
            Self::PowerLoss => "power loss",
            Self::Cut => "cut connection",
            Self::Partition => "partition",
            Self::SlowNetwork => "slow network",
            Self::Freeze => "freeze",
        }
    }
}

impl Topology {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::ServiceBus => "service_bus",
        }
    }

    pub(super) fn fault_names(self) -> Vec<&'static str> {
        self.faults().into_iter().map(|(_, kind)| kind.name()).collect()
    }

    /// With their weights.
    fn faults(self) -> Vec<(u32, FaultKind)> {
        use FaultKind::*;
        let mut faults = vec![
            (4, Crash),
            (1, Restart),
            (2, ErrorBefore),
            (3, ErrorAfter),
            (1, StoreOutage),
            (1, SlowCall),
            (1, Pause),
        ];
        if self == Self::ServiceBus {
            faults.extend([(1, PowerLoss), (4, Cut), (1, Partition), (1, SlowNetwork), (4, Freeze)]);
        }
        faults
    }

    /// The calls that trigger faults, with their weights.
    fn triggers(self) -> Vec<(u32, Call)> {
        let mut calls = vec![(16, Call::Write), (2, Call::Check), (1, Call::State), (1, Call::Actions)];
        if self == Self::ServiceBus {
            calls.extend([(2, Call::Fence), (2, Call::Outbox), (1, Call::DecisionDone), (1, Call::CloseClaim)]);
        }
        calls
    }
}

impl Plan {
    /// Draws from the seeded clock, so it must come first in a simulation.
    pub(super) fn draw(topology: Topology) -> Self {
        let (sessions, count) = (between(2, 3), between(5, 9));
        let events: Vec<_> = (1..=count).map(|number| Event::draw(number, sessions)).collect();
        let mut sends = Vec::new();
        for event in 0..events.len() {
            sends.push(Transmission { delay: millis(&[(6, 0), (2, 30), (1, 1_500)]), event });
            if between(1, 4) == 1 {
                let event = between(0, event as u32) as usize;
                sends.push(Transmission { delay: millis(&[(2, 0), (2, 30), (1, 1_500)]), event });
            }
        }
        let draw_fault = |_| Fault {
            call: choose(&topology.triggers()),
            nth: between(1, count + 4),
            kind: choose(&topology.faults()),
            delay: millis(&[(2, 8), (1, 40)]),
            duration: choose(&[(1, Duration::ZERO), (1, LOCK_DURATION)]) + millis(&[(1, 3_000)]),
        };
        Self {
            topology,
            concurrency: between(1, 3) as usize,
            batches: between(0, 3) > 0,
            retries: between(0, 1) == 1,
            latency: millis(&[(1, 3)]),
            operator_interval: Duration::from_millis(between(200, 1_500).into()),
            faults: (0..between(2, 6)).map(draw_fault).collect(),
            // Derived, so that each seed keeps the faults and results that it draws.
            limits: count % 4 == 0,
            events,
            sends,
        }
    }

    pub(super) fn event(&self, id: &str) -> &Event {
        self.events.iter().find(|event| event.id == id).unwrap_or_else(|| panic!("event {id} was never sent"))
    }
}

impl Event {
    fn draw(number: u32, sessions: u32) -> Self {
        use RunResult::*;
        let session = ["a", "b", "c"][between(1, sessions) as usize - 1];
        let draw_run = |_| Run {
            result: choose(&[(10, Done), (2, Transient), (5, Failed), (2, Handoff)]),
            duration: match between(1, 25) {
                1 => LOCK_DURATION + Duration::from_secs(1),
                _ => millis(&[(3, 0), (3, 20), (1, 400)]),
            },
        };
        Self {
            id: format!("{session}{number}"),
            session: session.to_owned(),
            runs: (0..between(1, 3)).map(draw_run).collect(),
            reads: choose(&[(2, Reads::Nothing), (1, Reads::SessionList), (1, Reads::SharedList)]),
            publications: between(1, 2),
            resolution: choose(&[(5, Resolution::Finish), (3, Resolution::Skip), (1, Resolution::SkipEarly)]),
        }
    }

    pub(super) fn list_key(&self) -> Option<String> {
        match self.reads {
            Reads::Nothing => None,
            Reads::SessionList => Some(format!("list/{}", self.session)),
            Reads::SharedList => Some("list/shared".to_owned()),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topology, concurrency, batches, retries, latency, .. } = self;
        write!(f, "{topology:?}, concurrency {concurrency}, batches {batches}, retries {retries}, latency {latency:?}")
    }
}

/// Uniform, including both ends.
pub(super) fn between(low: u32, high: u32) -> u32 {
    low + (sprag_clock::random() * f64::from(high - low + 1)) as u32
}

fn choose<T: Copy>(weighted: &[(u32, T)]) -> T {
    let all: Vec<T> = weighted.iter().flat_map(|&(weight, it)| std::iter::repeat_n(it, weight as usize)).collect();
    all[between(1, all.len() as u32) as usize - 1]
}

/// Chooses one of the weighted limits, then a duration up to it.
fn millis(limits: &[(u32, u32)]) -> Duration {
    Duration::from_millis(between(0, choose(limits)).into())
}

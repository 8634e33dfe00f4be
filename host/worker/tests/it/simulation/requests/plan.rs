//! What a seed decides: the endpoint's settings, the requests, the results of their runs and the interventions.

use std::time::Duration;

use sprag_core::retry::RetryPolicy;

use crate::{
    limits::limits,
    simulation::{
        cluster::{Environment, LOCK_DURATION, Topology},
        faults::Fault,
        random::{between, choose, millis, one_in, pick},
    },
    world::{Setup, retries},
};

/// The type of all requests that do not collide by their type.
const USUAL_TYPE: &str = "Order";
const OTHER_TYPE: &str = "Refund";
const SESSIONS: [&str; 3] = ["a", "b", "c"];

pub(crate) struct Plan {
    pub(crate) has_inbox: bool,
    /// How often the operator looks for failures.
    pub(crate) operator_interval: Duration,
    pub(crate) events: Vec<Event>,
    pub(crate) requests: Vec<Request>,
}

/// All requests with one id. At most one of them may take effect.
pub(crate) struct Event {
    pub(crate) id: String,
    /// The first runs. All later ones succeed at once.
    pub(crate) runs: Vec<Run>,
    /// The result of every run on a canary, in place of the planned one.
    pub(crate) on_candidate: Option<RunResult>,
    /// The time that its handoffs allow.
    pub(crate) deadline: Option<Duration>,
    pub(crate) resolution: Resolution,
    pub(crate) is_erased: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Run {
    pub(crate) result: RunResult,
    pub(crate) duration: Duration,
    pub(crate) intervention: Option<Intervention>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunResult {
    Done,
    Transient,
    Failed,
    DeadLetter,
    Handoff,
}

/// An action that the operator takes whatever the state of its event.
#[derive(Clone, Copy)]
pub(crate) struct Intervention {
    pub(crate) action: Action,
    /// An index of [`Plan::events`].
    pub(crate) event: usize,
    /// From the start of the run that triggers it.
    pub(crate) delay: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Resubmit,
    Skip,
    /// Replays the event's dead letters.
    Replay,
    CompleteHandoff,
    FailHandoff,
    /// Cancels the event's scheduled retry or deadline.
    Cancel,
    SkipSession,
}

/// What the operator does about an event that would otherwise stay as it is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// Resubmits a failure, resubmits or replays a dead letter, and completes or fails a handoff.
    Finish,
    /// Skips the event, and leaves a dead letter alone.
    Abandon,
}

/// A send or a call. Its body is its name, so that a run and a reply can be traced to it.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) is_call: bool,
    pub(crate) session: &'static str,
    pub(crate) event_type: &'static str,
    /// From the start of the workload.
    pub(crate) delay: Duration,
    /// How long a call waits before it takes the 202 and follows the `Location`.
    pub(crate) timeout: Duration,
    /// The message becomes a dead letter unless a host takes it at once.
    pub(crate) expires: bool,
}

impl Plan {
    pub(crate) fn draw(topology: Topology) -> (Environment, Self) {
        let sessions = one_in(2);
        let inbox = !one_in(3);
        let setup = Setup {
            sessions,
            inbox,
            lease: (inbox && !sessions && one_in(3)).then_some(LOCK_DURATION),
            deliveries: choose(&[(1, 3), (2, 30)]),
            growth: one_in(2).then_some(crate::capacity::UNLIMITED),
            concurrency: if sessions { between(1, 3) } else { between(1, 8) } as usize,
            runs_ahead: one_in(2),
            retry: draw_retry_policy(),
            latency: millis(&[(1, 3)]),
            limits: if one_in(5) { limits(Some("20/s"), None, Some(2)) } else { Default::default() },
            ..Setup::default()
        };
        let count = between(3, 6);
        let plan = Self::draw_requests(count, inbox, topology != Topology::ServiceBus);
        let faults = (0..between(0, 4)).map(|_| Fault::draw(topology, 2 * count)).collect();
        (Environment { topology, setup, faults }, plan)
    }

    pub(crate) fn draw_requests(count: u32, has_inbox: bool, has_calls: bool) -> Self {
        let events: Vec<_> = (0..count).map(|index| Event::draw(index, count)).collect();
        let mut requests = Vec::new();
        for event in &events {
            let first = Request {
                name: format!("{}.1", event.id),
                id: event.id.clone(),
                is_call: has_calls && !one_in(3),
                session: pick::<&str>(&SESSIONS),
                event_type: USUAL_TYPE,
                delay: millis(&[(3, 10), (1, 1_500)]),
                timeout: millis(&[(2, 0), (1, 1_000)]),
                expires: false,
            };
            // Without an inbox, a send with a used id is a new message.
            let repeats = if first.is_call || has_inbox { choose(&[(3, 0), (2, 1), (1, 2)]) } else { 0 };
            requests.extend((0..repeats).map(|index| first.draw_repeat(index + 2, has_inbox)));
            requests.push(first);
        }
        Self { has_inbox, operator_interval: Duration::from_millis(between(200, 1_500).into()), events, requests }
    }

    pub(crate) fn event(&self, id: &str) -> &Event {
        self.events.iter().find(|event| event.id == id).unwrap_or_else(|| panic!("event {id} was never sent"))
    }

    pub(crate) fn request(&self, name: &str) -> &Request {
        self.requests.iter().find(|it| it.name == name).unwrap_or_else(|| panic!("{name:?} was never sent"))
    }

    pub(crate) fn requests_of(&self, event: &Event) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(|request| request.id == event.id)
    }

    pub(crate) fn calls(&self) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(|request| request.is_call)
    }
}

/// The product adds a suffix to the event id of a message whose id another session has used.
pub(crate) fn message_id_of(event_id: &str) -> &str {
    event_id.split_once('~').map_or(event_id, |(id, _)| id)
}

fn draw_retry_policy() -> Option<RetryPolicy> {
    let mut policy = retries(between(2, 3)).filter(|_| !one_in(4))?;
    policy.schedule.base += millis(&[(2, 0), (1, 2_000)]);
    Some(policy)
}

impl Event {
    fn draw(index: u32, events: u32) -> Self {
        use RunResult::*;
        let draw_run = |_| {
            let duration = match between(1, 40) {
                1 => LOCK_DURATION + Duration::from_secs(1),
                _ => millis(&[(1, 0), (2, 20), (3, 400)]),
            };
            let target = if one_in(4) { between(0, events - 1) } else { index };
            Run {
                result: choose(&[(5, Done), (2, Transient), (7, Failed), (3, DeadLetter), (2, Handoff)]),
                duration,
                intervention: one_in(3).then(|| Intervention::draw(target as usize)),
            }
        };
        let mut runs: Vec<_> = (0..between(1, 5)).map(draw_run).collect();
        if one_in(4) {
            // An action that overlaps a retry is too rare otherwise.
            let action = *pick(&[Action::Resubmit, Action::Skip]);
            let intervention = Some(Intervention { action, event: index as usize, delay: millis(&[(1, 50)]) });
            let failure = Run { result: Failed, duration: Duration::ZERO, intervention: None };
            let retry = Run { result: choose(&[(3, Done), (1, Failed)]), duration: millis(&[(1, 400)]), intervention };
            let rival = Run { result: Done, duration: millis(&[(1, 400)]), intervention: None };
            runs.splice(0..0, [failure, retry].into_iter().chain(one_in(2).then_some(rival)));
        }
        Self {
            id: format!("e{}", index + 1),
            runs,
            on_candidate: None,
            deadline: one_in(2).then(|| millis(&[(1, 100), (1, 3_000)])),
            resolution: choose(&[(3, Resolution::Finish), (1, Resolution::Abandon)]),
            is_erased: false,
        }
    }
}

impl Intervention {
    fn draw(event: usize) -> Self {
        use Action::*;
        let actions = [
            (6, Resubmit),
            (4, Skip),
            (2, Replay),
            (1, CompleteHandoff),
            (1, FailHandoff),
            (1, Cancel),
            (1, SkipSession),
        ];
        Self { action: choose(&actions), event, delay: millis(&[(3, 10), (2, 500)]) }
    }
}

impl Request {
    /// Another request with the same id: a true repeat, or one that collides with this call.
    fn draw_repeat(&self, number: u32, has_inbox: bool) -> Self {
        let mut repeat = Self {
            name: format!("{}.{number}", self.id),
            delay: self.delay + millis(&[(3, 5), (2, 500), (1, 4_000)]),
            ..self.clone()
        };
        match if self.is_call { between(1, 6) } else { 0 } {
            1 | 2 => repeat.session = *pick(&SESSIONS),
            3 => repeat.event_type = OTHER_TYPE,
            4 => repeat.is_call = !has_inbox,
            _ => {}
        }
        repeat.expires = !repeat.is_call && one_in(2);
        repeat
    }

    /// Whether both are the same call, so that they share an answer.
    pub(crate) fn is_same_call(&self, other: &Self) -> bool {
        let identity = |it: &Self| (it.id.clone(), it.is_call, it.session, it.event_type);
        self.is_call && identity(self) == identity(other)
    }
}

//! What a seed decides: the orders' messages, the results of their steps, and the deployment.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    simulation::{
        cluster::{Environment, LOCK_DURATION, Topology},
        faults::Fault,
        random::{between, choose, millis, one_in},
    },
    world::{Setup, retries},
};

pub(super) const RESERVE: &str = "reserve";
/// The steps before the payment and the packing. They share a name, so one order teaches its host about the next.
pub(super) const CHECKS: [&str; 3] = ["check 1", "check 2", "check 3"];
pub(super) const PAY: &str = "pay";
/// Only version 2 has this step, so no journal that goes beyond the payment fits it and another.
pub(super) const AUDIT: &str = "audit";
pub(super) const SHIP: &str = "ship";
/// The compensation.
pub(super) const RELEASE: &str = "release";
/// The step of the child workflow.
pub(super) const PACK: &str = "pack";
/// The plain handler, whose runs are planned and recorded like a step's tries.
pub(super) const BILL: &str = "bill";

/// No order starts earlier, so that a signal can precede it.
const FIRST_START: Duration = Duration::from_millis(100);

pub(super) struct Plan {
    /// How often the operator looks for failures without being told of one.
    pub(super) operator_interval: Duration,
    pub(super) orders: Vec<Order>,
    /// Each version that begins to serve, with the delay since the previous one.
    pub(super) deployments: Vec<(Duration, u8)>,
    /// The hosts store shared moves instead of rewriting the records that fit.
    pub(super) shares_moves: bool,
}

/// The times of its messages count from the start of the workload.
pub(super) struct Order {
    /// Also its session.
    pub(super) id: String,
    pub(super) is_call: bool,
    /// Copies of one message.
    pub(super) starts: Vec<Duration>,
    /// Copies of one signal. Empty if it is missing.
    pub(super) decisions: Vec<Duration>,
    pub(super) cancellation: Option<Duration>,
    /// How long it sleeps beside its first step. That step can fail before the function awaits it.
    pub(super) delay: Duration,
    /// A cancellation does not reach the call of the plain handler.
    pub(super) shields_invoice: bool,
    /// It awaits its calls one after the other, so the shipment can fail before it is awaited.
    pub(super) awaits_in_turn: bool,
    /// How long it waits for the decision.
    pub(super) timeout: Duration,
    /// The timeout is a sleep that races the receive. Version 3 does the opposite, so it fits no other version's wait.
    pub(super) uses_race: bool,
    pub(super) give_up_after: Duration,
    /// How long its shipment sleeps.
    pub(super) transit: Duration,
    pub(super) replays_after_steps: bool,
    /// The least length of a step's result. Long ones split the journal.
    pub(super) result_length: usize,
    /// The steps that send no request, and so may share a commit.
    pub(super) local_steps: BTreeSet<&'static str>,
    /// The first tries of each step. All later ones succeed at once.
    tries: BTreeMap<&'static str, Vec<PlannedTry>>,
}

#[derive(Clone, Copy)]
pub(super) struct PlannedTry {
    pub(super) result: TryResult,
    pub(super) duration: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TryResult {
    Done,
    /// The host tries again.
    Error,
    Failed,
}

impl Plan {
    pub(super) fn draw(topology: Topology) -> (Environment, Self) {
        let setup = Setup {
            deliveries: 30,
            concurrency: between(1, 4) as usize,
            retry: retries(2).filter(|_| one_in(4)),
            ..Setup::default()
        };
        let count = between(2, 3);
        let mut deployments = vec![(millis(&[(1, 1_500), (1, 4_000)]), 2)];
        deployments.extend(one_in(2).then(|| (millis(&[(1, 2_000)]), 1)));
        let shares_moves = one_in(2);
        if shares_moves && !one_in(3) {
            // Around the mover's first pass, so that orders still wait when their move's target is replaced.
            let second = Duration::from_millis(between(400, 700).into());
            deployments = vec![(second, 2), (millis(&[(1, 1_000)]), 3)];
            deployments.extend(one_in(2).then(|| (millis(&[(1, 3_000)]), choose(&[(1, 1), (1, 2)]))));
        }
        let plan = Self {
            operator_interval: Duration::from_millis(between(500, 1_500).into()),
            orders: (1..=count).map(Order::draw).collect(),
            deployments,
            shares_moves,
        };
        let faults = (0..between(0, 4)).map(|_| Fault::draw(topology, 12 * count)).collect();
        (Environment { topology, setup, faults }, plan)
    }

    /// The order that a session belongs to, which may be a callee's.
    pub(super) fn order(&self, session: &str) -> &Order {
        let id = session.split_once('-').map_or(session, |(id, _)| id);
        self.orders.iter().find(|order| order.id == id).unwrap_or_else(|| panic!("no order has the session {session}"))
    }
}

impl Order {
    fn draw(number: u32) -> Self {
        let start = FIRST_START + millis(&[(1, 500)]);
        let timeout = Duration::from_millis(between(500, 2_500).into());
        let decisions = match between(1, 10) {
            1 => Vec::new(),
            2 | 3 => draw_copies(millis(&[(1, 90)])),
            // Close to the timeout, on either side.
            4 | 5 => draw_copies(start + timeout + millis(&[(2, 50), (1, 500)])),
            _ => draw_copies(start + millis(&[(1, 500)])),
        };
        // The weights of an error and of a failure, against 8 for a success.
        let risks = [(RESERVE, 1, 2), (PAY, 8, 1), (AUDIT, 1, 1), (SHIP, 1, 1), (RELEASE, 1, 1)];
        let risks = risks.into_iter().chain([(PACK, 1, 4), (BILL, 1, 4)]).chain(CHECKS.map(|step| (step, 1, 0)));
        let local_steps = CHECKS.into_iter().filter(|_| !one_in(10));
        let local_steps =
            local_steps.chain([RESERVE, PAY, AUDIT, SHIP, RELEASE, PACK].into_iter().filter(|_| !one_in(3)));
        Self {
            id: format!("o{number}"),
            is_call: one_in(2),
            starts: draw_copies(start),
            decisions,
            cancellation: one_in(4).then(|| start + millis(&[(1, 1_000), (1, 4_000)])),
            delay: millis(&[(1, 0), (1, 300)]),
            shields_invoice: one_in(2),
            awaits_in_turn: one_in(2),
            timeout,
            uses_race: one_in(2),
            give_up_after: millis(&[(1, 900), (2, 5_000)]),
            transit: millis(&[(1, 2_000)]),
            replays_after_steps: one_in(4),
            result_length: choose(&[(2, 0), (1, 2_500)]),
            local_steps: local_steps.collect(),
            tries: risks.map(|(step, errors, failures)| (step, draw_tries(errors, failures))).collect(),
        }
    }

    /// `number` counts from 1.
    pub(super) fn planned_try(&self, step: &str, number: usize) -> PlannedTry {
        let planned = self.tries[step].get(number - 1).copied();
        planned.unwrap_or(PlannedTry { result: TryResult::Done, duration: Duration::ZERO })
    }

    pub(super) fn shipment_session(&self) -> String {
        format!("{}-shipment", self.id)
    }

    pub(super) fn invoice_session(&self) -> String {
        format!("{}-invoice", self.id)
    }
}

fn draw_copies(first: Duration) -> Vec<Duration> {
    let mut times = vec![first];
    times.extend(one_in(3).then(|| first + millis(&[(2, 5), (2, 500), (1, 6_000)])));
    times
}

fn draw_tries(errors: u32, failures: u32) -> Vec<PlannedTry> {
    let draw = |_| PlannedTry {
        result: choose(&[(8, TryResult::Done), (errors, TryResult::Error), (failures, TryResult::Failed)]),
        duration: match between(1, 60) {
            1 => LOCK_DURATION + Duration::from_secs(1),
            _ => millis(&[(1, 0), (3, 20), (1, 400)]),
        },
    };
    (0..between(1, 3)).map(draw).collect()
}

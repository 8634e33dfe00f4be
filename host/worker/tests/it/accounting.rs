//! A property of the real worker: whatever is sent, returned, repaired or restarted, every message is accounted for,
//! sessions keep their order, and an operator can free every session.
//!
//! The scenarios are seeded. `SPRAG_SOAK` runs more of them, and `SPRAG_SEED` others.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
    test_runner::{Config, RngSeed, TestRunner},
};
use sprag_api::{Error, SkipSession};
use sprag_core::{
    action::{ActionKind, ActionState},
    effect::{HistoryKind, HistoryLine},
    message::Message,
    outcome::Outcome,
    run::{End, StateWrite, UnitOfWork},
};
use sprag_testkit::soak_rounds;

use crate::{
    collisions::{message, rows, text},
    waiting::poll,
    world::{Bench, ENDPOINT, HANG_GUARD, SOURCE, Setup, World, fails, operator, retries, until},
};

const SESSIONS: &[&str] = &["s", "t"];
const IDS: &[&str] = &["a", "A", "a ", "\u{e9}", "e\u{301}", "orders#2"];

#[derive(Debug, Clone)]
enum Identity {
    MessageId(&'static str),
    CloudEvent { source: &'static str, id: &'static str },
    Missing,
}

#[derive(Debug, Clone)]
struct Sent {
    session: &'static str,
    identity: Identity,
    event_id: Option<&'static str>,
    /// The result of each run. The last one repeats.
    results: Vec<End>,
}

impl Sent {
    /// Copies of a message share their type and other messages do not, so a row's type says whose it is.
    fn event_type(&self, serial: usize) -> String {
        match &self.identity {
            Identity::Missing => format!("anonymous {serial}"),
            identity => format!("{identity:?}"),
        }
    }

    fn message(&self, serial: usize) -> Message {
        let event_type = self.event_type(serial);
        let mut properties = Vec::from_iter(self.event_id.map(|id| ("EventId", id)));
        let id = match self.identity {
            Identity::MessageId(id) => Some(id),
            Identity::Missing => None,
            Identity::CloudEvent { source, id } => {
                properties.extend([("cloudEvents:specversion", "1.0"), ("cloudEvents:type", &event_type)]);
                properties.extend([("cloudEvents:source", source), ("cloudEvents:id", id)]);
                None
            }
        };
        let message = message(self.session, id, &serial.to_string(), &properties);
        Message { subject: Some(event_type.into()), ..message }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Send(Sent),
    Act(ActionKind, Index),
    SkipSession(&'static str),
    /// Whether a handler takes the types sent so far.
    Deploy(bool),
    Restart,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let identity = prop_oneof![
        3 => select(IDS).prop_map(Identity::MessageId),
        1 => (select(&["/eu", "/us"]), select(&IDS[..2])).prop_map(|(source, id)| Identity::CloudEvent { source, id }),
        1 => Just(Identity::Missing),
    ];
    let result = prop_oneof![
        3 => Just(End::Done),
        3 => Just(fails("no")),
        2 => Just(End::transient("later")),
        1 => Just(End::Discard { reason: "old".into() }),
        1 => Just(End::DeadLetter { reason: "bad".into(), text: "never".into() }),
        1 => Just(End::Handoff { reason: "job".into(), external_id: None, expected_by: None }),
    ];
    let sent = (select(SESSIONS), identity, proptest::option::of(select(&IDS[..2])), vec(result, 1..4));
    let kind = select(&[ActionKind::Resubmit, ActionKind::Skip, ActionKind::HandoffComplete, ActionKind::HandoffFail]);
    prop_oneof![
        12 => sent.prop_map(|(session, identity, event_id, results)| Step::Send(Sent { session, identity, event_id, results })),
        8 => (kind, any::<Index>()).prop_map(|(kind, event)| Step::Act(kind, event)),
        1 => select(SESSIONS).prop_map(Step::SkipSession),
        1 => any::<bool>().prop_map(Step::Deploy),
        1 => Just(Step::Restart),
        1 => Just(Step::Crash),
    ]
}

/// What was sent, by serial number, and every run in order.
#[derive(Default, Clone)]
struct Log {
    sent: Vec<Sent>,
    runs: Vec<(usize, End)>,
}

impl Log {
    fn run(&mut self, serial: usize) -> (End, UnitOfWork) {
        let results = &self.sent[serial].results;
        let earlier = self.runs.iter().filter(|(other, _)| *other == serial).count();
        let result = results[earlier.min(results.len() - 1)].clone();
        self.runs.push((serial, result.clone()));
        let key = format!("{}/{}", self.event_type(serial), self.runs.len());
        let writes =
            Vec::from_iter((result == End::Done).then(|| StateWrite { key, value: Some("done".into()), ttl: None }));
        (result, UnitOfWork { writes, ..UnitOfWork::default() })
    }

    fn event_type(&self, serial: usize) -> String {
        self.sent[serial].event_type(serial)
    }
}

/// An operator may be told that an action does not apply. Any other error is a fault.
fn accepted<T>(result: Result<T, Error>) -> Option<T> {
    assert!(matches!(result, Ok(_) | Err(Error::Conflict(_) | Error::NotFound(_))), "{:?}", result.err());
    result.ok()
}

async fn until_quiet(world: &World, with_scheduled: bool) {
    until("the queue is empty", async || {
        let info = world.transport.describe(&SOURCE.into()).await.expect("the source exists");
        let is_empty = info.active == 0 && (info.scheduled == 0 || !with_scheduled);
        is_empty && world.sessions().await.iter().all(|session| !session.locked)
    })
    .await;
}

async fn play(bench: Bench, has_retries: bool, steps: Vec<(Step, bool)>) {
    let log = Arc::new(Mutex::new(Log::default()));
    let handler = Arc::clone(&log);
    let setup = Setup { deliveries: 4, retry: retries(2).filter(|_| has_retries), ..Setup::default() };
    let world = World::start_with(bench, setup, move |input, _| {
        std::future::ready(handler.lock().run(text(&input.message).parse().expect("a serial number")))
    })
    .await;
    let mut actions = vec![];
    for (step, waits) in steps {
        let serial = log.lock().sent.len();
        match step {
            Step::Send(sent) => {
                log.lock().sent.push(sent.clone());
                world.send(vec![sent.message(serial)]).await;
            }
            Step::Act(kind, pick) => {
                let mut open = rows(&world).await;
                open.retain(|row| !matches!(row.outcome.outcome, Outcome::Completed | Outcome::Skipped));
                open.sort_by_key(|row| row.outcome.event_type.clone());
                if !open.is_empty() {
                    let action = world.act(kind, pick.get(&open).outcome.event_id.as_str()).await;
                    actions.extend(accepted(action).map(|action| action.id));
                }
            }
            Step::SkipSession(session) => {
                let request = SkipSession { endpoint: None, reason: "r".into(), dry_run: false, previewed: None };
                let skip = world.operations.sessions.skip_session(&session.into(), request, &operator()).await;
                actions.extend(accepted(skip).and_then(|skip| skip.action));
            }
            Step::Deploy(claimed) => (0..serial).for_each(|n| world.script.claim(&log.lock().event_type(n), claimed)),
            // Only the transport in memory frees a dead host's locks at once.
            Step::Crash if matches!(bench, Bench::Memory | Bench::Postgres) => {
                world.kill().await;
                // The dead relay's claims would hold up actions for 30 s.
                let outbox = world.store.outbox(&Default::default()).await.expect("the store answers");
                let ids = Vec::from_iter(outbox.items.iter().map(|row| row.id));
                world.store.outbox_release(&ids).await.expect("the store answers");
                world.go().await;
            }
            Step::Restart | Step::Crash => {
                world.stop().await;
                world.go().await;
            }
        }
        if waits {
            until_quiet(&world, false).await;
        }
    }
    free_sessions(&world).await;
    for id in actions {
        assert_ne!(world.answered(id).await, ActionState::Open);
    }
    let log = log.lock().clone();
    check_accounts(&world, &log).await;
    check_order(&world, &log).await;
    world.end().await;
}

/// Skips whatever blocks a session, until every event has ended and nothing is parked.
async fn free_sessions(world: &World) {
    let freed = poll(HANG_GUARD, async || {
        until_quiet(world, true).await;
        let mut is_free =
            rows(world).await.iter().all(|row| row.outcome.outcome.is_final() && row.open_action.is_none());
        for session in SESSIONS {
            let Some(block) = world.state(session).await.block else { continue };
            is_free = false;
            if let Some(action) = accepted(world.act(ActionKind::Skip, block.event_id.as_str()).await) {
                world.answered(action.id).await;
            }
        }
        is_free && world.is_idle().await
    });
    assert!(freed.await, "something is stuck: {}", world.describe().await);
}

async fn history_of(world: &World, event_type: &str) -> Vec<HistoryLine> {
    let mut lines = vec![];
    for row in rows(world).await.iter().filter(|row| row.outcome.event_type.as_str() == event_type) {
        lines.extend(world.history(row.outcome.event_id.as_str()).await);
    }
    lines
}

async fn check_accounts(world: &World, log: &Log) {
    let (rows, state) = (rows(world).await, world.describe().await);
    for event_type in (0..log.sent.len()).map(|serial| log.event_type(serial)).collect::<BTreeSet<_>>() {
        let copies: Vec<usize> = (0..log.sent.len()).filter(|serial| log.event_type(*serial) == event_type).collect();
        let history = history_of(world, &event_type).await;
        let count = |kinds: &[HistoryKind]| history.iter().filter(|line| kinds.contains(&line.kind)).count();
        let decided = count(&[HistoryKind::Run, HistoryKind::Decided, HistoryKind::Action]);
        assert!(decided > 0, "{event_type} has no outcome of its own: {state}");
        let not_run = copies.iter().filter(|copy| log.runs.iter().all(|(serial, _)| serial != *copy)).count();
        let explained = count(&[HistoryKind::Duplicate, HistoryKind::Decided, HistoryKind::Action]);
        assert!(not_run <= explained, "a copy of {event_type} vanished: {state}");

        let effects = world.store.state_scan(&ENDPOINT.into(), &format!("{event_type}/"), None, 10).await;
        let effects = effects.expect("the store answers").len();
        let has_id = !matches!(log.sent[copies[0]].identity, Identity::Missing);
        assert!(effects <= 1 || !has_id, "{event_type} took effect {effects} times: {state}");
        let mut own = rows.iter().filter(|row| row.outcome.event_type.as_str() == event_type);
        let is_completed = own.any(|row| row.outcome.outcome == Outcome::Completed);
        assert!(effects == 0 || is_completed || !has_id, "the outcome of {event_type} was overwritten: {state}");
    }
}

async fn check_order(world: &World, log: &Log) {
    for session in SESSIONS {
        let runs: Vec<_> = log.runs.iter().filter(|(serial, _)| log.sent[*serial].session == *session).collect();
        for pair in runs.windows(2) {
            let (&(earlier, ref result), &(later, _)) = (pair[0], pair[1]);
            if earlier == later {
                continue;
            }
            if later < earlier {
                let was_resubmitted =
                    history_of(world, &log.event_type(later)).await.iter().any(|line| line.by.is_some());
                assert!(was_resubmitted, "{earlier} overtook {later}: {runs:?}");
            }
            if matches!(result, End::Failed { .. } | End::Transient { .. } | End::Handoff { .. }) {
                // A message that was sent to both sessions may be unresolved in one and a duplicate in the other.
                let is_in_both = (0..log.sent.len()).any(|other| {
                    log.sent[other].session != *session && log.event_type(other) == log.event_type(earlier)
                });
                let ends = |line: &HistoryLine| {
                    line.outcome.is_some_and(Outcome::is_final) || is_in_both && line.kind == HistoryKind::Duplicate
                };
                let ended = history_of(world, &log.event_type(earlier))
                    .await
                    .into_iter()
                    .filter(ends)
                    .map(|line| line.at)
                    .min();
                let began = history_of(world, &log.event_type(later)).await.into_iter().map(|line| line.at).max();
                assert!(ended.is_some() && ended <= began, "{later} ran while {earlier} was unresolved: {runs:?}");
            }
        }
    }
}

fn holds_on(bench: Bench, cases: usize) {
    let seed = std::env::var("SPRAG_SEED").map_or(1, |seed| seed.parse().expect("SPRAG_SEED is a number"));
    let config = Config {
        cases: cases.try_into().expect("a number of cases"),
        rng_seed: RngSeed::Fixed(seed * 10 + bench as u64),
        failure_persistence: None,
        max_shrink_time: 20_000,
        ..Config::default()
    };
    let scenario = (any::<bool>(), vec((step(), any::<bool>()), 4..30));
    let result = TestRunner::new(config).run(&scenario, |(has_retries, steps)| {
        bench.run(play(bench, has_retries, steps));
        Ok(())
    });
    assert!(result.is_ok(), "{result:?}");
}

#[test]
fn on_the_embedded_engine() {
    holds_on(Bench::Embedded, soak_rounds(8, 320));
}

#[test]
fn on_the_postgresql_engine() {
    holds_on(Bench::PostgresEngine, soak_rounds(3, 60));
}

mod variants {
    use super::*;

    #[test]
    fn in_memory() {
        holds_on(Bench::Memory, soak_rounds(16, 320));
    }

    #[test]
    fn on_postgresql() {
        holds_on(Bench::Postgres, soak_rounds(2, 60));
    }

    #[test]
    fn over_amqp() {
        holds_on(Bench::ServiceBus, soak_rounds(2, 30));
    }
}

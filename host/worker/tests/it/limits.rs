//! Rates and per-key limits. The key is the property `tenant`. Tests that measure time run only on virtual time.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_api::{Pause, mask::Masks, view};
use sprag_core::{
    action::ActionKind,
    message::{Body, Message, Value},
    outcome::Outcome,
    run::{End, UnitOfWork},
};
use sprag_store::membership::Membership;
use sprag_transport::Part;
use sprag_worker::{
    EndpointConfig, Intake, Stop, Worker,
    limits::{KeyLimits, Limiter, Limits},
};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{
    assembly,
    bench::on_bench,
    world::{
        Bench, ENDPOINT, Gate, HOUR, SOURCE, Scripts, Setup, World, event, fails, operator, retries, simulated,
        soak_size, until, until_within,
    },
};

macro_rules! on_all_engines {
    ($($name:ident)*) => {
        on_bench! { memory Memory: $($name)* }
        on_bench! { embedded Embedded: $($name)* }
        on_bench! { postgres_engine PostgresEngine: $($name)* }
        on_bench! { service_bus ServiceBus: $($name)* }
    };
}

on_all_engines! {
    other_keys_run_while_the_sessions_of_one_wait
    other_keys_run_while_the_messages_of_one_wait
    a_held_message_delays_neither_its_batch_nor_a_stop
}

macro_rules! on_virtual_time {
    ($($name:ident)*) => {
        on_bench! { virtual_memory Memory in variants: $($name)* }
        on_bench! { virtual_embedded Embedded: $($name)* }
        on_bench! { virtual_service_bus ServiceBus in variants: $($name)* }
    };
}

on_virtual_time! {
    a_rate_spaces_runs_and_sessions_take_turns
    only_runs_count
}

on_bench! { one_database PostgresEngine: two_hosts_share_a_key }

simulated! {
    a_small_tenant_does_not_wait_for_a_backlog_without_sessions
    keys_take_turns_at_the_endpoints_rate
    a_rate_holds_on_one_host_and_on_two
    concurrency_holds_on_two_hosts_and_recovers_from_a_kill
    the_seats_of_a_dead_host_are_free_before_their_lease_ends
    a_slow_rate_survives_a_restart_and_keeps_no_keys_in_memory
    a_pause_ends_the_wait
    waiting_is_no_stall
    a_masked_key_is_not_shown
}

mod stress {
    use super::*;

    simulated! { a_small_tenant_does_not_wait_for_busy_sessions }
}

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn limits(rate: Option<&str>, key_rate: Option<&str>, concurrency: Option<u32>) -> Limits {
    let parse = |rate: &str| rate.parse().expect("a valid rate");
    let per_key = KeyLimits { from: "tenant".parse().expect("a property"), rate: key_rate.map(parse), concurrency };
    let has_keys = key_rate.is_some() || concurrency.is_some();
    Limits { rate: rate.map(parse), per_key: has_keys.then_some(per_key) }
}

/// The event `TENANT-SESSION-NUMBER`, in the session `TENANT-SESSION`.
fn message(tenant: &str, session: usize, number: usize) -> Message {
    let mut message = event(&format!("{tenant}-{session}"), &format!("{tenant}-{session}-{number}"));
    message.set_property("tenant", Value::string(tenant));
    message
}

async fn send(world: &World, tenant: &str, sessions: usize, each: usize) {
    let all: Vec<_> = (0..each).flat_map(|n| (0..sessions).map(move |session| message(tenant, session, n))).collect();
    for chunk in all.chunks(100) {
        world.send(chunk.to_vec()).await;
    }
}

async fn shown(world: &World) -> view::Limits {
    let mut endpoints = world.operations.endpoints.endpoints().await.expect("endpoints are listed");
    endpoints.items.remove(0).limits.expect("it has limits")
}

async fn until_waiting(world: &World, count: u64) -> view::Limits {
    let mut last = None;
    until(&format!("{count} wait"), async || last.insert(shown(world).await).waiting == count).await;
    last.expect("it was read")
}

/// When each run began.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<Vec<(String, Instant)>>>);

impl Runs {
    /// A world that is not running yet, whose runs all take `time`.
    async fn build(bench: Bench, setup: Setup, time: Duration) -> (World, Self) {
        let runs = Self::default();
        let log = runs.clone();
        let world = World::build(bench, setup, move |input, _| {
            log.0.lock().push((input.event_id.to_string(), Instant::now()));
            async move {
                sleep(time).await;
                (End::Done, UnitOfWork::default())
            }
        });
        (world.await, runs)
    }

    fn starts(&self, prefix: &str) -> Vec<Instant> {
        self.0.lock().iter().filter(|(event, _)| event.starts_with(prefix)).map(|(_, at)| *at).collect()
    }

    fn most_within(&self, prefix: &str, window: Duration) -> usize {
        let starts = self.starts(prefix);
        let from = |(index, start): (usize, &Instant)| starts[index..].partition_point(|at| *at < *start + window);
        starts.iter().enumerate().map(from).max().unwrap_or(0)
    }

    async fn count_during(&self, prefix: &str, time: Duration) -> usize {
        let before = self.starts(prefix).len();
        sleep(time).await;
        self.starts(prefix).len() - before
    }

    /// The fewest and the most runs of any of the sessions.
    fn spread(&self, tenant: &str, sessions: usize) -> (usize, usize) {
        let mut counts: Vec<_> = (0..sessions).map(|n| self.starts(&format!("{tenant}-{n}-")).len()).collect();
        counts.sort_unstable();
        (counts[0], counts[sessions - 1])
    }
}

/// A further host with the same source and store.
struct Peer {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
    limiter: Arc<Limiter>,
    membership: Membership,
}

impl Peer {
    async fn start(world: &World, limits: &Limits) -> Self {
        let membership = Membership::generate();
        let limiter = Limiter::new(&ENDPOINT.into(), limits, &world.store, Some(&membership)).expect("it has limits");
        let endpoint =
            EndpointConfig { limiter: Some(Arc::clone(&limiter)), intake: Intake::new(None), ..world.endpoint.clone() };
        let (dir, (stop, stopped)) = (tempfile::tempdir().expect("a temporary folder"), Stop::new());
        let handlers = Arc::new(Scripts(Arc::clone(&world.script)));
        let config = assembly::worker_config(endpoint, handlers, dir.path().join("flight"), Arc::default());
        let worker = Worker::build(config, stopped).await.expect("the worker starts");
        let task = tokio::spawn(async move {
            assert!(worker.run(HOUR).await.is_empty());
            drop(dir);
        });
        Self { stop, task, limiter, membership }
    }

    async fn stop(self) {
        self.stop.send_replace(true);
        self.task.await.expect("the host does not panic");
    }
}

/// Runs of the tenant `big` wait at the gate.
async fn gated(bench: Bench, setup: Setup) -> (World, Gate) {
    let gate = Gate::new();
    let handler_gate = gate.clone();
    let world = World::build(bench, setup, move |input, _| {
        let gate = handler_gate.clone();
        async move {
            if input.event_id.as_str().starts_with("big") {
                gate.pass().await;
            }
            (End::Done, UnitOfWork::default())
        }
    });
    (world.await, gate)
}

async fn other_keys_run_while_the_sessions_of_one_wait(bench: Bench) {
    other_keys_run(bench, true).await;
}

async fn other_keys_run_while_the_messages_of_one_wait(bench: Bench) {
    other_keys_run(bench, false).await;
}

/// More wait than fit in line. With a single delivery each, a wait that used one would end in a dead letter.
async fn other_keys_run(bench: Bench, sessions: bool) {
    let limits = limits(None, None, Some(2));
    let (world, gate) =
        gated(bench, Setup { sessions, concurrency: 4, deliveries: 1, limits, ..Setup::default() }).await;
    send(&world, "big", 40, 1).await;
    send(&world, "small", 1, 1).await;
    world.go().await;
    world.until_outcome("small-0-0", Outcome::Completed).await;
    let held = until_waiting(&world, 38).await.held.remove(0);
    assert_eq!((held.key.as_deref(), held.limit, held.waiting), (Some("big"), view::LimitKind::KeyConcurrency, 38));
    until("both seats are used", async || world.script.began().len() == 3).await;

    gate.open();
    world.until_completed(41).await;
    assert_eq!(world.script.began().len(), 41);
    assert!(world.script.log.lock().iter().all(|run| run.attempt == 1));
    assert_eq!(world.count(|counters| &counters.received), 41);
    assert!(world.peek(SOURCE, Part::DeadLetters).await.is_empty());
    until_waiting(&world, 0).await;
    world.end().await;
}

async fn a_held_message_delays_neither_its_batch_nor_a_stop(bench: Bench) {
    let setup = Setup { runs_ahead: true, limits: limits(None, Some("1/h"), None), ..Setup::default() };
    let world = World::build(bench, setup, |_, _| async { (End::Done, UnitOfWork::default()) }).await;
    let of = |(number, tenant): (usize, &str)| {
        let mut message = event("s", &format!("E{number}"));
        if !tenant.is_empty() {
            message.set_property("tenant", Value::string(tenant));
        }
        message
    };
    world.send(["a", "b", "", "", "c"].into_iter().enumerate().map(of).collect()).await;
    world.go().await;
    world.until_outcomes(&["E0", "E1", "E2"], Outcome::Completed).await;
    let held = until_waiting(&world, 1).await.held.remove(0);
    assert_eq!((held.key, held.limit), (None, view::LimitKind::KeyRate), "messages without a key share an allowance");
    assert!(world.stop().await.is_empty());
    assert_eq!(world.script.began(), ["E0", "E1", "E2"]);
    world.end().await;
}

async fn a_rate_spaces_runs_and_sessions_take_turns(bench: Bench) {
    let setup = Setup { runs_ahead: true, limits: limits(Some("20/s"), None, None), ..Setup::default() };
    let (world, runs) = Runs::build(bench, setup, Duration::from_millis(5)).await;
    world.go().await;
    // Idle time must not be saved up.
    sleep(5 * SECOND).await;
    send(&world, "a", 50, 5).await;
    let count = runs.count_during("a", 8 * SECOND).await;
    assert!((152..=162).contains(&count), "{count} runs");
    assert!(runs.most_within("a", SECOND) <= 22 && runs.most_within("a", SECOND / 10) <= 4);
    let (fewest, most) = runs.spread("a", 50);
    assert!(fewest >= 2, "{fewest} to {most} runs per session");
    world.until_completed(250).await;
    let order: Vec<_> = world.script.began().into_iter().filter(|event| event.starts_with("a-7-")).collect();
    assert_eq!(order, ["a-7-0", "a-7-1", "a-7-2", "a-7-3", "a-7-4"]);
    world.end().await;
}

async fn only_runs_count(bench: Bench) {
    let setup = Setup { retry: retries(2), limits: limits(Some("12/m"), None, None), ..Setup::default() };
    let world = World::start(bench, setup, |input, _| match input.event_id.as_str() {
        "E1" => fails("no"),
        _ => End::Done,
    })
    .await;
    let began = Instant::now();
    let intervals = || (began.elapsed() + SECOND / 10).as_secs() / 5;
    world.send(vec![event("other", "E0"), event("other", "E0")]).await;
    until("the duplicate is settled", async || world.count(|counters| &counters.duplicates) == 1).await;
    assert_eq!(intervals(), 0);

    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_outcome("E3", Outcome::Deferred).await;
    assert_eq!(intervals(), 1, "parking is free");
    world.until_began("E1", 2).await;
    assert_eq!(intervals(), 2, "a retry counts");
    world.until_idle_but_blocked("s").await;
    world.act_and_wait(ActionKind::Skip, "E1").await;
    assert_eq!(intervals(), 2, "a skip is free");
    world.until_outcome("E3", Outcome::Completed).await;
    assert_eq!(intervals(), 4, "parked messages count when they run");
    assert_eq!(world.script.began(), ["E0", "E1", "E1", "E2", "E3"]);
    world.end().await;
}

/// Returns how long the first run of a new message of the tenant `small` took to begin.
async fn small_tenants_wait(world: &World, runs: &Runs) -> Duration {
    let sent = Instant::now();
    send(world, "small", 1, 1).await;
    until_within(HOUR, "the small tenant runs", async || !runs.starts("small").is_empty()).await;
    runs.starts("small")[0] - sent
}

async fn a_small_tenant_does_not_wait_for_busy_sessions() {
    let run_time = SECOND / 5;
    let (world, runs) = Runs::build(Bench::Embedded, Setup::default(), run_time).await;
    send(&world, "big", 24, 12).await;
    world.go().await;
    assert!(small_tenants_wait(&world, &runs).await > 5 * SECOND, "without a limit, it waits for three rounds");
    world.end().await;

    for (sessions, each) in [(80, 12), (soak_size(1_000, 5_000), 1)] {
        let setup = Setup { limits: limits(None, None, Some(4)), ..Setup::default() };
        let (world, runs) = Runs::build(Bench::Embedded, setup, run_time).await;
        send(&world, "big", sessions, each).await;
        world.go().await;
        assert!(small_tenants_wait(&world, &runs).await < run_time);
        let count = runs.count_during("big", 20 * SECOND).await;
        assert!((380..=404).contains(&count), "{count} runs of {sessions} sessions");
        assert_eq!(runs.most_within("big", run_time), 4);
        assert!(each == 1 || runs.spread("big", sessions).0 >= 1, "every session has had a turn");
        assert!(shown(&world).await.waiting > 50);
        world.end().await;
    }
}

async fn a_small_tenant_does_not_wait_for_a_backlog_without_sessions() {
    let backlog = soak_size(1_000, 5_000);
    let setup = Setup { sessions: false, limits: limits(None, Some("20/s"), None), ..Setup::default() };
    let (world, runs) = Runs::build(Bench::Embedded, setup, Duration::ZERO).await;
    send(&world, "big", backlog, 1).await;
    world.go().await;
    assert!(small_tenants_wait(&world, &runs).await < SECOND / 10);
    let count = runs.count_during("big", 10 * SECOND).await;
    assert!((196..=202).contains(&count), "{count} runs");
    assert!(world.observed.claimed() < backlog + 2 * count, "waiting messages are not polled");
    world.end().await;
}

async fn keys_take_turns_at_the_endpoints_rate() {
    let setup = Setup { limits: limits(Some("10/s"), None, Some(4)), ..Setup::default() };
    let (world, runs) = Runs::build(Bench::Embedded, setup, Duration::ZERO).await;
    send(&world, "big", 80, 2).await;
    world.go().await;
    sleep(2 * SECOND).await;
    assert!(small_tenants_wait(&world, &runs).await < SECOND / 2);
    let count = runs.count_during("big", 10 * SECOND).await;
    assert!((95..=101).contains(&count), "{count} runs");
    let held = shown(&world).await.held.remove(0);
    assert_eq!((held.key.as_deref(), held.limit), (Some("big"), view::LimitKind::Rate));
    world.end().await;
}

async fn a_rate_holds_on_one_host_and_on_two() {
    let limits = limits(None, Some("50/s"), None);
    let setup = Setup { limits: limits.clone(), shares_limits: true, ..Setup::default() };
    let (world, runs) = Runs::build(Bench::Embedded, setup, Duration::from_millis(5)).await;
    send(&world, "big", 80, 10).await;
    world.go().await;
    let alone = runs.count_during("big", 4 * SECOND).await;
    let peer = Peer::start(&world, &limits).await;
    let together = runs.count_during("big", 4 * SECOND).await;
    assert!(peer.limiter.local_report().waiting > 0, "both hosts have work");
    assert!(shown(&world).await.waiting > world.endpoint.limiter.as_ref().expect("limits").local_report().waiting);
    peer.stop().await;
    let after = runs.count_during("big", 4 * SECOND).await;
    assert!([alone, together, after].iter().all(|count| (190..=210).contains(count)), "{alone} {together} {after}");
    assert!(runs.most_within("big", SECOND) <= 55);
    world.end().await;
}

async fn concurrency_holds_on_two_hosts_and_recovers_from_a_kill() {
    let (limits, run_time) = (limits(None, None, Some(3)), SECOND / 4);
    let setup = Setup { limits: limits.clone(), shares_limits: true, lock: 10 * SECOND, ..Setup::default() };
    let (world, runs) = Runs::build(Bench::Embedded, setup, run_time).await;
    send(&world, "big", 60, 10).await;
    world.go().await;
    let alone = runs.count_during("big", 5 * SECOND).await;
    let peer = Peer::start(&world, &limits).await;
    let together = runs.count_during("big", 10 * SECOND).await;
    assert!(world.count(|counters| &counters.completed) + 20 < (alone + together) as u64, "both hosts have work");
    peer.task.abort();
    sleep(11 * SECOND).await;
    let after = runs.count_during("big", 5 * SECOND).await;
    assert!(alone >= 57 && together >= 108 && after >= 57, "{alone} {together} {after}");
    assert_eq!(runs.most_within("big", run_time), 3);
    world.end().await;
}

async fn the_seats_of_a_dead_host_are_free_before_their_lease_ends() {
    let limits = limits(None, None, Some(1));
    let setup = Setup { limits: limits.clone(), shares_limits: true, lock: 300 * SECOND, ..Setup::default() };
    let (world, _gate) = gated(Bench::Embedded, setup).await;
    send(&world, "big", 1, 1).await;
    let victim = Peer::start(&world, &limits).await;
    until("the victim has the seat", async || world.script.began().len() == 1).await;
    victim.task.abort();
    let survivor = Peer::start(&world, &limits).await;
    world.send(vec![message("big", 1, 0)]).await;
    sleep(2 * SECOND).await;
    assert_eq!(world.script.began().len(), 1, "a silent host keeps its seat");
    survivor.membership.set_dead([victim.membership.id()]);
    sleep(SECOND).await;
    assert_eq!(world.script.began().len(), 2);
    survivor.task.abort();
}

async fn two_hosts_share_a_key(bench: Bench) {
    let limits = limits(None, Some("1000/s"), Some(2));
    let (world, gate) = gated(bench, Setup { limits: limits.clone(), shares_limits: true, ..Setup::default() }).await;
    send(&world, "big", 2, 1).await;
    let peer = Peer::start(&world, &limits).await;
    until("the peer has both seats", async || world.script.began().len() == 2).await;
    // It claims nothing more, but its runs go on.
    peer.stop.send_replace(true);
    until("the peer has stopped claiming", async || world.observed.is_suspended()).await;
    world.go().await;
    world.send((2..5).map(|session| message("big", session, 0)).collect()).await;
    until_waiting(&world, 3).await;
    send(&world, "small", 1, 1).await;
    world.until_outcome("small-0-0", Outcome::Completed).await;
    assert_eq!(world.script.began().len(), 3);
    gate.open();
    peer.stop().await;
    world.until_outcomes(&["big-2-0", "big-3-0", "big-4-0"], Outcome::Completed).await;
    world.end().await;
}

async fn a_slow_rate_survives_a_restart_and_keeps_no_keys_in_memory() {
    let limits = limits(None, Some("1/m"), None);
    let setup = Setup { limits: limits.clone(), ..Setup::default() };
    let (mut world, runs) = Runs::build(Bench::Embedded, setup, Duration::ZERO).await;
    world.send((0..50).map(|tenant| message(&format!("t{tenant}"), 0, 0)).collect()).await;
    world.go().await;
    world.until_completed(50).await;
    until("the keys are forgotten", async || world.endpoint.limiter.iter().all(|it| it.known_keys() == 0)).await;
    world.stop().await;

    world.endpoint.limiter = Limiter::new(&ENDPOINT.into(), &limits, &world.store, None);
    world.go().await;
    world.send(vec![message("t7", 0, 1)]).await;
    until_within(HOUR, "the second run", async || runs.starts("t7-").len() == 2).await;
    let starts = runs.starts("t7-");
    assert_eq!((starts[1] - starts[0] + SECOND / 10).as_secs(), 60);
    world.end().await;
}

async fn a_pause_ends_the_wait() {
    let setup = Setup { limits: limits(None, None, Some(1)), ..Setup::default() };
    let (world, gate) = gated(Bench::Embedded, setup).await;
    send(&world, "big", 3, 1).await;
    world.go().await;
    until_waiting(&world, 2).await;
    let (pause, paused_at) = (Pause { reason: "maintenance".into() }, Instant::now());
    world.operations.endpoints.pause_endpoint(&ENDPOINT.into(), pause, &operator()).await.expect("it pauses");
    until("one session is held", async || world.sessions().await.iter().filter(|it| it.locked).count() == 1).await;
    assert!(paused_at.elapsed() < SECOND);
    gate.open();
    world.end().await;
}

async fn waiting_is_no_stall() {
    let setup = Setup { limits: limits(Some("1/h"), None, None), ..Setup::default() };
    let (world, _) = Runs::build(Bench::Embedded, setup.clone(), Duration::ZERO).await;
    send(&world, "a", 3, 1).await;
    world.go().await;
    let config = assembly::operations_config(&setup, &world.endpoint, &world.script, &world.counters);
    let watchdog = sprag_operations::Watchdog::new(
        config.directory,
        config.handlers,
        config.rates,
        Default::default(),
        20 * SECOND,
    );
    watchdog.run(Box::pin(sleep(90 * SECOND))).await;
    assert_eq!(world.count(|counters| &counters.stalled_seconds), 0);
    assert_eq!(shown(&world).await.waiting, 2);
    world.end().await;
}

async fn a_masked_key_is_not_shown() {
    let mut keys = HashMap::new();
    for mask in ["$.customer", "$.card"] {
        let mut limits = limits(None, Some("1/h"), None);
        limits.per_key.iter_mut().for_each(|it| it.from = "$.customer.email".parse().expect("a path"));
        let setup = Setup { limits, masks: Masks::new([mask]).expect("a path"), ..Setup::default() };
        let world = World::start(Bench::Memory, setup, |_, _| End::Done).await;
        let body = Body::Data(r#"{"customer":{"email":"a@example.com"}}"#.into());
        world.send(["E1", "E2"].map(|id| Message { body: body.clone(), ..event("s", id) }).into()).await;
        keys.insert(mask, until_waiting(&world, 1).await.held.remove(0).key.expect("it has a key"));
        world.end().await;
    }
    assert_eq!([keys["$.customer"].as_str(), keys["$.card"].as_str()], ["***", "a@example.com"]);
}

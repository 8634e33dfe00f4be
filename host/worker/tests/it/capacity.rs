//! How many runs an endpoint starts, and which come first.

use std::{cell::Cell, future::pending, sync::atomic::Ordering::Relaxed, time::Duration};

use sprag_api::call::CallState;
use sprag_core::run::{End, UnitOfWork};
use sprag_runtime::{Headroom, waiting};
use sprag_worker::capacity::{Constraint, Growth};
use tokio::time::sleep;

use crate::{
    bench::{on_bench, simulated},
    world::{Bench, Gate, SOURCE, Setup, World, event, on_every_bench, until},
};

on_every_bench! { waiting_runs_make_room_for_others }
on_bench! { embedded_callers Embedded: a_caller_runs_while_a_backlog_has_all_slots }
on_bench! { postgres_callers PostgresEngine: a_caller_runs_while_a_backlog_has_all_slots }
simulated! {
    only_outside_waits_without_an_explicit_concurrency_add_slots
    a_shortage_of_memory_is_reported_and_stops_growth_until_it_ends
    a_failing_provider_gets_no_more_than_the_concurrency
    waiting_runs_recover_from_a_crash_together
}

const AMPLE: Headroom = Headroom { memory: 10_000, files: 10_000, mappings: 10_000 };
pub(crate) const UNLIMITED: Growth = Growth { max: usize::MAX, headroom: || AMPLE };
/// Virtual time in which an endpoint starts all the runs that it may.
const SETTLE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Wait {
    Outside,
    /// Such as for a SQL connection.
    Inside,
    ForBusyStep,
}

fn growing() -> Setup {
    Setup { concurrency: 4, growth: Some(UNLIMITED), ..Setup::default() }
}

async fn send_backlog(world: &World, count: usize) {
    world.send((0..count).map(|n| event(&format!("s{n}"), &format!("E{n}"))).collect()).await;
}

/// All runs but that of the event `call` wait at the gate.
async fn start(bench: Bench, setup: Setup, wait: Wait, backlog: usize) -> (World, Gate) {
    let gate = Gate::new();
    let shared = gate.clone();
    let world = World::start_with(bench, setup, move |input, _| {
        let gate = shared.clone();
        async move {
            let passing = async move { gate.pass().await };
            match wait {
                _ if input.event_id.as_str() == "call" => {}
                Wait::Outside => waiting::outside(passing).await,
                Wait::Inside => passing.await,
                Wait::ForBusyStep => waiting::outside(tokio::spawn(waiting::additional(passing))).await.expect("ends"),
            }
            (End::Done, UnitOfWork::default())
        }
    })
    .await;
    send_backlog(&world, backlog).await;
    (world, gate)
}

async fn until_started(world: &World, count: usize) {
    until(&format!("{count} runs have started"), async || world.script.began().len() >= count).await;
}

async fn finish(world: World, gate: Gate, count: usize) {
    gate.open();
    world.until_completed(count).await;
    assert_eq!(world.counters.of(&world.endpoint.name).load.waiting.get(), 0);
    world.end().await;
}

fn constraint(world: &World) -> Option<Constraint> {
    *world.counters.of(&world.endpoint.name).load.constraint.lock()
}

async fn waiting_runs_make_room_for_others(bench: Bench) {
    for sessions in [true, false] {
        let (world, gate) = start(bench, Setup { sessions, ..growing() }, Wait::Outside, 20).await;
        until_started(&world, 20).await;
        assert_eq!(constraint(&world), None);
        finish(world, gate, 20).await;
    }
}

async fn only_outside_waits_without_an_explicit_concurrency_add_slots() {
    let explicit = Setup { growth: None, ..growing() };
    for (setup, wait) in [(growing(), Wait::Inside), (growing(), Wait::ForBusyStep), (explicit, Wait::Outside)] {
        let (world, gate) = start(Bench::Embedded, setup, wait, 10).await;
        sleep(SETTLE).await;
        assert_eq!(world.script.began().len(), 4, "{wait:?}");
        finish(world, gate, 10).await;
    }
}

async fn a_shortage_of_memory_is_reported_and_stops_growth_until_it_ends() {
    thread_local!(static MEMORY: Cell<usize> = const { Cell::new(0) });
    let growth = Some(Growth { headroom: || Headroom { memory: MEMORY.get(), ..AMPLE }, ..UNLIMITED });
    let (world, gate) = start(Bench::Embedded, Setup { growth, ..growing() }, Wait::Outside, 20).await;
    sleep(SETTLE).await;
    assert_eq!((world.script.began().len(), constraint(&world)), (4, Some(Constraint::Memory)));
    MEMORY.set(100);
    until_started(&world, 20).await;
    assert_eq!(constraint(&world), None);
    finish(world, gate, 20).await;
}

async fn a_failing_provider_gets_no_more_than_the_concurrency() {
    let mut world = World::build(Bench::Embedded, growing(), async |_, number| {
        waiting::outside(async { if number == 1 { sleep(SETTLE).await } else { pending().await } }).await;
        (End::transient("503"), UnitOfWork::default())
    })
    .await;
    world.endpoint.back_off = 2 * SETTLE;
    world.go().await;
    send_backlog(&world, 60).await;
    sleep(10 * SETTLE).await;
    assert_eq!((world.script.began().len(), constraint(&world)), (60 + 4, Some(Constraint::Failures)));
    world.kill().await;
}

async fn waiting_runs_recover_from_a_crash_together() {
    let (world, gate) = start(Bench::Embedded, growing(), Wait::Outside, 80).await;
    until_started(&world, 80).await;
    world.kill().await;
    world.go().await;
    until_started(&world, 80 + 64).await;
    sleep(SETTLE).await;
    let claims = world.counters.of(&world.endpoint.name).load.claims.load(Relaxed);
    assert_eq!((world.script.began().len(), claims), (80 + 64, 64 + 4), "another crash must not involve all suspects");
    finish(world, gate, 80).await;
}

async fn a_caller_runs_while_a_backlog_has_all_slots(bench: Bench) {
    for sessions in [true, false] {
        let (world, gate) = start(bench, Setup { sessions, ..growing() }, Wait::Inside, 10).await;
        until_started(&world, 4).await;
        let source = SOURCE.into();
        let mut call = world.calls.call(&source, None, &|_| true, event("caller", "call"), None).await.expect("sent");
        until("the call is answered", async || matches!(call.state().await, Ok(CallState::Answered(_)))).await;
        assert_eq!(world.script.began().len(), 5);
        drop(call);
        finish(world, gate, 11).await;
    }
}

//! How many runs an endpoint starts, and which come first.

use std::{
    cell::Cell,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use sprag_api::call::CallState;
use sprag_core::{
    outcome::Outcome,
    run::{End, UnitOfWork},
};
use sprag_runtime::{Headroom, RunInput, waiting};
use sprag_worker::admission::capacity::{Constraint, Growth};
use tokio::time::sleep;

use crate::{
    bench::{on_bench, simulated},
    script::NO_MEMORY,
    world::{Bench, Gate, SOURCE, Setup, World, event, on_every_bench, until},
};

on_every_bench! {
    waiting_runs_make_room_for_others
    a_crash_after_a_response_is_blamed_on_no_waiting_run
}
on_bench! { embedded_callers Embedded: a_caller_runs_while_a_backlog_has_all_slots }
on_bench! { postgres_callers PostgresEngine: a_caller_runs_while_a_backlog_has_all_slots }
simulated! {
    only_outside_waits_without_an_explicit_concurrency_add_slots
    a_shortage_of_memory_is_reported_and_stops_growth_until_it_ends
    by_default_only_steps_add_slots
    a_run_without_memory_uses_no_delivery
    a_failing_provider_gets_no_more_than_the_concurrency
    waiting_runs_recover_from_crashes_together
    a_crash_late_in_a_stream_is_found_after_one_more
    a_last_try_that_never_waits_outside_delays_others_only_for_a_while
    a_caller_does_not_queue_for_the_processor_behind_a_backlog
}

const AMPLE: Headroom = Headroom { memory: 10_000, files: 10_000, mappings: 10_000 };
pub(crate) const UNLIMITED: Growth = Growth { includes_handlers: true, max: usize::MAX, headroom: |_| AMPLE };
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
    let growth = Some(Growth { headroom: |_| Headroom { memory: MEMORY.get(), ..AMPLE }, ..UNLIMITED });
    let (world, gate) = start(Bench::Embedded, Setup { growth, ..growing() }, Wait::Outside, 20).await;
    sleep(SETTLE).await;
    assert_eq!((world.script.began().len(), constraint(&world)), (1, Some(Constraint::Memory)));
    MEMORY.set(100);
    until_started(&world, 20).await;
    assert_eq!(constraint(&world), None);
    finish(world, gate, 20).await;
}

async fn by_default_only_steps_add_slots() {
    let setup =
        || Setup { concurrency: 64, growth: Some(Growth { includes_handlers: false, ..UNLIMITED }), ..growing() };
    let (world, gate) = start(Bench::Embedded, setup(), Wait::Outside, 100).await;
    sleep(SETTLE).await;
    assert_eq!((world.script.began().len(), constraint(&world)), (64, None));
    finish(world, gate, 100).await;

    let world = World::start_with(Bench::Embedded, setup(), async |_, _| {
        waiting::set_in_workflow(true);
        waiting::outside(pending()).await
    })
    .await;
    send_backlog(&world, 1_100).await;
    sleep(SETTLE).await;
    assert_eq!(world.script.began().len(), 1_024);
    world.kill().await;
}

async fn a_run_without_memory_uses_no_delivery() {
    for sessions in [true, false] {
        let world =
            World::start_with(Bench::Embedded, Setup { sessions, ..growing() }, async |input: RunInput, number| {
                assert_eq!((input.attempt, input.delivery_count), (1, 1));
                (if number <= 20 { End::transient(NO_MEMORY) } else { End::Done }, UnitOfWork::default())
            })
            .await;
        send_backlog(&world, 1).await;
        sleep(30 * SETTLE).await;
        assert_eq!((world.script.runs_of("E0"), world.outcome("E0").await), (21, Some(Outcome::Completed)));
        world.end().await;
    }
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

async fn waiting_runs_recover_from_crashes_together() {
    let (world, gate) = start(Bench::Embedded, growing(), Wait::Outside, 70).await;
    for tries in 1..=4 {
        until_started(&world, 70 * tries).await;
        sleep(SETTLE).await;
        world.kill().await;
        world.go().await;
    }
    sleep(5 * SETTLE).await;
    world.send_events("new", &["call"]).await;
    sleep(SETTLE).await;
    assert_eq!((world.script.began().len(), world.outcome("call").await), (70 * 5 + 1, Some(Outcome::Completed)));
    finish(world, gate, 71).await;
}

/// Kills the host whenever `killer` has had its responses, while two other runs wait. Returns the number of crashes.
async fn crash_after_responses(bench: Bench, responses: usize) -> usize {
    let provider = Gate::new();
    let is_fatal = Arc::new(AtomicBool::new(false));
    let shared = (provider.clone(), Arc::clone(&is_fatal));
    let world = World::start_with(bench, growing(), move |input, _| {
        let (provider, is_fatal) = shared.clone();
        async move {
            if input.event_id.as_str() == "killer" {
                for _ in 0..responses {
                    waiting::outside(sleep(SETTLE / 10)).await;
                    waiting::resume().await;
                }
                is_fatal.store(true, Relaxed);
                pending::<()>().await;
            }
            waiting::outside(provider.pass()).await;
            waiting::resume().await;
            (End::Done, UnitOfWork::default())
        }
    })
    .await;
    send_backlog(&world, 2).await;
    world.send_events("k", &["killer"]).await;
    let mut crashes = 0;
    loop {
        let has_failed = async || world.outcome("killer").await == Some(Outcome::Failed);
        until("it crashes or fails", async || is_fatal.load(Relaxed) || has_failed().await).await;
        if !is_fatal.swap(false, Relaxed) {
            break;
        }
        crashes += 1;
        // Tasks are aborted one by one, and a waiting suspect must not start in between.
        world.tell_stop();
        world.kill().await;
        world.go().await;
    }
    provider.open();
    world.until_outcomes(&["E0", "E1"], Outcome::Completed).await;
    world.end().await;
    crashes
}

async fn a_crash_after_a_response_is_blamed_on_no_waiting_run(bench: Bench) {
    assert_eq!(crash_after_responses(bench, 2).await, 3);
}

async fn a_crash_late_in_a_stream_is_found_after_one_more() {
    assert_eq!(crash_after_responses(Bench::Embedded, 20).await, 4);
}

async fn a_last_try_that_never_waits_outside_delays_others_only_for_a_while() {
    let (world, gate) = start(Bench::Embedded, growing(), Wait::Inside, 1).await;
    for tries in 1..=2 {
        until_started(&world, tries).await;
        world.kill().await;
        world.go().await;
    }
    until_started(&world, 3).await;
    world.send_events("new", &["call"]).await;
    sleep(SETTLE).await;
    assert_eq!(world.script.runs_of("call"), 0);
    world.until_outcome("call", Outcome::Completed).await;
    finish(world, gate, 2).await;
}

/// Each hop stands for an event that the call waits for, such as a commit or a response.
async fn a_caller_does_not_queue_for_the_processor_behind_a_backlog() {
    const HOPS: usize = 20;
    let setup = Setup { concurrency: 64, ..growing() };
    let world = World::build(Bench::Embedded, setup, async |input: RunInput, _| {
        if input.event_id.as_str() == "call" {
            for _ in 0..HOPS {
                tokio::task::yield_now().await;
            }
        }
        (End::Done, UnitOfWork::default())
    })
    .await;
    send_backlog(&world, 150).await;
    sleep(SETTLE).await;
    let source = SOURCE.into();
    let call = world.calls.call(&source, None, &|_| true, event("caller", "call"), None).await.expect("sent");
    world.go().await;
    world.until_completed(151).await;
    let overtaking = world.script.ended().iter().position(|event| event == "call").expect("it has run");
    // The simulated engine has no Bloom filter, so the claim's query for unresolved events is a further hop.
    assert!((1..=2 * (HOPS + 1)).contains(&overtaking), "{overtaking} runs");
    drop(call);
    world.end().await;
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

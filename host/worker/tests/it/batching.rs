//! Several messages of a session in one commit have the effects that they would have one by one.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use sprag_core::{
    action::ActionKind,
    effect::StoreWrite,
    outcome::Outcome,
    run::{End, StateRead, StateWrite, UnitOfWork},
};
use sprag_runtime::RunInput;

use crate::world::*;

on_every_store! {
    batches_read_and_write_like_serial_runs
    a_conflict_repeats_the_batch_without_losing_an_update
}
on_threads! {
    batches_read_and_write_like_serial_runs
}

mod transports {
    use super::*;

    on_every_bench! {
        a_failure_commits_its_predecessors_and_parks_its_successors
        an_external_call_waits_for_the_commit_of_its_predecessor
        a_drain_keeps_its_order_and_stops_at_a_message_that_blocks_again
        a_conflict_repeats_a_drained_batch_without_losing_an_update
    }
}

// Whether a batch forms depends on how long its runs take, so these need virtual time.
simulated! {
    a_stuck_run_does_not_hold_back_its_predecessors
    slow_runs_form_no_batch
}

fn setup() -> Setup {
    Setup { runs_ahead: true, ..Setup::default() }
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("E{number}")).collect()
}

async fn start(world: &World, events: &[String]) {
    world.send(events.iter().map(|id| event("s", id)).collect()).await;
    world.go().await;
}

fn write(key: &str, value: Option<String>) -> StateWrite {
    StateWrite { key: key.to_owned(), value: value.map(Bytes::from), ttl: None }
}

/// Appends the event to the key `log`.
async fn append(input: &RunInput) -> UnitOfWork {
    let (log, version) = input.state.get(&input.endpoint, "log").await.expect("the store answers").unwrap_or_default();
    UnitOfWork {
        reads: vec![StateRead::Key { key: "log".into(), version }],
        writes: vec![write("log", Some(format!("{}{}", String::from_utf8_lossy(&log), input.event_id)))],
        ..UnitOfWork::default()
    }
}

async fn log(world: &World) -> String {
    let stored = world.store.state_get(&ENDPOINT.into(), "log").await.expect("the store answers");
    String::from_utf8_lossy(&stored.map(|stored| stored.value).unwrap_or_default()).into_owned()
}

async fn batches_read_and_write_like_serial_runs(bench: Bench) {
    // Each event scans a page, stores what it saw, and sets or deletes a key.
    let after = |n: usize| n.is_multiple_of(2).then(|| format!("k{}", n % 5));
    let writes = |n: usize, page: Vec<(String, Bytes)>| {
        let value = (n % 3 != 1).then(|| n.to_string());
        vec![write(&format!("k{}", n * n % 13 % 7), value), write(&format!("saw{n}"), Some(format!("{page:?}")))]
    };
    let speculative = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&speculative);
    let world = World::build(bench, setup(), move |input, _| {
        counted.fetch_add(input.is_speculative().into(), SeqCst);
        async move {
            let n = input.event_id.as_str()[1..].parse().expect("a number");
            let page = input.state.scan(&input.endpoint, "k", after(n).as_deref(), 2).await.expect("the store answers");
            let page = page.into_iter().map(|(key, value, _)| (key, value)).collect();
            (End::Done, UnitOfWork { writes: writes(n, page), ..UnitOfWork::default() })
        }
    })
    .await;
    let count = soak_size(24, 60);
    let mut events = names(count);
    // Duplicates of a committed message and of one in the same fetch.
    events.insert(22, "E2".into());
    events.insert(12, "E10".into());
    start(&world, &events).await;
    world.until_completed(count).await;
    world.until_idle().await;

    let mut serial = BTreeMap::<String, Bytes>::new();
    for n in 0..count {
        let in_page = |(key, _): &(String, Bytes)| key.starts_with('k') && Some(key) > after(n).as_ref();
        for StateWrite { key, value, .. } in writes(n, serial.clone().into_iter().filter(in_page).take(2).collect()) {
            serial.remove(&key);
            serial.extend(value.map(|value| (key, value)));
        }
    }
    let stored = world.store.state_scan(&ENDPOINT.into(), "", None, 100).await.expect("the store answers");
    assert_eq!(stored.into_iter().map(|(key, it)| (key, it.value)).collect::<BTreeMap<_, _>>(), serial);
    assert_eq!((world.count(|it| &it.completed), world.count(|it| &it.duplicates)), (count as u64, 2));
    assert!(speculative.load(SeqCst) > 0, "no batch was formed");
    assert_eq!(world.commits.failures(), 0);
    world.end().await;
}

/// Puts one `!` before the log. Idempotent, because the worker cancels and repeats a slow speculative run.
async fn mark_log(store: &dyn sprag_store::Store) {
    let old = store.state_get(&ENDPOINT.into(), "log").await.expect("the store answers").expect("E0 ran alone");
    if old.value.starts_with(b"!") {
        return;
    }
    let unit = UnitOfWork {
        reads: vec![StateRead::Key { key: "log".into(), version: old.version }],
        writes: vec![write("log", Some(format!("!{}", String::from_utf8_lossy(&old.value))))],
        ..UnitOfWork::default()
    };
    let written = store.write(&ENDPOINT.into(), StoreWrite { unit, ..StoreWrite::default() }).await;
    assert!(matches!(written, Ok(_) | Err(sprag_store::Error::StateConflict)), "{written:?}");
}

async fn a_conflict_repeats_the_batch_without_losing_an_update(bench: Bench) {
    let store = Arc::new(OnceLock::<Arc<dyn sprag_store::Store>>::new());
    let shared = Arc::clone(&store);
    let world = World::build(bench, setup(), move |input, _| {
        let store = shared.get().filter(|_| input.is_speculative()).cloned();
        async move {
            if let Some(store) = store {
                mark_log(&*store).await;
            }
            (End::Done, append(&input).await)
        }
    })
    .await;
    store.get_or_init(|| Arc::clone(&world.store));
    let count = soak_size(12, 30);
    start(&world, &names(count)).await;
    world.until_completed(count).await;
    world.until_idle().await;
    assert_eq!(log(&world).await, format!("!{}", names(count).concat()));
    assert_eq!((world.count(|it| &it.received), world.count(|it| &it.completed)), (count as u64, count as u64));
    world.end().await;
}

/// Parks `E1` and its successors behind `E0`.
async fn park_behind_first(world: &World, events: &[String]) {
    start(world, events).await;
    world.until_outcome(events.last().expect("there are events"), Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
}

async fn a_drain_keeps_its_order_and_stops_at_a_message_that_blocks_again(bench: Bench) {
    let speculative = Arc::new(AtomicUsize::new(0));
    let (counted, is_fixed) = (Arc::clone(&speculative), Arc::new(AtomicBool::new(false)));
    let fixed = Arc::clone(&is_fixed);
    let world = World::build(bench, setup(), move |input, number| {
        counted.fetch_add(input.is_speculative().into(), SeqCst);
        let is_fixed = fixed.load(SeqCst);
        async move {
            match (input.event_id.as_str(), number) {
                ("E0", 1) => (fails("no"), UnitOfWork::default()),
                ("E13", _) if !is_fixed => (fails("no"), UnitOfWork::default()),
                _ => (End::Done, append(&input).await),
            }
        }
    })
    .await;
    let mut events = names(20);
    // The copy is parked too, in the same batch as its original.
    events.insert(6, "E4".into());
    park_behind_first(&world, &events).await;
    world.act_and_wait(ActionKind::Resubmit, "E0").await;
    world.until_outcome("E13", Outcome::Failed).await;
    world.until_idle_but_blocked("s").await;
    assert_eq!(log(&world).await, names(13).concat());
    assert!(!world.script.ended().contains(&"E14".to_owned()));
    // The blocking message was itself parked, and counts until the drain ends.
    assert_eq!(world.state("s").await.parked, 7);
    is_fixed.store(true, SeqCst);
    world.act_and_wait(ActionKind::Resubmit, "E13").await;
    world.until_completed(20).await;
    world.until_idle().await;
    assert_eq!((log(&world).await, world.count(|it| &it.duplicates)), (names(20).concat(), 1));
    assert_eq!(speculative.load(SeqCst) > 0, matches!(bench, Bench::Embedded | Bench::PostgresEngine));
    world.end().await;
}

async fn a_conflict_repeats_a_drained_batch_without_losing_an_update(bench: Bench) {
    let store = Arc::new(OnceLock::<Arc<dyn sprag_store::Store>>::new());
    let shared = Arc::clone(&store);
    let world = World::build(bench, setup(), move |input, number| {
        let store = shared.get().filter(|_| input.event_id.as_str() == "E4").cloned();
        async move {
            if (input.event_id.as_str(), number) == ("E0", 1) {
                return (fails("no"), UnitOfWork::default());
            }
            if let Some(store) = store {
                mark_log(&*store).await;
            }
            (End::Done, append(&input).await)
        }
    })
    .await;
    store.get_or_init(|| Arc::clone(&world.store));
    park_behind_first(&world, &names(12)).await;
    world.act_and_wait(ActionKind::Resubmit, "E0").await;
    world.until_completed(12).await;
    world.until_idle().await;
    assert_eq!(log(&world).await, format!("!{}", names(12).concat()));
    world.end().await;
}

async fn a_failure_commits_its_predecessors_and_parks_its_successors(bench: Bench) {
    let world = World::build(bench, setup(), |input, number| async move {
        match (input.event_id.as_str(), number) {
            ("E9", 1) => (fails("no"), UnitOfWork::default()),
            _ => (End::Done, append(&input).await),
        }
    })
    .await;
    start(&world, &names(14)).await;
    world.until_outcome("E13", Outcome::Deferred).await;
    assert_eq!((log(&world).await, world.script.ended()), (names(9).concat(), names(10)));
    world.act_and_wait(ActionKind::Resubmit, "E9").await;
    world.until_outcome("E13", Outcome::Completed).await;
    assert_eq!(log(&world).await, names(14).concat());
    world.end().await;
}

async fn an_external_call_waits_for_the_commit_of_its_predecessor(bench: Bench) {
    let gate = Gate::new();
    let call = gate.clone();
    let world = World::build(bench, setup(), move |input, _| {
        let call = call.clone();
        async move {
            if input.event_id.as_str() == EXTERNAL {
                call.pass().await;
            }
            // A crash must not repeat the call for the sake of a later message.
            let follows_uncommitted_call = input.event_id.as_str() == "E9" && input.is_speculative();
            (if follows_uncommitted_call { fails("ran ahead") } else { End::Done }, append(&input).await)
        }
    })
    .await;
    let mut events = names(14);
    events.insert(9, EXTERNAL.into());
    start(&world, &events).await;
    world.until_began(EXTERNAL, 1).await;
    assert_eq!(log(&world).await, names(9).concat());
    gate.open();
    world.until_outcome("E13", Outcome::Completed).await;
    assert_eq!((log(&world).await, world.script.runs_of(EXTERNAL)), (events.concat(), 1));
    world.end().await;
}

async fn a_stuck_run_does_not_hold_back_its_predecessors() {
    for bench in [Bench::Memory, Bench::Embedded, Bench::ServiceBus] {
        assert!(hang_in_first_batch(bench, Duration::ZERO).await, "{bench:?}");
    }
}

/// The first time ends each batch at its first message, and the second also each fetch.
async fn slow_runs_form_no_batch() {
    for run_time in [260, 510].map(Duration::from_millis) {
        assert!(!hang_in_first_batch(Bench::Embedded, run_time).await, "{run_time:?}");
    }
}

/// Checks that all messages commit although the first speculative run hangs. Returns whether there was one.
async fn hang_in_first_batch(bench: Bench, run_time: Duration) -> bool {
    let was_stuck = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&was_stuck);
    let world = World::build(bench, setup(), move |input, _| {
        let is_stuck = input.is_speculative() && !flag.swap(true, SeqCst);
        async move {
            if is_stuck {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(run_time).await;
            (End::Done, append(&input).await)
        }
    })
    .await;
    start(&world, &names(12)).await;
    world.until_outcome("E11", Outcome::Completed).await;
    assert_eq!(log(&world).await, names(12).concat());
    world.end().await;
    was_stuck.load(SeqCst)
}

//! Dead letters: those that the transport made are seen (P24), and a replay runs what the endpoint had ended (P2, P13).

use sprag_core::{
    action::ActionKind,
    message::Delivery,
    outcome::Outcome,
    run::{End, UnitOfWork},
};
use sprag_testkit::memory_transport::Call;
use sprag_transport::{Error, Part, Settlement};

use crate::world::{Bench, HANG_GUARD, SOURCE, Setup, World, event, fails, on_every_bench, operator, simulated, until};

simulated! {
    a_replay_that_is_cut_short_runs_its_event_once
}

on_every_bench! {
    what_a_handler_gave_up_runs_again_when_it_is_replayed
    what_the_transport_gave_up_runs_when_it_is_replayed
    a_replayed_event_waits_for_its_turn
    a_resubmission_removes_its_dead_letter
    a_letter_that_dies_late_is_seen
}

fn plain() -> Setup {
    Setup { sessions: false, ..Setup::default() }
}

async fn letters(world: &World) -> usize {
    world.peek(SOURCE, Part::DeadLetters).await.len()
}

/// Elsewhere than on one engine the outcome is there before the message has moved.
async fn until_buried(world: &World, count: usize) {
    until("it is buried", async || letters(world).await == count).await;
}

/// A transport would do this by itself when a message expires.
async fn expire(world: &World, count: usize) {
    for _ in 0..count {
        let source = SOURCE.into();
        let taken = world.transport.receive(&source, 1, HANG_GUARD).await.expect("it answers");
        world.transport.settle(&source, taken[0].lock, expired()).await.expect("it is held");
    }
}

fn expired() -> Settlement {
    Settlement::DeadLetter { reason: "TTLExpiredException".into(), description: "too old".into() }
}

async fn what_a_handler_gave_up_runs_again_when_it_is_replayed(bench: Bench) {
    let world = World::start(bench, plain(), |_, number| if number == 1 { fails("not yet") } else { End::Done }).await;
    world.send(vec![event("", "E1"), event("", "E2")]).await;
    world.until_outcomes(&["E1", "E2"], Outcome::DeadLettered).await;
    until_buried(&world, 2).await;
    assert_eq!(world.replay().await.expect("they go back"), 2);
    world.until_outcomes(&["E1", "E2"], Outcome::Completed).await;
    world.until_idle().await;
    assert_eq!((world.script.attempts("E1"), world.script.attempts("E2")), (vec![1, 2], vec![1, 2]));
    assert_eq!(letters(&world).await, 0);
    world.end().await;
}

/// Whether or not the host has looked at the letter before.
async fn what_the_transport_gave_up_runs_when_it_is_replayed(bench: Bench) {
    let world = World::build(bench, plain(), |_, _| async { (End::Done, UnitOfWork::default()) }).await;
    world.send(vec![event("", "old")]).await;
    expire(&world, 1).await;
    world.go().await;
    world.until_outcome("old", Outcome::DeadLettered).await;
    world.stop().await;
    world.send(vec![event("", "new")]).await;
    expire(&world, 1).await;
    assert_eq!(world.replay().await.expect("they go back"), 2);
    world.go().await;
    world.until_outcomes(&["old", "new"], Outcome::Completed).await;
    world.until_idle().await;
    assert_eq!((world.script.runs_of("old"), world.script.runs_of("new")), (1, 1));
    assert_eq!(letters(&world).await, 0);
    world.end().await;
}

/// P13: another event blocks the session.
async fn a_replayed_event_waits_for_its_turn(bench: Bench) {
    let world = World::start(bench, Setup::default(), |input, number| match input.event_id.as_str() {
        "E1" if number == 1 => End::DeadLetter { reason: "no".into(), text: String::new() },
        "E2" => fails("no"),
        _ => End::Done,
    })
    .await;
    world.send_events("s", &["E1", "E2"]).await;
    world.until_outcome("E2", Outcome::Failed).await;
    until_buried(&world, 1).await;
    assert_eq!(world.replay().await.expect("it goes back"), 1);
    world.until_outcome("E1", Outcome::Deferred).await;
    assert_eq!(letters(&world).await, 0);
    world.act_and_wait(ActionKind::Skip, "E2").await;
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "E2", "E1"]);
    world.until_idle().await;
    world.end().await;
}

async fn a_resubmission_removes_its_dead_letter(bench: Bench) {
    let world = World::start(bench, plain(), |_, number| if number == 1 { fails("not yet") } else { End::Done }).await;
    world.send(vec![event("", "E1"), event("", "E2")]).await;
    world.until_outcomes(&["E1", "E2"], Outcome::DeadLettered).await;
    until_buried(&world, 2).await;
    world.stop().await;
    let action = world.act(ActionKind::Resubmit, "E1").await.expect("it is accepted");
    let some = world
        .operations
        .dead_letters
        .replay_dead_letters(crate::world::all_dead_letters(), &operator())
        .await
        .expect("E2 goes back");
    assert_eq!((some.count, some.left, some.audit_error), (1, 0, None));
    assert_eq!(letters(&world).await, 0);
    world.go().await;
    world.answered(action.id).await;
    world.until_outcomes(&["E1", "E2"], Outcome::Completed).await;
    world.until_idle().await;
    assert_eq!((letters(&world).await, world.script.runs_of("E1")), (0, 2));
    world.end().await;
}

/// No host runs yet. E2 is a dead letter, and the test holds the delivery of E1.
async fn with_second_dead(bench: Bench) -> (World, Delivery) {
    let setup = Setup { ready: false, ..plain() };
    let world = World::build(bench, setup, |_, _| async { (End::Done, UnitOfWork::default()) }).await;
    world.send(vec![event("", "E1"), event("", "E2")]).await;
    let source = SOURCE.into();
    let mut taken = Vec::new();
    while taken.len() < 2 {
        taken.extend(world.transport.receive(&source, 2, HANG_GUARD).await.expect("it answers"));
    }
    world.transport.settle(&source, taken[1].lock, expired()).await.expect("it is held");
    (world, taken.remove(0))
}

/// P24: a letter keeps its message's number, so that it may stand before those that were seen already.
async fn a_letter_that_dies_late_is_seen(bench: Bench) {
    let (world, first) = with_second_dead(bench).await;
    world.go().await;
    world.until_outcome("E2", Outcome::DeadLettered).await;
    world.transport.settle(&SOURCE.into(), first.lock, expired()).await.expect("it is held");
    world.until_outcome("E1", Outcome::DeadLettered).await;
    world.end().await;
}

/// A full scan is followed by a delay of 50 times its duration. For this stall that would exceed the hang guard.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_store_does_not_postpone_the_next_scan() {
    let (world, first) = with_second_dead(Bench::Postgres).await;
    let client = world.database().client().await;
    client.batch_execute("BEGIN; LOCK TABLE sprag_history IN EXCLUSIVE MODE").await.unwrap();
    world.go().await;
    let stalled = "SELECT 1 FROM pg_locks WHERE relation = 'sprag_history'::regclass AND NOT granted \
                   AND waitstart < clock_timestamp() - interval '1.5 seconds'";
    until("the scan has stalled", async || !client.query(stalled, &[]).await.unwrap().is_empty()).await;
    client.batch_execute("ROLLBACK").await.unwrap();
    world.until_outcome("E2", Outcome::DeadLettered).await;
    world.transport.settle(&SOURCE.into(), first.lock, expired()).await.unwrap();
    world.until_outcome("E1", Outcome::DeadLettered).await;
    world.end().await;
}

/// The event is accepted, and then its letter cannot be removed: nothing is lost, and a second replay runs nothing twice.
async fn a_replay_that_is_cut_short_runs_its_event_once() {
    let world =
        World::start(Bench::Memory, plain(), |_, number| if number == 1 { fails("not yet") } else { End::Done }).await;
    world.send(vec![event("", "E1")]).await;
    world.until_outcome("E1", Outcome::DeadLettered).await;
    until_buried(&world, 1).await;
    world.stop().await;
    world.memory().transport.faults().fail(Call::Settle, 1, Error::Unavailable("the line is cut".into()));
    let cut = world.replay().await;
    assert!(matches!(cut, Err(sprag_api::Error::Unavailable(_))), "{cut:?}");
    assert_eq!(letters(&world).await, 1);
    world.go().await;
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(world.replay().await.expect("it goes back"), 1);
    world.until_idle().await;
    assert_eq!((letters(&world).await, world.script.attempts("E1")), (0, vec![1, 2]));
    world.end().await;
}

//! The expiry of a message or a record neither ends an event that is under way, nor runs a resolved one again.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{future::ready, time::Duration};

use sprag_core::{action::ActionKind, call, message::Message, outcome::Outcome, run::End};
use sprag_store::Retention;
use sprag_transport::{Part, Settlement};
use sprag_worker::{dead_letters, signal::Signals};

use super::{answer, effects, message, slow_retries, start, try_call};
use crate::{
    bench::on_bench,
    world::{Bench, ENDPOINT, Gate, HANG_GUARD, HOUR, SOURCE, Setup, World, event, fails, until},
};

macro_rules! on_both_engines {
    ($($name:ident)*) => {
        on_bench! { embedded Embedded in core: $($name)* }
        on_bench! { postgres_engine PostgresEngine in core: $($name)* }
    };
}

on_both_engines! {
    an_expired_copy_does_not_end_a_retry_or_a_handoff
    an_expired_copy_does_not_end_a_first_run
    only_the_expiry_of_its_last_message_ends_a_parked_event
    a_repeat_does_not_displace_a_call_that_runs_past_its_time_to_live
    the_record_of_a_parked_call_does_not_expire
}
on_bench! { on_virtual_time Embedded: a_resolved_dead_letter_is_not_replayed_after_its_ids_have_expired }

async fn start_gated(bench: Bench, setup: Setup, gate: Gate) -> World {
    start(bench, setup, move |_, _| {
        let gate = gate.clone();
        async move {
            gate.pass().await;
            End::Done
        }
    })
    .await
}

/// Does what the host's next poll would.
async fn note_dead_letters(world: &World, count: usize) {
    until("the copies have expired", async || world.peek(SOURCE, Part::DeadLetters).await.len() == count).await;
    for letter in world.peek(SOURCE, Part::DeadLetters).await {
        let signals = Signals::default();
        dead_letters::note(&world.endpoint, &world.seal, &signals, sprag_clock::now(), letter, false).await.unwrap();
    }
}

async fn an_expired_copy_does_not_end_a_first_run(bench: Bench) {
    let setup = Setup { sessions: false, concurrency: 1, ..Setup::default() };
    let gate = Gate::new();
    let world = start_gated(bench, setup.clone(), gate.clone()).await;
    world.send(vec![message(&setup, "E1")]).await;
    world.until_began("E1", 1).await;
    world.send(vec![Message { time_to_live: Some(Duration::from_millis(1)), ..message(&setup, "E1") }]).await;
    note_dead_letters(&world, 1).await;
    gate.open();
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(effects(&world, "E1").await, [1]);
    world.end().await;
}

async fn an_expired_copy_does_not_end_a_retry_or_a_handoff(bench: Bench) {
    let setup = Setup { sessions: false, retry: slow_retries(), ..Setup::default() };
    let world = start(bench, setup.clone(), |input, _| {
        ready(match input.event_id.as_str() {
            "retried" => fails("not yet"),
            _ => End::Handoff { reason: "job".into(), external_id: None, expected_by: None },
        })
    })
    .await;
    let events = [("retried", Outcome::Failed), ("handed-off", Outcome::Handoff)];
    for (id, outcome) in events {
        world.send(vec![message(&setup, id)]).await;
        world.until_outcome(id, outcome).await;
    }
    world.stop().await;
    for (id, _) in events {
        world.send(vec![message(&setup, id)]).await;
        let lock = world.transport.receive(&SOURCE.into(), 1, HANG_GUARD).await.unwrap()[0].lock;
        let expiry = Settlement::DeadLetter { reason: "TTLExpiredException".into(), description: String::new() };
        world.transport.settle(&SOURCE.into(), lock, expiry).await.unwrap();
    }
    note_dead_letters(&world, events.len()).await;
    for (id, outcome) in events {
        assert_eq!(world.outcome(id).await, Some(outcome));
    }
    world.end().await;
}

async fn a_resolved_dead_letter_is_not_replayed_after_its_ids_have_expired(bench: Bench) {
    let setup = Setup { inbox: false, sessions: false, ..Setup::default() };
    let world = start(bench, setup.clone(), |_, number| {
        ready(if number == 1 { End::DeadLetter { reason: "refused".into(), text: String::new() } } else { End::Done })
    })
    .await;
    world.send(vec![message(&setup, "E1")]).await;
    world.until_outcome("E1", Outcome::DeadLettered).await;
    let age = Duration::from_secs(10);
    tokio::time::sleep(2 * age).await;
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    world.until_outcome("E1", Outcome::Completed).await;
    // The resubmission has removed its dead letter. One remains if that removal fails.
    world.stop().await;
    world.send(vec![message(&setup, "E1")]).await;
    let copy = world.transport.receive(&SOURCE.into(), 1, HANG_GUARD).await.unwrap().remove(0);
    let refused = Settlement::DeadLetter { reason: "refused".into(), description: String::new() };
    world.transport.settle(&SOURCE.into(), copy.lock, refused).await.unwrap();
    let keep = Retention { now: world.store.now().await.unwrap(), bodies: age, outcomes: age, audit: age };
    while world.store.purge_tracking(&keep, 100).await.unwrap() > 0 {}

    let refusal = world.replay().await.unwrap_err().to_string();
    assert!(refusal.contains("has been resubmitted and is completed"), "{refusal}");
    world.go().await;
    world.until_idle().await;
    assert_eq!(effects(&world, "E1").await, [2]);
    world.end().await;
}

async fn a_repeat_does_not_displace_a_call_that_runs_past_its_time_to_live(bench: Bench) {
    let ttl = Duration::from_secs(2);
    let setup = Setup { sessions: false, ttl: Some(ttl), ..Setup::default() };
    let gate = Gate::new();
    let world = start_gated(bench, setup.clone(), gate.clone()).await;
    try_call(&world, message(&setup, "E1")).await.unwrap();
    world.until_began("E1", 1).await;
    let expiry = world.store.now().await.unwrap().after(ttl);
    until("the time to live has passed", async || world.store.now().await.unwrap() > expiry).await;
    let mut repeat = try_call(&world, message(&setup, "E1")).await.unwrap();
    gate.open();
    assert_eq!(answer(&mut *repeat).await, "run 1");
    world.until_idle().await;
    assert_eq!(world.script.runs_of("E1"), 1);
    world.end().await;
}

async fn the_record_of_a_parked_call_does_not_expire(bench: Bench) {
    let setup = Setup::default();
    let busy = |_: &_, _| ready(End::Transient { text: "busy".into(), retry_after: Some(HOUR) });
    let world = start(bench, setup.clone(), busy).await;
    assert_eq!(answer(&mut *try_call(&world, message(&setup, "E1")).await.unwrap()).await, "Retrying");
    world.until_outcome("E1", Outcome::Deferred).await;
    let record = world.store.state_get(&ENDPOINT.into(), &call::key("m-E1")).await.unwrap().unwrap();
    assert_eq!(record.expires_at, None);
    world.end().await;
}

async fn only_the_expiry_of_its_last_message_ends_a_parked_event(bench: Bench) {
    let world = start(bench, Setup::default(), |_, _| ready(fails("no"))).await;
    let expiring = |id, ttl| Message { time_to_live: Some(ttl), ..event("s", id) };
    world.send(vec![event("s", "blocker"), event("s", "kept"), expiring("alone", Duration::from_secs(3))]).await;
    until("both are parked", async || world.outcome("alone").await.is_some()).await;
    world.stop().await;
    let parked_at = world.store.now().await.unwrap();
    until("the clock has moved on", async || world.store.now().await.unwrap() > parked_at).await;
    world.send(vec![expiring("kept", Duration::from_millis(1))]).await;
    note_dead_letters(&world, 2).await;
    assert_eq!(world.outcome("kept").await, Some(Outcome::Deferred));
    assert_eq!(world.outcome("alone").await, Some(Outcome::DeadLettered));
    world.end().await;
}

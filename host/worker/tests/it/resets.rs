//! Sessions whose state another program has reset or rewritten (P42).

use std::time::Duration;

use sprag_api::{Page, RepairSession, SessionFilter, view};
use sprag_core::{
    action::ActionKind,
    machine,
    message::{Message, Value, property},
    outcome::Outcome,
    run::End,
};
use sprag_transport::{MessageReceiver as _, Settlement};
use tokio::time::Instant;

use crate::{
    bench::on_bench,
    warnings::Warnings,
    world::{Bench, HANG_GUARD, SOURCE, Setup, World, event, event_of, fails, on_every_bench, operator, simulated},
};

macro_rules! on_amqp_brokers {
    ($($name:ident)*) => {
        on_bench! { embedded_broker Embedded: $($name)* }
        on_bench! { remote_broker ServiceBus: $($name)* }
    };
}

on_amqp_brokers! {
    a_new_message_follows_the_parked_ones
    skipping_the_former_blocker_drains
    a_rewritten_block_keeps_its_attempt_and_its_order
    a_handoff_can_be_completed_without_its_block
    a_copy_repeats_no_handoff_when_nothing_is_parked
    a_copy_of_a_former_blocker_is_a_duplicate_under_any_event_id
}

on_every_bench! {
    a_request_drains_but_passes_no_block
    a_reset_session_is_listed_and_repaired
}

simulated! {
    an_outdated_count_of_nimbus_causes_no_wait
    purged_messages_are_reported_once
    a_former_blocker_is_found_behind_a_page_of_deferred_events
    a_parked_resubmission_repeats_no_job_of_a_copy_in_a_long_drain
    without_an_inbox_an_unsupported_event_runs_after_its_copy
}

/// What Reprocess writes in NimBus 3.1.2 and in later versions, and two edits of the counts.
const RESETS: [Option<&str>; 4] = [
    None,
    Some(r#"{"DeferredSequenceNumbers":[],"DeferredCount":2,"NextDeferralSequence":2,"ReplayedThroughSequence":null}"#),
    Some(r#"{"DeferredCount":2,"NextDeferralSequence":2,"ReplayedThroughSequence":1}"#),
    Some(r#"{"DeferredCount":1}"#),
];

async fn overwrite(world: &World, state: Option<&'static str>) {
    let session = world.transport.accept(&SOURCE.into(), &"s".into(), HANG_GUARD).await.expect("the session is free");
    session.set_state(state.map(Into::into)).await.expect("the lock is held");
    session.release(Duration::ZERO).await.expect("the lock is held");
}

/// `E1` blocks the session with `end`, and `E2` and `E3` are parked.
async fn blocked(bench: Bench, end: End) -> World {
    let world = World::start(bench, Setup::default(), move |input, _| match input.event_id.as_str() {
        "E1" => end.clone(),
        _ => End::Done,
    })
    .await;
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_idle_but_blocked("s").await;
    world
}

async fn assert_drained(world: World, events: &[&str]) {
    world.until_outcomes(events, Outcome::Completed).await;
    world.until_idle().await;
    assert_eq!(world.script.began()[1..], *events);
    world.end().await;
}

async fn repair(world: &World) -> sprag_api::Result<view::Action> {
    let request = RepairSession { endpoint: None, reason: "reset".to_owned() };
    world.operations.sessions.repair_session(&"s".into(), request, &operator()).await
}

async fn a_new_message_follows_the_parked_ones(bench: Bench) {
    for state in RESETS {
        let world = blocked(bench, fails("no")).await;
        overwrite(&world, state).await;
        world.send_events("s", &["E4", "E5"]).await;
        assert_drained(world, &["E2", "E3", "E4", "E5"]).await;
    }
}

async fn skipping_the_former_blocker_drains(bench: Bench) {
    for state in &RESETS[..2] {
        let world = blocked(bench, fails("no")).await;
        overwrite(&world, *state).await;
        world.act_and_wait(ActionKind::Skip, "E1").await;
        assert_drained(world, &["E2", "E3"]).await;
    }
}

async fn a_rewritten_block_keeps_its_attempt_and_its_order(bench: Bench) {
    let world = blocked(bench, fails("no")).await;
    let block = world.state("s").await.block;
    overwrite(&world, Some(r#"{"BlockedByEventId":"E1","DeferredCount":2,"NextDeferralSequence":0}"#)).await;
    world.send_events("s", &["E4"]).await;
    world.until_outcome("E4", Outcome::Deferred).await;
    assert_eq!(world.state("s").await.block, block);
    world.act_and_wait(ActionKind::Skip, "E1").await;
    assert_drained(world, &["E2", "E3", "E4"]).await;
}

async fn a_handoff_can_be_completed_without_its_block(bench: Bench) {
    let world = blocked(bench, handoff()).await;
    overwrite(&world, None).await;
    let copy = Message { message_id: event("s", "E1").message_id, ..event("s", "copy") };
    world.send(vec![event("s", "E1"), copy]).await;
    world.act_and_wait(ActionKind::HandoffComplete, "E1").await;
    assert_eq!(world.outcome("E1").await, Some(Outcome::Completed));
    assert_drained(world, &["E2", "E3"]).await;
}

async fn a_copy_repeats_no_handoff_when_nothing_is_parked(bench: Bench) {
    let world = World::start(bench, Setup::default(), |input, _| match input.event_id.as_str() {
        "E1" | "E2" => handoff(),
        _ => End::Done,
    })
    .await;
    for id in ["E1", "E2"] {
        world.send_events("s", &[id]).await;
        world.until_outcome(id, Outcome::Handoff).await;
        world.until_idle_but_blocked("s").await;
        overwrite(&world, None).await;
    }
    let copy = |original, id| Message { message_id: event("s", original).message_id, ..event("s", id) };
    world.send(vec![copy("E1", "C1"), event("s", "E3"), event("s", "E4"), copy("E2", "C2"), event("s", "E5")]).await;
    world.until_outcome("E5", Outcome::Completed).await;
    for (original, id) in [("E1", "C1"), ("E2", "C2")] {
        assert_eq!(world.outcome(id).await, Some(Outcome::Skipped));
        world.act_and_wait(ActionKind::HandoffComplete, original).await;
    }
    assert_drained(world, &["E2", "E3", "E4", "E5"]).await;
}

fn handoff() -> End {
    End::Handoff { reason: "job".into(), external_id: None, expected_by: None }
}

/// The message `job`, with or without an `EventId`.
fn job(event_id: Option<&str>) -> Message {
    let mut message = Message { message_id: Some("job".into()), ..event("s", "job") };
    message.properties.remove(property::EVENT_ID);
    if let Some(id) = event_id {
        message.set_property(property::EVENT_ID, Value::string(id));
    }
    message
}

async fn a_copy_of_a_former_blocker_is_a_duplicate_under_any_event_id(bench: Bench) {
    for (end, event_id) in [(handoff(), None), (handoff(), Some("job")), (fails("no"), Some("other"))] {
        let world = World::start(bench, Setup::default(), move |input, _| match input.event_id.as_str() {
            "E1" => end.clone(),
            _ => End::Done,
        })
        .await;
        world.send(vec![job(Some("E1"))]).await;
        world.until_idle_but_blocked("s").await;
        overwrite(&world, None).await;
        world.send(vec![event("s", "E2"), event("s", "E3"), job(event_id), event("s", "E4")]).await;
        world.until_outcome("E4", Outcome::Completed).await;
        world.act_and_wait(ActionKind::Skip, "E1").await;
        assert_drained(world, &["E2", "E3", "E4"]).await;
    }
}

async fn a_former_blocker_is_found_behind_a_page_of_deferred_events() {
    let world = blocked(Bench::Embedded, handoff()).await;
    let ids = Vec::from_iter((2..105).map(|number| format!("E{number}")));
    let ids = Vec::from_iter(ids.iter().map(String::as_str));
    world.send_events("s", &ids[2..]).await;
    world.until_idle_but_blocked("s").await;
    overwrite(&world, None).await;
    world.send(vec![Message { message_id: event("s", "E1").message_id, ..event("s", "copy") }]).await;
    world.act_and_wait(ActionKind::HandoffComplete, "E1").await;
    assert_drained(world, &ids).await;
}

async fn a_parked_resubmission_repeats_no_job_of_a_copy_in_a_long_drain() {
    let world = World::start(Bench::Embedded, Setup::default(), |input, run| match (input.event_id.as_str(), run) {
        ("E1" | "original" | "E2", 1) => fails("no"),
        ("original" | "copy", _) => handoff(),
        _ => End::Done,
    })
    .await;
    world.send(vec![event("s", "E1"), job(Some("original")), event("s", "E2"), job(Some("copy"))]).await;
    world.until_idle_but_blocked("s").await;
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.until_outcome("original", Outcome::Failed).await;
    world.until_idle_but_blocked("s").await;
    overwrite(&world, None).await;
    world.act(ActionKind::Resubmit, "original").await.expect("the event has failed");
    world.until_outcome("original", Outcome::Deferred).await;
    world.send((3..=110).map(|number| event("s", &format!("E{number}"))).collect()).await;
    world.until_idle_but_blocked("s").await;

    world.act_and_wait(ActionKind::Skip, "E2").await;
    world.until_outcome("copy", Outcome::Handoff).await;
    world.act_and_wait(ActionKind::HandoffComplete, "copy").await;
    world.until_outcomes(&["original", "E110"], Outcome::Completed).await;
    assert_eq!(world.script.runs_of("original"), 1);
    world.until_idle().await;
    world.end().await;
}

async fn without_an_inbox_an_unsupported_event_runs_after_its_copy() {
    let setup = Setup { inbox: false, ..Setup::default() };
    let world = World::start(Bench::Embedded, setup, |input, _| match input.event_id.as_str() {
        "E1" => fails("no"),
        _ => End::Done,
    })
    .await;
    let with_same_id = |event| Message { message_id: Some("job".into()), ..event_of("s", event, "Odd") };
    world.script.claim("Odd", false);
    world.send(vec![with_same_id("original")]).await;
    world.until_outcome("original", Outcome::Unsupported).await;
    world.script.claim("Odd", true);
    world.send(vec![event("s", "E1"), with_same_id("copy")]).await;
    world.until_outcome("copy", Outcome::Deferred).await;
    world.act(ActionKind::Resubmit, "original").await.expect("the event is unsupported");
    world.until_outcome("original", Outcome::Deferred).await;
    world.act_and_wait(ActionKind::Skip, "E1").await;
    assert_drained(world, &["copy", "original"]).await;
}

async fn a_request_drains_but_passes_no_block(bench: Bench) {
    let world = blocked(bench, fails("no")).await;
    world.send(vec![machine::drain_trigger(Some("s".into()), "early".into())]).await;
    world.until_idle_but_blocked("s").await;
    assert_eq!(world.script.began(), ["E1"]);
    assert_eq!(world.outcome("early").await, None, "a request is no event");
    overwrite(&world, None).await;
    world.send(vec![machine::drain_trigger(Some("s".into()), "request".into())]).await;
    assert_drained(world, &["E2", "E3"]).await;
}

async fn a_reset_session_is_listed_and_repaired(bench: Bench) {
    for state in &RESETS[..2] {
        let world = blocked(bench, fails("no")).await;
        overwrite(&world, *state).await;
        let filter = SessionFilter { blocked: true, ..SessionFilter::default() };
        let lines = world.operations.sessions.sessions(filter, Page::default()).await.expect("a listing").items;
        let found =
            Vec::from_iter(lines.iter().map(|line| (line.blocked_by.as_ref().map(|it| &*it.kind), line.parked)));
        assert_eq!(found, [(Some("reset"), 2)]);
        repair(&world).await.expect("the repair is accepted");
        assert_drained(world, &["E2", "E3"]).await;
    }
}

async fn an_outdated_count_of_nimbus_causes_no_wait() {
    let warnings = Warnings::capture();
    for state in &RESETS[1..] {
        let world = World::start(Bench::ServiceBus, Setup::default(), |_, _| End::Done).await;
        overwrite(&world, *state).await;
        let began = Instant::now();
        world.send_events("s", &["E1"]).await;
        world.until_outcome("E1", Outcome::Completed).await;
        assert!(began.elapsed() < Duration::from_secs(1), "{state:?}: {:?} of virtual time", began.elapsed());
        world.end().await;
    }
    assert_eq!(warnings.count("parked"), 0);
}

async fn purged_messages_are_reported_once() {
    let warnings = Warnings::capture();
    let world = blocked(Bench::ServiceBus, fails("no")).await;
    let parking = world.engine().accept(&"orders.deferred".into(), &"s".into(), HANG_GUARD).await.expect("it is free");
    while let Some(copy) = parking.receive(Duration::ZERO).await.expect("the lock is held") {
        parking.settle(copy.lock, Settlement::Complete).await.expect("the lock is held");
    }
    parking.release(Duration::ZERO).await.expect("the lock is held");
    overwrite(&world, None).await;
    assert!(repair(&world).await.is_err_and(|error| error.to_string().contains("sprag parked check")));
    for event in ["E4", "E5"] {
        world.send_events("s", &[event]).await;
        world.until_idle().await;
    }
    assert_eq!(warnings.count("have no parked messages"), 1);
    assert_drained(world, &["E4", "E5"]).await;
}

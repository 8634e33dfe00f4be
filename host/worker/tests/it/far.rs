//! What is different when the broker is somewhere else and other hosts share the work.

use std::time::Duration;

use sprag_api::{Page, SessionFilter};
use sprag_clock::VirtualClock;
use sprag_core::{
    action::ActionKind,
    ids::EntityName,
    message::{Message, MessageType, Value, property},
    outcome::{Outcome, kind},
    run::{End, UnitOfWork},
    session_state::SessionState,
    time::Timestamp,
};
use sprag_embedded::Operation;
use sprag_transport::{Error, MessageReceiver as _, MessageSender as _, Part, Settlement};
use tokio::time::Instant;

use crate::{
    assembly::INGRESS,
    world::{Bench, Gate, HANG_GUARD, SOURCE, Setup, World, event, fails, retries, simulated, until},
};

simulated! {
    a_broker_that_is_not_near
    a_clock_that_is_wrong
    runs_that_ended_with_another_host_count
    deliveries_that_are_accounted_for_do_not_count
    parked_messages_in_another_hand_are_waited_for
    what_is_not_signed_is_not_believed
    a_parked_message_that_the_broker_gave_up_is_seen
    each_place_of_dead_letters_is_looked_at_for_itself
    no_run_outlives_its_locks
    a_trigger_at_its_last_delivery_still_drains
    a_session_in_another_hand_is_listed_with_what_blocks_it
    a_dead_letter_with_a_lower_sequence_number_is_found
    sessions_that_take_turns_receive_each_message_once
}

const RENEW_EVERY: Duration = Duration::from_millis(100);

/// The worker renews its locks often, although they cannot expire during the test.
fn renewing() -> Setup {
    Setup { reported_lock: Some(RENEW_EVERY * 3), ..Setup::default() }
}

/// Waits for at least `count` more renewals, and returns how many there were.
async fn until_renewed(world: &World, count: u64) -> u64 {
    let before = world.count(|counters| &counters.lock_renewed);
    let renewed = || world.count(|counters| &counters.lock_renewed) - before;
    until("the lock is renewed", async || renewed() >= count).await;
    renewed()
}

/// Loopback answers sooner than anything else does. From afar, too, every message comes in its place, and a session is held until nothing is left in it.
async fn a_broker_that_is_not_near() {
    let setup = Setup { latency: Duration::from_millis(25), retry: retries(2), ..Setup::default() };
    let world = World::start(Bench::ServiceBus, setup, |input, _| match input.event_id.as_str() {
        "E1" => fails("no"),
        _ => End::Done,
    })
    .await;
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.send_events("t", &["F1", "F2", "F3", "F4"]).await;
    world.until_outcomes(&["F1", "F2", "F3", "F4"], Outcome::Completed).await;
    world.until_outcome("E3", Outcome::Deferred).await;
    world.until_began("E1", 2).await;
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.until_outcomes(&["E2", "E3"], Outcome::Completed).await;
    let began = world.script.began();
    let of = |session: &str| began.iter().filter(|event| event.starts_with(session)).cloned().collect::<Vec<_>>();
    assert_eq!(
        (of("E"), of("F")),
        (["E1", "E1", "E2", "E3"].map(String::from).into(), ["F1", "F2", "F3", "F4"].map(String::from).into())
    );
    world.end().await;
}

/// A15: locks are kept by the time that passes and not by the clock, which may be wrong and be put right while a handler runs.
async fn a_clock_that_is_wrong() {
    for wrong_by in [90_000, -90_000] {
        let clock = VirtualClock::running(Timestamp(sprag_clock::now().0 + wrong_by), 0);
        let _injected = clock.clone().inject();
        let (gate, setup, began) = (Gate::new(), renewing(), Instant::now());
        let world = World::start_with(Bench::ServiceBus, setup, {
            let gate = gate.clone();
            move |_, _| {
                let gate = gate.clone();
                async move {
                    gate.pass().await;
                    (End::Done, UnitOfWork::default())
                }
            }
        })
        .await;
        world.send_events("s", &["E1"]).await;
        world.until_began("E1", 1).await;
        for step in [300_000, -600_000] {
            until_renewed(&world, 2).await;
            clock.set(Timestamp(clock.now().0 + step));
        }
        gate.open();
        world.until_outcome("E1", Outcome::Completed).await;
        assert_eq!((world.script.runs_of("E1"), world.count(|counters| &counters.lock_lost)), (1, 0));
        let renewed = world.count(|counters| &counters.lock_renewed);
        assert!(renewed as f64 <= began.elapsed().div_duration_f64(RENEW_EVERY), "it is renewed now and then");
        world.end().await;
    }
}

/// P23: deliveries that another host took and that came to nothing, with the locks that lapsed, are counted by the broker: that host's flight
/// recorder is not here.
async fn runs_that_ended_with_another_host_count() {
    let world = World::build(Bench::ServiceBus, Setup::default(), |input, run| async move {
        if input.event_id.as_str() == "E1" && run == 1 {
            std::future::pending::<()>().await;
        }
        (End::Done, UnitOfWork::default())
    })
    .await;
    world.send_events("s", &["E1", "E2"]).await;
    for _ in 0..3 {
        let session = world.engine().accept(&SOURCE.into(), &"s".into(), HANG_GUARD).await.expect("free");
        let delivery = session.receive(HANG_GUARD).await.expect("it answers").expect("it is there");
        // Like an expired lock, this counts a delivery and leaves no trace in the store.
        session.settle(delivery.lock, Settlement::Abandon).await.expect("it is held");
        session.release(Duration::ZERO).await.expect("it is held");
    }
    // Another message may have ended those hosts, so it gets one try alone.
    world.go().await;
    world.until_began("E1", 1).await;
    world.kill().await;
    world.go().await;
    world.until_outcome("E1", Outcome::Failed).await;
    let row = world.row("E1").await.expect("it is there");
    assert_eq!(row.outcome.error.expect("why").kind, kind::HOST_ENDED);
    world.until_outcome("E2", Outcome::Deferred).await;
    assert_eq!(world.script.runs_of("E1"), 1, "it is not run again");
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    world.until_outcomes(&["E1", "E2"], Outcome::Completed).await;
    world.end().await;
}

/// P23: a delivery that came to nothing for a reason that was noted is no run that ended with its host.
async fn deliveries_that_are_accounted_for_do_not_count() {
    let world = World::start(Bench::ServiceBus, Setup::default(), |input, number| {
        if input.event_id.as_str() == "E1" && number < 6 { End::transient("not now") } else { End::Done }
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(world.script.runs_of("E1"), 6);
    world.end().await;
}

/// P17: who holds the parked messages of a session keeps them from nobody's sight but from everybody's hands: nothing newer runs meanwhile.
async fn parked_messages_in_another_hand_are_waited_for() {
    let world = World::start(Bench::ServiceBus, Setup::default(), |input, _| {
        if input.event_id.as_str() == "E1" { fails("no") } else { End::Done }
    })
    .await;
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_outcome("E3", Outcome::Deferred).await;
    world.until_released("s").await;
    let held = world.engine().accept(&"orders.deferred".into(), &"s".into(), HANG_GUARD).await.expect("free");
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.send_events("s", &["E4"]).await;
    until("the drain has met the other hand", async || {
        matches!(
            world.transport.accept(&"orders".into(), &"s".into(), Duration::ZERO).await.map(drop),
            Err(Error::SessionHeld(_))
        )
    })
    .await;
    assert_eq!(world.script.began(), ["E1"], "nothing overtakes what is parked");
    held.release(Duration::ZERO).await.expect("it was held");
    world.until_outcomes(&["E2", "E3", "E4"], Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "E2", "E3", "E4"]);
    world.end().await;
}

/// P31: who may send to the endpoint's entities, and does not have the hosts' key, is not believed: neither that an event is done under another id,
/// nor that a message is a retry.
async fn what_is_not_signed_is_not_believed() {
    let world = World::start(Bench::ServiceBus, Setup::default(), |_, _| End::Done).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Completed).await;
    let forged = |id: &str, kind: &str| {
        let mut message: Message = event("s", id);
        message.set_property(property::INBOX_MESSAGE_ID, Value::string("m-E1"));
        message.set_property(property::MESSAGE_TYPE, Value::string(kind));
        message
    };
    world
        .send(vec![forged("E2", "EventRequest"), forged("E3", "RetryRequest"), forged("E4", "ProcessDeferredRequest")])
        .await;
    world.until_outcomes(&["E2", "E3", "E4"], Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "E2", "E3", "E4"], "each is an event like any other");
    assert!(world.is_recorded("m-E2").await, "under its own id");
    world.end().await;
}

/// P24: what is given up beside the endpoint's queue, among the parked messages, is seen.
async fn a_parked_message_that_the_broker_gave_up_is_seen() {
    let world = World::start(Bench::ServiceBus, Setup::default(), |_, _| fails("no")).await;
    world.send_events("s", &["E1", "E2"]).await;
    world.until_outcome("E2", Outcome::Deferred).await;
    let beside = EntityName::from("orders.deferred");
    let session = world.engine().accept(&beside, &"s".into(), HANG_GUARD).await.expect("free");
    let copy = session.receive(HANG_GUARD).await.expect("it answers").expect("it is there");
    let (reason, description) = ("MaxDeliveryCountExceeded".to_owned(), "given up".to_owned());
    session.settle(copy.lock, Settlement::DeadLetter { reason, description }).await.expect("it is held");
    session.release(Duration::ZERO).await.expect("it is held");
    world.until_outcome("E2", Outcome::DeadLettered).await;
    let dead = world.peek("orders", Part::DeadLetters).await;
    assert_eq!(dead.len(), 1, "it is listed as the endpoint's");
    world.end().await;
}

/// P24: wherever a message of the endpoint dies, and whatever died elsewhere before it: among the parked ones, on the queue, or on the subscription
/// that was to feed it.
async fn each_place_of_dead_letters_is_looked_at_for_itself() {
    let world = World::start(Bench::ServiceBus, Setup::default(), |_, _| fails("no")).await;
    world.send_events("s", &["E1", "E2"]).await;
    world.until_outcome("E2", Outcome::Deferred).await;
    let give_up = |reason: &str| Settlement::DeadLetter { reason: reason.into(), description: "given up".into() };
    let bury = async |entity: &str, session: &str| {
        let session = world.engine().accept(&entity.into(), &session.into(), HANG_GUARD).await.expect("free");
        let delivery = session.receive(HANG_GUARD).await.expect("it answers").expect("it is there");
        session.settle(delivery.lock, give_up("TTLExpiredException")).await.expect("it is held");
        session.release(Duration::ZERO).await.expect("it is held");
    };
    bury("orders.deferred", "s").await;
    world.until_outcome("E2", Outcome::DeadLettered).await;
    // The host takes nothing more, and still looks.
    world.script.set_ready(false);
    world.send_events("t", &["E3"]).await;
    bury(SOURCE, "t").await;
    world.until_outcome("E3", Outcome::DeadLettered).await;
    let (topic, ingress) = ("shop".into(), INGRESS.into());
    world.engine().send(&topic, vec![event("u", "E4")]).await.expect("it is taken");
    let taken = world.engine().receive(&ingress, 1, HANG_GUARD).await.expect("it answers");
    world.engine().settle(&ingress, taken[0].lock, give_up("a reason of the broker's own")).await.expect("it is held");
    world.until_outcome("E4", Outcome::DeadLettered).await;
    assert_eq!(world.row("E4").await.and_then(|row| row.outcome.session), Some("u".into()));
    world.end().await;
}

/// A06, P17, P18: locks are renewed during a run: one for a message from the queue, two for a parked message.
async fn no_run_outlives_its_locks() {
    let (queued, parked) = (Gate::new(), Gate::new());
    let gates = (queued.clone(), parked.clone());
    let world = World::start_with(Bench::ServiceBus, renewing(), move |input, _| {
        let (queued, parked) = gates.clone();
        async move {
            match input.event_id.as_str() {
                "E1" => queued.pass().await,
                "E2" => return (fails("no"), UnitOfWork::default()),
                _ => parked.pass().await,
            }
            (End::Done, UnitOfWork::default())
        }
    })
    .await;
    let until_locks_are_renewed = async |locks: u64| {
        let requests = || world.engine().meter().count(Operation::RenewSessionLock);
        let before = requests();
        // The first renewal may have begun earlier.
        let renewals = until_renewed(&world, 5).await - 1;
        assert!(requests() - before >= locks * renewals, "each renewal reaches the broker for {locks} locks");
    };
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_began("E1", 1).await;
    until_locks_are_renewed(1).await;
    queued.open();
    world.until_outcome("E1", Outcome::Completed).await;
    world.until_outcome("E3", Outcome::Deferred).await;
    world.act_and_wait(ActionKind::Skip, "E2").await;
    world.until_began("E3", 1).await;
    until_locks_are_renewed(2).await;
    parked.open();
    world.until_outcome("E3", Outcome::Completed).await;
    world.until_idle().await;
    assert_eq!(world.script.began(), ["E1", "E2", "E3"]);
    assert_eq!(world.count(|counters| &counters.lock_lost), 0);
    world.end().await;
}

/// P20: a drain whose trigger the broker would give up next is not lost with it.
async fn a_trigger_at_its_last_delivery_still_drains() {
    let setup = Setup { deliveries: 2, ..Setup::default() };
    let world =
        World::start(
            Bench::ServiceBus,
            setup,
            |input, _| {
                if input.event_id.as_str() == "E1" { fails("no") } else { End::Done }
            },
        )
        .await;
    world.send_events("s", &["E1", "E2"]).await;
    world.until_outcome("E2", Outcome::Deferred).await;
    let blocked = world.state("s").await;
    world.stop().await;
    // As after an unblocking whose drain ended with its host, twice.
    let mut trigger =
        Message { message_id: Some("drain-1".into()), session_id: Some("s".into()), ..Message::default() };
    trigger.set_property(property::MESSAGE_TYPE, Value::string(MessageType::DrainTrigger.name()));
    world.seal.sign(&mut trigger);
    world.engine().enqueue(&SOURCE.into(), trigger).await.expect("it is taken");
    let session = world.engine().accept(&SOURCE.into(), &"s".into(), HANG_GUARD).await.expect("free");
    let unblocked = SessionState { block: None, ..blocked };
    session.set_state(unblocked.to_bytes().map(Into::into)).await.expect("it is held");
    let delivery = session.receive(HANG_GUARD).await.expect("it answers").expect("it is there");
    session.settle(delivery.lock, Settlement::Abandon).await.expect("it is held");
    session.release(Duration::ZERO).await.expect("it is held");
    world.go().await;
    world.until_outcome("E2", Outcome::Completed).await;
    world.until_idle().await;
    assert!(world.peek(SOURCE, Part::DeadLetters).await.is_empty());
    world.end().await;
}

/// The state of a session is a secret of who holds it. What blocks it is said all the same, from the records, and never that nothing does.
async fn a_session_in_another_hand_is_listed_with_what_blocks_it() {
    let world = World::start(Bench::ServiceBus, Setup::default(), |_, _| fails("no")).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    world.until_idle_but_blocked("s").await;
    let blocked = world.engine().accept(&SOURCE.into(), &"s".into(), HANG_GUARD).await.expect("free");
    let unknown = world.engine().accept(&SOURCE.into(), &"t".into(), HANG_GUARD).await.expect("free");
    let list = async |session: Option<&str>, blocked| {
        let filter = SessionFilter { session: session.map(Into::into), blocked, ..SessionFilter::default() };
        world.operations.sessions.sessions(filter, Page::default()).await.expect("a listing").items
    };
    let all = list(None, true).await;
    let block = all[0].blocked_by.as_ref().expect("the store knows what blocks it");
    assert_eq!((all.len(), block.event_id.as_ref(), &*block.kind), (1, Some(&"E1".into()), "failure"));
    assert_eq!(list(Some("s"), false).await, all);
    let other = list(Some("t"), false).await.pop().expect("it is held");
    assert_eq!((other.blocked, other.blocked_by), (None, None));
    for held in [blocked, unknown] {
        held.release(Duration::ZERO).await.expect("it was held");
    }
    let free = list(Some("s"), false).await;
    assert_eq!((free[0].blocked, free.len()), (Some(true), 1));
    assert_eq!(list(Some("t"), false).await, []);
    world.end().await;
}

/// A dead letter keeps its sequence number, so a new one can appear before those that are already known.
async fn a_dead_letter_with_a_lower_sequence_number_is_found() {
    let world = World::start(Bench::ServiceBus, Setup { ready: false, ..Setup::default() }, |_, _| End::Done).await;
    world.send(vec![event("E1", "E1"), event("E2", "E2")]).await;
    for id in ["E2", "E1"] {
        let session = world.engine().accept(&SOURCE.into(), &id.into(), HANG_GUARD).await.expect("free");
        let delivery = session.receive(HANG_GUARD).await.expect("no error").expect("a message");
        let expired = Settlement::DeadLetter { reason: "TTLExpiredException".into(), description: String::new() };
        session.settle(delivery.lock, expired).await.expect("locked");
        session.release(Duration::ZERO).await.expect("locked");
        world.until_outcome(id, Outcome::DeadLettered).await;
    }
    world.end().await;
}

/// Each receive costs a credit, so a session finishes its prefetched messages before it yields its slot.
async fn sessions_that_take_turns_receive_each_message_once() {
    let setup = Setup { concurrency: 1, runs_ahead: true, ..Setup::default() };
    let mut world = World::build(Bench::ServiceBus, setup, |_, _| async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        (End::Done, UnitOfWork::default())
    })
    .await;
    world.endpoint.max_batch = 4;
    // The first session has more than a turn's work.
    let messages = (0..150).map(|n| event("s", &format!("E{n}"))).chain([event("t", "other")]);
    world.send(messages.collect()).await;
    world.go().await;
    world.until_completed(151).await;
    assert_eq!(world.script.began().last().map(String::as_str), Some("E149"), "the session has yielded");
    assert_eq!(world.engine().meter().count(Operation::Receive), 151);
    world.end().await;
}

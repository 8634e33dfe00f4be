//! On Service Bus one expired message expires its whole session, including Sprag's control messages.

use std::time::Duration;

use sprag_core::{
    action::{ActionKind, ActionState},
    message::{Message, MessageType},
    outcome::Outcome,
    run::{End, UnitOfWork},
};
use sprag_embedded::EntitySpec;
use sprag_transport::Part;

use crate::world::{Bench, Gate, HOUR, SOURCE, Setup, World, event, fails, retries, simulated, until};

simulated! {
    an_expired_retry_is_sent_again_over_amqp
    an_expired_drain_trigger_is_sent_again_over_amqp
    an_expired_action_is_sent_again_over_amqp
}

fn expiring(session: &str, id: &str, time_to_live: Duration) -> Message {
    Message { time_to_live: Some(time_to_live), ..event(session, id) }
}

/// Waits until a control message of this kind is active, then expires its session.
async fn expire_with(world: &World, kind: MessageType) {
    let source = world.engine().entity(&SOURCE.into()).expect("it exists").spec;
    world.engine().update_entity(EntitySpec { dead_letter_on_expiry: true, ..source }).await.expect("it is valid");
    let find = async |part| world.peek(SOURCE, part).await.into_iter().find(|it| it.message.message_type() == kind);
    until("the control message is active", async || find(Part::Active).await.is_some()).await;
    world.send(vec![expiring("s", "expired", Duration::from_millis(1))]).await;
    until("it is dead-lettered", async || find(Part::DeadLetters).await.is_some()).await;
    assert_eq!(find(Part::DeadLetters).await.and_then(|dead| dead.message.time_to_live), None);
}

/// E1 fails and E2 is parked. The host stops during E1's second run, whose result leaves a control message behind.
async fn recovers_without(kind: MessageType, second_run: End) {
    let (first, second) = (Gate::new(), Gate::new());
    let gates = [first.clone(), second.clone()];
    let setup = Setup { retry: retries(3), ..Setup::default() };
    let world = World::start_with(Bench::ServiceBus, setup, move |input, run| {
        let ([first, second], second_run) = (gates.clone(), second_run.clone());
        async move {
            let (gate, end) = match (input.event_id.as_str(), run) {
                ("E1", 1) => (first, fails("no")),
                ("E1", 2) => (second, second_run),
                _ => (first, End::Done),
            };
            gate.pass().await;
            (end, UnitOfWork::default())
        }
    })
    .await;
    world.send(vec![expiring("s", "E1", HOUR), expiring("s", "E2", HOUR)]).await;
    first.open();
    world.until_began("E1", 2).await;
    assert_eq!(world.peek(SOURCE, Part::Parked).await[0].message.time_to_live, None);
    world.tell_stop();
    second.open();
    world.stop().await;
    expire_with(&world, kind).await;
    world.go().await;
    world.until_outcomes(&["E1", "E2"], Outcome::Completed).await;
    world.until_outcome("expired", Outcome::DeadLettered).await;
    world.until_idle().await;
    assert_eq!(world.script.began().last().map(String::as_str), Some("E2"));

    // A restarted host finds the dead letter again, before the marker's.
    world.stop().await;
    world.script.set_ready(false);
    world.send(vec![expiring("t", "marker", Duration::from_millis(1))]).await;
    world.go().await;
    world.until_outcome("marker", Outcome::DeadLettered).await;
    assert!(world.peek(SOURCE, Part::Active).await.is_empty(), "the control message is replaced only once");
    world.end().await;
}

async fn an_expired_retry_is_sent_again_over_amqp() {
    recovers_without(MessageType::Retry, fails("no")).await;
}

async fn an_expired_drain_trigger_is_sent_again_over_amqp() {
    recovers_without(MessageType::DrainTrigger, End::Done).await;
}

async fn an_expired_action_is_sent_again_over_amqp() {
    for (action, kind) in [(ActionKind::Skip, MessageType::Skip), (ActionKind::Resubmit, MessageType::Resubmission)] {
        let world = World::start(Bench::ServiceBus, Setup::default(), |input, run| {
            if input.event_id.as_str() == "E1" && run == 1 { fails("no") } else { End::Done }
        })
        .await;
        world.send(vec![expiring("s", "E1", HOUR), event("s", "E2")]).await;
        world.until_outcome("E2", Outcome::Deferred).await;
        world.stop().await;
        world.script.set_ready(false);
        world.go().await;
        let action = world.act(action, "E1").await.expect("it has failed");
        expire_with(&world, kind).await;
        world.until_outcome("expired", Outcome::DeadLettered).await;
        world.script.set_ready(true);
        assert!(matches!(world.answered(action.id).await, ActionState::Applied { .. }));
        world.until_outcome("E2", Outcome::Completed).await;
        world.end().await;
    }
}

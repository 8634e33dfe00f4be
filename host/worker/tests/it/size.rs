//! Messages that their source takes once, and no copy of: with what a host adds to it, each is too large (A42).

use sprag_api::EventAction;
use sprag_core::{
    action::{ActionKind, ActionState},
    message::{Body, Message, property},
    outcome::{Outcome, kind},
    run::End,
};
use sprag_transport::{Error, Part};

use crate::world::{Bench, SOURCE, Setup, World, event, fails, operator, retries, simulated};

simulated! {
    what_cannot_be_parked_is_given_up_and_said_so
    what_cannot_be_retried_waits_for_an_operator
}

fn narrow() -> Setup {
    Setup { max_message_size: 8_192, ..Setup::default() }
}

/// Sends the largest event that the source takes, to a few bytes, and answers its id. That is long and stands in it once; a copy names it once or twice more.
async fn send_largest(world: &World, session: &str) -> String {
    let id = format!("E{}", "-".repeat(127));
    let mut size = 8_192;
    loop {
        let body = Body::Data(vec![b'x'; size].into());
        let mut message = Message { message_id: Some(id.as_str().into()), body, ..event(session, "") };
        message.properties.remove(property::EVENT_ID);
        match world.transport.send(&SOURCE.into(), vec![message]).await {
            Ok(_) => return id,
            Err(Error::TooLarge(_)) => size -= 16,
            Err(error) => panic!("{error}"),
        }
    }
}

/// It can neither wait behind the block nor hold up what resolves it.
async fn what_cannot_be_parked_is_given_up_and_said_so() {
    let world = World::start(Bench::ServiceBus, narrow(), |input, _| {
        if input.event_id.as_str() == "E1" { fails("no") } else { End::Done }
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let large = &send_largest(&world, "s").await;
    world.send_events("s", &["E3"]).await;
    world.until_outcome("E3", Outcome::Deferred).await;
    let row = world.row(large).await.expect("it is known");
    let error = row.outcome.error.expect("why");
    assert_eq!((row.outcome.outcome, error.kind.as_str()), (Outcome::DeadLettered, kind::TOO_LARGE_TO_MOVE));
    assert!(row.has_message, "an operator has its message");
    let dead = world.peek(SOURCE, Part::DeadLetters).await;
    assert_eq!(dead[0].dead_letter_reason.as_deref(), Some(kind::TOO_LARGE_TO_MOVE));

    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.until_outcome("E3", Outcome::Completed).await;
    world.until_idle().await;
    assert_eq!(world.raw_state("s").await, None);
    assert_eq!(world.script.began(), ["E1", "E3"]);

    // As it is it cannot be resubmitted either; the operator is told, and can give it another body.
    let state = world.act_and_wait(ActionKind::Resubmit, large).await;
    assert!(matches!(&state, ActionState::Conflict { text, .. } if text.contains("refused")), "{state:?}");
    let body = Some(Body::Data(b"short"[..].into()));
    let (kind, event) = (ActionKind::Resubmit, large.clone());
    let wish = EventAction {
        kind,
        event,
        endpoint: None,
        reason: None,
        body,
        headers: Default::default(),
        original: false,
        again: false,
        steps: Vec::new(),
        seen_attempts: None,
        seen_failure: None,
    };
    world.operations.actions.act(wish, &operator()).await.expect("it is accepted");
    world.until_outcome(large, Outcome::Completed).await;
    world.end().await;
}

/// A failure stays one, and waits for an operator as if there were no retries; without a session nothing waits, and it is buried.
async fn what_cannot_be_retried_waits_for_an_operator() {
    for sessions in [true, false] {
        let setup = Setup { sessions, retry: retries(3), ..narrow() };
        let world = World::start(Bench::ServiceBus, setup, |input, _| {
            if input.event_id.as_str() == "E2" { End::Done } else { fails("no") }
        })
        .await;
        let session = if sessions { "s" } else { "" };
        let large = &send_largest(&world, session).await;
        world.send(vec![event(session, "E2")]).await;
        if sessions {
            world.until_outcome("E2", Outcome::Deferred).await;
            assert_eq!(world.outcome(large).await, Some(Outcome::Failed));
            world.act_and_wait(ActionKind::Skip, large).await;
        } else {
            world.until_outcome(large, Outcome::DeadLettered).await;
        }
        world.until_outcome("E2", Outcome::Completed).await;
        world.until_idle().await;
        assert_eq!(world.script.runs_of(large), 1);
        let told = world.history(large).await.into_iter().filter_map(|line| line.error).map(|error| error.kind);
        assert_eq!(told.filter(|told| told == kind::TOO_LARGE_TO_MOVE).count(), 1);
        world.end().await;
    }
}

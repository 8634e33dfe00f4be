//! Operators' actions between their acceptance and their end: none stays open for ever (A39), and what runs again is the message as it was (A40, A41).

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use sprag_api::{Caller, Error, EventAction, EventFilter, GroupAction, Page, view::GroupResult};
use sprag_core::{
    action::{ActionKind, ActionState},
    message::{Message, Value, property},
    outcome::Outcome,
    run::{End, UnitOfWork},
    time::Timestamp,
};
use sprag_testkit::memory_transport::Call;
use sprag_transport::{Part, Peeked};

use crate::world::{Bench, SOURCE, Setup, World, event, fails, on_every_bench, operator, simulated, until};

simulated! {
    a_broker_that_fails_in_the_middle_of_a_group_gets_the_rest_later
    an_action_that_the_broker_refuses_ends
}

on_every_bench! { remote in variants:
    what_was_accepted_is_carried_out_by_the_next_host
    a_dry_run_leaves_out_what_would_be_refused
    what_ended_among_the_dead_letters_is_a_group_too
    a_key_is_its_senders
    an_action_on_an_earlier_failure_is_refused
    what_runs_again_is_the_message_as_it_was
}

const EVENTS: usize = 8;

/// Events in sessions of their own, each of which fails once.
async fn failed(bench: Bench) -> (World, Vec<String>) {
    let end = |_: &_, number| if number == 1 { fails("not yet") } else { End::Done };
    let world = World::start(bench, Setup::default(), end).await;
    let events: Vec<String> = (0..EVENTS).map(|number| format!("E{number}")).collect();
    world.send(events.iter().map(|id| event(id, id)).collect()).await;
    for id in &events {
        world.until_outcome(id, Outcome::Failed).await;
    }
    (world, events)
}

async fn act_on_group(world: &World, kind: ActionKind, dry_run: bool) -> GroupResult {
    let groups =
        world.operations.events.groups(EventFilter::default(), Page::default()).await.expect("they are listed").items;
    assert_eq!(groups.len(), 1);
    let wish =
        GroupAction { reason: Some("a test".into()), dry_run, ..GroupAction::default() };
    world.operations.actions.act_on_group(kind, &groups[0].key, wish, &operator()).await.expect("the wish is accepted")
}

async fn until_run_twice(world: &World, events: &[String]) {
    for id in events {
        world.until_outcome(id, Outcome::Completed).await;
        assert_eq!(world.script.attempts(id), [1, 2]);
    }
    for row in world.operations.audit.audit(Default::default(), Page::default()).await.expect("it is listed").items {
        assert_eq!(row.actions.open, 0, "{row:?}");
    }
}

/// The host that accepted them has ended before anything was sent.
async fn what_was_accepted_is_carried_out_by_the_next_host(bench: Bench) {
    let (world, events) = failed(bench).await;
    world.stop().await;
    assert_eq!(act_on_group(&world, ActionKind::Resubmit, false).await.accepted, EVENTS as u64);
    world.go().await;
    until_run_twice(&world, &events).await;
    world.end().await;
}

/// A39: the others were accepted, too.
async fn a_broker_that_fails_in_the_middle_of_a_group_gets_the_rest_later() {
    let (world, events) = failed(Bench::Memory).await;
    for nth in 3..6 {
        let error = sprag_transport::Error::Unavailable("the line is cut".into());
        world.memory().transport.faults().fail(Call::Enqueue, nth, error);
    }
    assert_eq!(act_on_group(&world, ActionKind::Resubmit, false).await.accepted, EVENTS as u64);
    until_run_twice(&world, &events).await;
    world.end().await;
}

/// A41: the event stays as it is, its message too, and the operator reads why.
async fn an_action_that_the_broker_refuses_ends() {
    let end = |_: &_, number| if number == 1 { fails("not yet") } else { End::Done };
    let world = World::start(Bench::Memory, Setup::default(), end).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let error = sprag_transport::Error::TooLarge("300 of 256 KiB".into());
    world.memory().transport.faults().fail(Call::Enqueue, 1, error);
    let state = world.act_and_wait(ActionKind::Resubmit, "E1").await;
    assert!(matches!(&state, ActionState::Conflict { text, .. } if text.contains("300 of 256 KiB")), "{state:?}");
    let row = world.row("E1").await.expect("it is known");
    assert_eq!((row.outcome.outcome, row.has_message, row.open_action), (Outcome::Failed, true, None));
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    world.until_outcome("E1", Outcome::Completed).await;
    world.end().await;
}

async fn a_dry_run_leaves_out_what_would_be_refused(bench: Bench) {
    let (world, _) = failed(bench).await;
    world.stop().await;
    world.act(ActionKind::Skip, "E7").await.expect("it is accepted");
    let dry = act_on_group(&world, ActionKind::Resubmit, true).await;
    let refused: Vec<&str> = dry.refused.iter().map(|refused| refused.event_id.as_str()).collect();
    assert_eq!((dry.count, dry.events.len(), refused), (EVENTS as u64 - 1, EVENTS - 1, vec!["E7"]));
    assert!(dry.refused[0].text.contains("open action"), "{dry:?}");
    assert_eq!(act_on_group(&world, ActionKind::Resubmit, false).await.accepted, dry.count, "as was said");
    world.end().await;
}

/// P13: where no session waits for it, a failure is at its end at once. An operator finds it among the groups all the same, and runs it again; there is
/// nothing to skip.
async fn what_ended_among_the_dead_letters_is_a_group_too(bench: Bench) {
    let setup = Setup { sessions: false, ..Setup::default() };
    let end = |_: &_, number| if number == 1 { fails("not yet") } else { End::Done };
    let world = World::start(bench, setup, end).await;
    world.send(["E1", "E2", "E3"].map(|id| event("", id)).into()).await;
    world.until_outcomes(&["E1", "E2", "E3"], Outcome::DeadLettered).await;
    for dry_run in [true, false] {
        let skip = act_on_group(&world, ActionKind::Skip, dry_run).await;
        assert_eq!((skip.accepted, skip.events.len(), skip.refused.len()), (0, 0, 3), "{skip:?}");
        assert!(skip.refused[0].text.contains("it blocks no messages"), "{skip:?}");
    }
    assert_eq!(act_on_group(&world, ActionKind::Resubmit, true).await.count, 3);
    assert_eq!(act_on_group(&world, ActionKind::Resubmit, false).await.accepted, 3);
    world.until_outcomes(&["E1", "E2", "E3"], Outcome::Completed).await;
    let groups =
        world.operations.events.groups(EventFilter::default(), Page::default()).await.expect("they are listed").items;
    assert_eq!(groups, []);
    world.end().await;
}

async fn an_action_on_an_earlier_failure_is_refused(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| fails("no")).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    let skip = |seen| EventAction { seen_attempts: Some(seen), ..crate::world::wish_for(ActionKind::Skip, "E1", None) };
    let late = world.operations.actions.act(skip(1), &operator()).await;
    assert!(matches!(&late, Err(Error::Conflict(text)) if text.contains("(resubmit) by ada")), "{late:?}");
    world.operations.actions.act(skip(2), &operator()).await.expect("it has seen the second failure");
    world.until_outcome("E1", Outcome::Skipped).await;
    world.end().await;
}

/// Who uses another one's key asks for something else.
async fn a_key_is_its_senders(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| fails("no")).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let first = world.act_with_key(ActionKind::Skip, "E1", "k").await.expect("it is accepted");
    world.answered(first.id).await;
    let wish = || EventAction {
        kind: ActionKind::Skip,
        event: "E1".into(),
        endpoint: None,
        reason: Some("told so".into()),
        body: None,
        headers: BTreeMap::new(),
        original: false,
        again: false,
        steps: Vec::new(),
        seen_attempts: None,
        seen_failure: None,
    };
    let by = |name: &str| Caller { name: name.into(), idempotency_key: Some("k".into()), ..Caller::default() };
    let other = world.operations.actions.act(wish(), &by("bob")).await;
    assert!(matches!(other, Err(Error::Conflict(_))), "{other:?}");
    let own = world.operations.actions.act(wish(), &by(&operator().name)).await;
    assert_eq!(own.expect("it is the same request").id, first.id);
    world.end().await;
}

/// What a sender can say of a message, in every type that all brokers take.
fn full(id: &str) -> Message {
    let mut message = Message {
        subject: Some("subject".into()),
        content_type: Some("application/json".into()),
        correlation_id: Some("c0ffee".into()),
        to: Some("somebody".into()),
        reply_to: Some("answers".into()),
        reply_to_session_id: Some("answers-1".into()),
        ..event("", id)
    };
    for (name, value) in [
        ("bool", Value::Bool(true)),
        ("byte", Value::Byte(-1)),
        ("ubyte", Value::Ubyte(255)),
        ("short", Value::Short(-2)),
        ("int", Value::Int(-3)),
        ("uint", Value::Uint(4)),
        ("long", Value::Long(-5)),
        ("ulong", Value::Ulong(6)),
        ("double", Value::Double(0.5)),
        ("timestamp", Value::Timestamp(Timestamp(1_790_000_000_000))),
        ("uuid", Value::Uuid([7; 16])),
        ("string", Value::string("grün")),
        (property::TRACEPARENT, Value::string("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")),
    ] {
        message.set_property(name, value);
    }
    message
}

/// A40: resubmitted, or replayed from the dead letters.
async fn what_runs_again_is_the_message_as_it_was(bench: Bench) {
    let seen = Arc::new(Mutex::new(Vec::<Message>::new()));
    let runs = Arc::clone(&seen);
    let setup = Setup { sessions: false, ..Setup::default() };
    let world = World::start_with(bench, setup, move |input, number| {
        runs.lock().push((*input.message).clone());
        let end = if number == 1 { fails("not yet") } else { End::Done };
        async move { (end, UnitOfWork::default()) }
    })
    .await;
    for id in ["resubmitted", "replayed"] {
        seen.lock().clear();
        let sent = full(id);
        world.send(vec![sent.clone()]).await;
        world.until_outcome(id, Outcome::DeadLettered).await;
        let is_it = |dead: &Peeked| dead.message.message_id == sent.message_id;
        until("it is buried", async || world.peek(SOURCE, Part::DeadLetters).await.iter().any(is_it)).await;
        if id == "replayed" {
            assert!(world.replay().await.expect("it goes back") >= 1);
        } else {
            world.act_and_wait(ActionKind::Resubmit, id).await;
        }
        world.until_outcome(id, Outcome::Completed).await;
        let again = seen.lock().pop().expect("it ran");
        for (name, value) in &sent.properties {
            assert_eq!(again.property(name), Some(value), "{id}: {name}");
        }
        for name in [property::DEAD_LETTER_REASON, property::DEAD_LETTER_DESCRIPTION, property::RETRY_COUNT] {
            assert_eq!(again.property(name), None, "{id}: {name}");
        }
        assert_eq!(again.rare.as_ref().and_then(|rare| rare.dead_letter_source.clone()), None, "{id}");
        let (id, properties) = (sent.message_id.clone(), sent.properties.clone());
        assert_eq!(
            Message { message_id: id, properties, rare: sent.rare.clone(), first_stored_at: None, ..again },
            sent
        );
    }
    world.end().await;
}

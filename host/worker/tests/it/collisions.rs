//! Different messages with equal or look-alike ids, and equal messages with different transport ids.

use sprag_core::{
    action::ActionKind,
    effect::{HistoryKind, OutcomeWrite, StoreWrite},
    message::{Body, Message, Value, uuid_of},
    outcome::Outcome,
    run::{End, UnitOfWork},
};
use sprag_runtime::RunInput;
use sprag_store::query::{EventFilter, EventRow, Page};

use crate::world::{Bench, ENDPOINT, Gate, Setup, World, fails, on_every_store, retries, until};

on_every_store! {
    look_alikes_of_the_blocker_are_parked_and_run
    concurrent_messages_with_one_event_id_keep_their_outcomes
    envelope_ids_survive_parking_and_retries
    a_message_that_is_sent_again_replaces_its_old_outcome
    deliveries_that_do_not_run_leave_a_trace
    a_transport_id_does_not_make_a_cloud_event_a_duplicate
    two_failed_copies_are_handled_once
    a_redelivery_resolves_its_own_row_when_a_copy_is_skipped
}

pub(crate) fn message(session: &str, id: Option<&str>, body: &str, properties: &[(&str, &str)]) -> Message {
    Message {
        message_id: id.map(Into::into),
        session_id: Some(session.into()),
        subject: Some("Order".into()),
        properties: properties.iter().map(|(name, text)| ((*name).into(), Value::string(*text))).collect(),
        body: Body::Data(body.to_owned().into()),
        ..Message::default()
    }
}

pub(crate) fn text(message: &Message) -> &str {
    let Body::Data(bytes) = &message.body else { panic!("no body: {message:?}") };
    std::str::from_utf8(bytes).expect("the tests send text")
}

pub(crate) async fn rows(world: &World) -> Vec<EventRow> {
    world.store.events(&EventFilter::default(), &Page::default()).await.expect("the store answers").items
}

/// Leaves the pending event that a release without payload digests would have left for this message.
pub(crate) async fn record_without_digest(world: &World, event_id: &str, message: &Message) {
    let outcome = OutcomeWrite {
        source_id: message.message_id.clone(),
        session: message.session_id.clone(),
        event_type: message.event_type(),
        ..OutcomeWrite::pending(event_id.into(), sprag_clock::now())
    };
    let write = StoreWrite { outcome: Some(outcome), ..StoreWrite::default() };
    world.store.write(&ENDPOINT.into(), write).await.expect("the store answers");
}

async fn until_rows(world: &World, outcome: Outcome, count: usize) -> Vec<String> {
    let mut ids = vec![];
    until(&format!("{count} events are {outcome:?}"), async || {
        let found = rows(world).await.into_iter().filter(|row| row.outcome.outcome == outcome);
        ids = found.map(|row| row.outcome.event_id.to_string()).collect();
        ids.len() == count
    })
    .await;
    ids
}

/// The body `fail N` fails the first N attempts.
fn by_body(input: &RunInput, _: u32) -> End {
    let failures = text(&input.message).strip_prefix("fail ").map_or(0, |n| n.parse().expect("a number"));
    if input.attempt <= failures { fails("no") } else { End::Done }
}

async fn look_alikes_of_the_blocker_are_parked_and_run(bench: Bench) {
    let world = World::start(bench, Setup::default(), by_body).await;
    let claims_a = |id| message("s", id, "ok", &[("EventId", "a")]);
    let (blocker, upper) = (message("s", Some("a"), "fail 1", &[]), message("s", Some("A"), "ok", &[]));
    world.send(vec![blocker, upper, claims_a(Some("b")), claims_a(None), claims_a(None)]).await;
    until_rows(&world, Outcome::Deferred, 4).await;
    world.act_and_wait(ActionKind::Resubmit, "a").await;
    until_rows(&world, Outcome::Completed, 5).await;
    assert_eq!(world.script.began(), ["a", "a", "A", "a", "a", "a"], "handlers see the producer's id");
    world.end().await;
}

async fn concurrent_messages_with_one_event_id_keep_their_outcomes(bench: Bench) {
    let gate = Gate::new();
    let held = gate.clone();
    let world = World::start_with(bench, Setup::default(), move |input, number| {
        let held = held.clone();
        async move {
            held.pass().await;
            (by_body(&input, number), UnitOfWork::default())
        }
    })
    .await;
    for (id, body) in [("t1", "fail 1"), ("t2", "ok"), ("t3", "fail 1")] {
        world.send(vec![message(id, Some(id), body, &[("EventId", "concert")])]).await;
    }
    world.until_began("concert", 3).await;
    gate.open();
    until_rows(&world, Outcome::Completed, 1).await;
    for id in until_rows(&world, Outcome::Failed, 2).await {
        world.act_and_wait(ActionKind::Resubmit, &id).await;
    }
    until_rows(&world, Outcome::Completed, 3).await;
    assert_eq!(world.script.began(), ["concert"; 5]);
    world.end().await;
}

/// CloudEvents 1.0: events with the same `source` and `id` are duplicates, and no others.
async fn envelope_ids_survive_parking_and_retries(bench: Bench) {
    let world = World::start(bench, Setup { retry: retries(2), ..Setup::default() }, |input, number| {
        match input.message.text_property("MessageType") {
            Some("the producer's") => by_body(input, number),
            other => End::Discard { reason: format!("MessageType is {other:?}") },
        }
    })
    .await;
    let event = |source, transport_id, body| {
        let properties = [
            ("cloudEvents:specversion", "1.0"),
            ("cloudEvents:type", "placed"),
            ("cloudEvents:id", "1"),
            ("cloudEvents:source", source),
            ("MessageType", "the producer's"),
        ];
        message("s", transport_id, body, &properties)
    };
    world.send(vec![event("/eu", Some("1"), "fail 2"), event("/us", Some("1"), "fail 1")]).await;
    until_rows(&world, Outcome::Deferred, 1).await;
    world.until_idle_but_blocked("s").await;
    world.act_and_wait(ActionKind::Resubmit, "1").await;
    until_rows(&world, Outcome::Completed, 2).await;
    world.send(vec![event("/eu", None, "fail 2"), event("/us", Some("other"), "fail 1")]).await;
    until("each has a duplicate", async || rows(&world).await.iter().map(|row| row.duplicates).eq([1, 1])).await;
    assert_eq!(world.script.attempts("1"), [1, 2, 3, 1, 2]);
    world.end().await;
}

async fn a_message_that_is_sent_again_replaces_its_old_outcome(bench: Bench) {
    let world = World::start(bench, Setup { inbox: false, ..Setup::default() }, by_body).await;
    for (body, outcome) in [("ok", Outcome::Unsupported), ("ok", Outcome::Completed), ("fail 1", Outcome::Failed)] {
        world.script.claim("Order", outcome != Outcome::Unsupported);
        world.send(vec![message("s", Some("a"), body, &[])]).await;
        world.until_outcome("a", outcome).await;
    }
    world.act_and_wait(ActionKind::Resubmit, "a").await;
    world.until_outcome("a", Outcome::Completed).await;
    world.end().await;
}

async fn deliveries_that_do_not_run_leave_a_trace(bench: Bench) {
    const ID: &str = "6f1c2a9e-0000-4000-8000-0000000000ab";
    let world = World::start(bench, Setup::default(), |_, _| fails("no")).await;
    let nimbus = |id, event_id| {
        let body = r#"{"EventContent": {"EventTypeId": "Order", "EventJson": "{}"}, "ErrorContent": null}"#;
        let properties =
            [("To", "billing"), ("From", "shop"), ("MessageType", "EventRequest"), ("EventTypeId", "Order")];
        let mut message = message("s", Some(id), body, &properties);
        message.set_property("EventId", event_id);
        message
    };
    let blocker = nimbus("m1", Value::Uuid(uuid_of(ID).expect("a UUID")));
    let unsigned = message("s", Some("skip"), "theirs", &[("MessageType", "SkipRequest")]);
    world.send(vec![blocker.clone(), blocker, nimbus("m2", Value::string(ID.to_uppercase())), unsigned]).await;
    world.until_outcome("skip", Outcome::Unsupported).await;
    assert_eq!(world.history_kinds(ID).await, [HistoryKind::Run, HistoryKind::Duplicate, HistoryKind::Duplicate]);
    let kept = world.store.kept_message(&ENDPOINT.into(), &"skip".into()).await.expect("the store answers");
    assert_eq!(kept.as_ref().map(text), Some("theirs"));
    world.end().await;
}

async fn a_transport_id_does_not_make_a_cloud_event_a_duplicate(bench: Bench) {
    let world = World::start(bench, Setup::default(), by_body).await;
    world.send(vec![message("s", Some("1"), "ok", &[]), message("s", Some("2"), "ok", &[("EventId", "order")])]).await;
    until_rows(&world, Outcome::Completed, 2).await;
    for id in ["1", "2"] {
        let properties = [
            ("cloudEvents:specversion", "1.0"),
            ("cloudEvents:type", "Order"),
            ("cloudEvents:id", id),
            ("cloudEvents:source", "/eu"),
        ];
        world.send(vec![message("t", Some(id), "ok", &properties)]).await;
    }
    until_rows(&world, Outcome::Completed, 4).await;
    assert_eq!(world.script.began(), ["1", "order", "1", "2"]);
    world.end().await;
}

async fn two_failed_copies_are_handled_once(bench: Bench) {
    let world = World::start(bench, Setup::default(), by_body).await;
    record_without_digest(&world, "k", &message("s", Some("k"), "", &[])).await;
    for (count, session) in [(1, "s"), (2, "t")] {
        world.send(vec![message(session, Some("k"), "fail 1", &[])]).await;
        until_rows(&world, Outcome::Failed, count).await;
        world.until_released(session).await;
    }
    for id in until_rows(&world, Outcome::Failed, 2).await {
        world.act_and_wait(ActionKind::Resubmit, &id).await;
    }
    until_rows(&world, Outcome::Completed, 2).await;
    assert_eq!(world.script.attempts("k"), [1, 1, 2]);
    world.end().await;
}

async fn a_redelivery_resolves_its_own_row_when_a_copy_is_skipped(bench: Bench) {
    let gate = Gate::new();
    let held = gate.clone();
    let world = World::start_with(bench, Setup { deliveries: 4, ..Setup::default() }, move |input, _| {
        let (gate, is_held) = (held.clone(), text(&input.message) == "held");
        async move {
            if is_held {
                gate.pass().await;
            }
            (if is_held { End::transient("later") } else { fails("no") }, UnitOfWork::default())
        }
    })
    .await;
    record_without_digest(&world, "m", &message("s", Some("m"), "", &[])).await;
    world.send(vec![message("s", Some("m"), "fails", &[])]).await;
    until_rows(&world, Outcome::Failed, 1).await;
    world.until_released("s").await;
    world.send(vec![message("t", Some("m"), "held", &[])]).await;
    world.until_began("m", 2).await;
    world.answered(world.act_now(ActionKind::Skip, "m").await.id).await;
    gate.open();
    until_rows(&world, Outcome::Skipped, 2).await;
    world.end().await;
}

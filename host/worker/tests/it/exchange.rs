//! From an event to what came of it and back; messages into files and out of them.

use bytes::Bytes;
use sprag_api::{
    Error, EventAction,
    exchange::{Export, ExportedEvent, Import},
    mask::Masks,
};
use sprag_core::{
    action::ActionKind,
    identity,
    message::{Body, Message, Value, property},
    outcome::Outcome,
    run::{End, Outgoing, UnitOfWork},
};
use sprag_store::query;

use crate::world::{Bench, ENDPOINT, OUT, SOURCE, Setup, World, event, fails, on_every_bench, operator, until};

on_every_bench! { remote in variants:
    what_a_run_published_leads_there_and_back
    an_exported_event_is_imported_as_a_new_one
    importing_a_parked_event_with_its_id_adds_no_run
    what_is_masked_is_hidden_until_an_owner_asks
    a_resubmission_is_the_same_event
}

/// P30: the message of a run is known by its derived id; the event that it became names its cause.
async fn what_a_run_published_leads_there_and_back(bench: Bench) {
    let world = World::start_with(bench, Setup::default(), |input, number| async move {
        let id = identity::outgoing_id(&ENDPOINT.into(), &input.source, "h", 0);
        let parent = input.message_id.as_ref().map(|id| Value::string(id.as_str())).expect("it has an id");
        let mut message = Message { message_id: Some(id), session_id: Some("t".into()), ..Message::default() };
        message.set_property(property::EVENT_TYPE_ID, Value::string("Paid"));
        message.set_property(property::PARENT_MESSAGE_ID, parent);
        let beside = Outgoing { entity: OUT.into(), message: Message { session_id: None, ..message.clone() } };
        let unit =
            UnitOfWork { outgoing: vec![Outgoing { entity: SOURCE.into(), message }, beside], ..UnitOfWork::default() };
        match (input.event_id.as_str(), number) {
            ("E1", 1) => (fails("no"), unit),
            ("E1", _) => (End::Done, unit),
            _ => (End::Done, UnitOfWork::default()),
        }
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    let id = identity::outgoing_id(&ENDPOINT.into(), "m-E1", "h", 0);
    world.until_outcome(id.as_str(), Outcome::Completed).await;
    world.until_idle().await;

    let detail = world.operations.events.event("E1", None).await.expect("it is there");
    let runs: Vec<_> = detail.history.iter().filter(|line| line.kind == "run").collect();
    assert_eq!(runs[0].published_count, 0, "what a failed run wanted to send has not left");
    assert_eq!((runs[1].published_count, runs[1].published.len()), (2, 2));
    let sent = &runs[1].published[0];
    assert_eq!((sent.entity.as_str(), sent.event_type.as_str(), &sent.message_id), (SOURCE, "Paid", &Some(id.clone())));
    let became = sent.events.as_ref().expect("it was looked up");
    assert_eq!((became.len(), became[0].event_id.as_str(), became[0].outcome), (1, id.as_str(), Outcome::Completed));
    assert!(runs.iter().all(|line| line.queued_ms.is_some() && line.took_ms.is_some()), "{runs:?}");

    let effect = world.operations.events.event(id.as_str(), None).await.expect("it is there");
    // A resubmission runs under an id of its own, which is a stand-in of the event's.
    let cause = effect.cause.expect("it names what it came from").events.expect("it was looked up");
    assert_eq!(cause.iter().map(|event| event.event_id.as_str()).collect::<Vec<_>>(), ["E1"]);
    world.end().await;
}

async fn export(world: &World, event: &str, unmasked: bool) -> ExportedEvent {
    world
        .operations
        .exchange
        .export(event, Export { endpoint: None, unmasked }, &operator())
        .await
        .expect("it is exported")
}

async fn an_exported_event_is_imported_as_a_new_one(bench: Bench) {
    let world = World::start(bench, Setup::default(), |input, _| match input.event_id.as_str() {
        "E1" => fails("no"),
        _ => End::Done,
    })
    .await;
    let mut first = event("s", "E1");
    first.set_property("copies", Value::Int(2));
    world.send(vec![first, event("s", "E2")]).await;
    world.until_outcome("E2", Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    // What is parked is kept nowhere else.
    assert_eq!(export(&world, "E2", false).await.message.body.as_deref(), Some("body of E2"));

    let file = export(&world, "E1", false).await;
    assert_eq!((file.event.event_id.as_str(), file.message.body.as_deref()), ("E1", Some("body of E1")));
    let mut elsewhere = file.clone();
    elsewhere.message.session = Some("t".into());
    let import = |file: ExportedEvent, keep_id| Import { file, to: None, keep_id, only: None };
    let imported = world.operations.exchange.import(import(elsewhere, false), &operator()).await.expect("it is sent");
    assert_eq!(imported.audit_error, None);
    world.until_outcome(imported.event_id.as_str(), Outcome::Completed).await;
    let log = world.script.log.lock().clone();
    assert!(log.iter().any(|entry| entry.event == imported.event_id.as_str() && entry.session == "t"), "{log:?}");

    let copy = world.operations.events.event(imported.event_id.as_str(), None).await.expect("it is there");
    let cause = copy.cause.expect("it names the original");
    assert_eq!((cause.message_id.as_str(), cause.events.expect("looked up")[0].event_id.as_str()), ("m-E1", "E1"));
    let original = world.operations.events.event("E1", None).await.expect("it is there");
    let line = original.history.last().expect("a line");
    assert_eq!((line.kind.as_str(), &line.published[0].message_id), ("action", &Some(imported.message_id)));

    // Who sees another endpoint alone leaves no trace at this one.
    let stranger = Import { only: Some("shipping".into()), ..import(file.clone(), false) };
    world.operations.exchange.import(stranger, &operator()).await.expect("it is sent");
    let history = world.operations.events.event("E1", None).await.expect("it is there").history;
    assert_eq!(history.len(), original.history.len(), "{history:?}");

    // P31, and files of another shape.
    let mut forged = file.clone();
    forged.message.headers = serde_json::json!({ property::INBOX_MESSAGE_ID: "m-E1" }).into();
    let mut newer = file.clone();
    newer.sprag_event += 1;
    for (file, said) in [(forged, "reserved"), (newer, "versions up to 1")] {
        let refused = world.operations.exchange.import(import(file, false), &operator()).await;
        assert!(matches!(&refused, Err(Error::Invalid(text)) if text.contains(said)), "{refused:?}");
    }

    // Under its own ids it is the event itself.
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.until_idle().await;
    let again = world.operations.exchange.import(import(file, true), &operator()).await.expect("it is sent");
    assert_eq!((again.event_id.as_str(), again.message_id.as_str()), ("E1", "m-E1"));
    until("it is a duplicate", async || world.row("E1").await.is_some_and(|row| row.duplicates == 1)).await;
    world.end().await;
}

async fn importing_a_parked_event_with_its_id_adds_no_run(bench: Bench) {
    let setup = Setup { inbox: false, ..Setup::default() };
    let world = World::start(bench, setup, |input, _| match input.event_id.as_str() {
        "E1" => fails("no"),
        _ => End::Done,
    })
    .await;
    world.send_events("s", &["E1", "E2"]).await;
    world.until_outcome("E2", Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    let import = Import { file: export(&world, "E2", false).await, to: None, keep_id: true, only: None };
    world.operations.exchange.import(import, &operator()).await.expect("the import succeeds");
    world.send_events("s", &["E3"]).await;
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.until_outcome("E3", Outcome::Completed).await;
    assert_eq!(world.script.runs_of("E2"), 1);
    world.end().await;
}

/// Handlers get everything; operators see what is left, and an owner the rest, which the audit tells.
async fn what_is_masked_is_hidden_until_an_owner_asks(bench: Bench) {
    let masks = Masks::new(["$.card.number"]).expect("a path");
    let world = World::start(bench, Setup { masks, ..Setup::default() }, |input, _| {
        let whole = Body::Data(Bytes::from_static(br#"{"card":{"number":"4111"}}"#));
        if input.message.body == whole { fails("declined") } else { fails("the body is not whole") }
    })
    .await;
    world.send(vec![Message { body: Body::Data(r#"{"card":{"number":"4111"}}"#.into()), ..event("s", "E1") }]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let detail = world.operations.events.event("E1", None).await.expect("it is there");
    assert_eq!(detail.event.error.expect("it failed").text, "declined");
    let message = detail.message.expect("it is kept");
    assert_eq!(
        (message.body.as_deref(), &message.masked[..]),
        (Some(r#"{"card":{"number":"***"}}"#), &["$.card.number".to_owned()][..])
    );
    let file = export(&world, "E1", false).await;
    assert_eq!(file.message.body, message.body);
    let refused =
        world.operations.exchange.import(Import { file, to: None, keep_id: false, only: None }, &operator()).await;
    assert!(matches!(&refused, Err(Error::Invalid(text)) if text.contains("--unmasked")), "{refused:?}");
    let whole = export(&world, "E1", true).await;
    assert_eq!((whole.message.body.as_deref(), whole.masked.len()), (Some(r#"{"card":{"number":"4111"}}"#), 0));
    let audit = world.store.audit(&Default::default(), &query::Page::default()).await.expect("the store answers").items;
    assert!(audit.iter().any(|row| row.entry.verb == "export-unmasked" && row.entry.by == "ada"), "{audit:?}");
    world.end().await;
}

/// A35 to A40: an event that is resubmitted, also with another body, stays one event: each attempt names its message, and all of them are in one history.
async fn a_resubmission_is_the_same_event(bench: Bench) {
    let world = World::start(bench, Setup::default(), |input, _| {
        let is_mended = input.message.body == Body::Data("mended".into());
        if is_mended && input.message.text_property("tenant") == Some("acme") { End::Done } else { fails("no") }
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let body = Some(Body::Data("mended".into()));
    let wish = EventAction {
        kind: ActionKind::Resubmit,
        event: "E1".into(),
        endpoint: None,
        reason: None,
        body,
        headers: [("tenant".to_owned(), Value::string("acme"))].into(),
        original: false,
        again: false,
        steps: Vec::new(),
        seen_attempts: None,
        seen_failure: None,
    };
    for name in ["InboxMessageId", "EventId", "MessageType"] {
        let headers = [(name.to_owned(), Value::string("other"))].into();
        let refused = world.operations.actions.act(EventAction { headers, ..wish.clone() }, &operator()).await;
        assert!(matches!(&refused, Err(Error::Invalid(text)) if text.contains(name)), "{refused:?}");
    }
    let action = world.operations.actions.act(wish.clone(), &operator()).await.expect("it is accepted");
    world.answered(action.id).await;
    let detail = world.operations.events.event("E1", None).await.expect("it is there");
    let runs: Vec<_> = detail.history.iter().filter(|line| line.kind == "run").collect();
    assert_eq!(
        runs.iter().map(|line| line.outcome).collect::<Vec<_>>(),
        [Some(Outcome::Failed), Some(Outcome::Completed)]
    );
    assert_eq!((runs[0].by.as_deref(), runs[1].by.as_deref()), (None, Some("ada")));
    assert_ne!(runs[0].message_id, runs[1].message_id);
    assert_eq!(detail.source_id.expect("it is known").as_str(), "m-E1");
    // Its first message and its last both lead to it.
    for id in ["m-E1", runs[1].message_id.as_ref().expect("it has one").as_str()] {
        assert_eq!(world.operations.events.event(id, None).await.expect("it is found").event.event_id.as_str(), "E1");
    }
    let audit = world.store.audit(&Default::default(), &query::Page::default()).await.expect("the store answers").items;
    assert_eq!(audit[0].entry.reason.as_deref(), Some("with another body and headers tenant"));
    // What has run is what is shown and run again, not what had failed before it.
    assert_eq!(detail.message.expect("it is kept").body.as_deref(), Some("mended"));
    assert_eq!(export(&world, "E1", false).await.message.body.as_deref(), Some("mended"));
    let again = EventAction { body: None, headers: Default::default(), again: true, ..wish };
    let action = world.operations.actions.act(again, &operator()).await.expect("it is accepted");
    world.answered(action.id).await;
    assert_eq!((world.script.runs_of("E1"), world.outcome("E1").await), (3, Some(Outcome::Completed)));
    world.end().await;
}

//! What operators see of an event between its runs: that it comes again, when, and with which message.

use std::time::Duration;

use sprag_api::{CancelScheduled, EventAction, EventFilter, Page, PlaceFilter, view::MessageView};
use sprag_core::{
    action::ActionKind,
    message::Body,
    outcome::Outcome,
    run::{End, UnitOfWork},
};

use crate::world::{Bench, Gate, SOURCE, Setup, World, fails, on_every_store, operator, retries, until};

on_every_store! {
    what_is_given_back_is_pending
    a_retry_is_announced_and_its_cancelling_told
    what_an_edit_replaced_runs_again
}

/// P8: nothing is decided of it, and it is found all the same, with what is known and where it is.
async fn what_is_given_back_is_pending(bench: Bench) {
    let gate = Gate::new();
    let held = gate.clone();
    let world = World::start_with(bench, Setup::default(), move |_, number| {
        let gate = held.clone();
        async move {
            if number == 1 {
                let text = "the shop is closed".to_owned();
                return (End::Transient { text, retry_after: None }, UnitOfWork::default());
            }
            gate.pass().await;
            (End::Done, UnitOfWork::default())
        }
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.until_began("E1", 2).await;
    let found = world.detail("E1").await;
    assert_eq!((found.event.outcome, found.event.event_type.as_str()), (Outcome::Pending, "Order"));
    assert_eq!((found.event.session, found.event.message_id), (Some("s".into()), Some("m-E1".into())));
    assert_eq!(found.history[0].error.as_ref().expect("it says why").text, "the shop is closed");
    assert_eq!(found.message.expect("it waits in its queue").body.as_deref(), Some("body of E1"));
    let filter = EventFilter { outcome: vec![Outcome::Pending], ..EventFilter::default() };
    let listed = world.operations.events.events(filter, Page::default()).await.expect("they are listed").items;
    assert_eq!(listed.iter().map(|event| event.event_id.as_str()).collect::<Vec<_>>(), ["E1"]);
    gate.open();
    world.until_outcome("E1", Outcome::Completed).await;
    world.end().await;
}

/// P11: who looks at a failed event sees when it runs again by itself; and who took that back, so that it waits for an operator now.
async fn a_retry_is_announced_and_its_cancelling_told(bench: Bench) {
    let mut setup = Setup { retry: retries(3), ..Setup::default() };
    setup.retry.as_mut().expect("a policy").schedule.base = Duration::from_secs(3_600);
    let world = World::start(bench, setup, |_, _| fails("no")).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    let scheduled = async || {
        let found = world.operations.scheduled.scheduled(PlaceFilter::default(), Page::default()).await;
        found.expect("a listing").items
    };
    until("the retry is scheduled", async || scheduled().await.len() == 1).await;
    let retry = scheduled().await.remove(0);
    let found = world.detail("E1").await;
    assert_eq!((found.retry_at, found.history[0].retry_at), (retry.due_at, retry.due_at));
    assert!(retry.due_at.is_some());

    let reason = Some("the shop is gone".into());
    let request = CancelScheduled { entity: SOURCE.into(), sequence_number: retry.sequence_number, reason };
    world.operations.scheduled.cancel_scheduled(request, &operator()).await.expect("it is cancelled");
    let found = world.detail("E1").await;
    assert_eq!((found.event.outcome, found.retry_at), (Outcome::Failed, None));
    let told = found.history.last().expect("a line");
    let reason = told.reason.as_deref().expect("it says what");
    assert_eq!((told.kind.as_str(), told.by.as_deref()), ("action", Some("ada")));
    assert!(reason.contains("retry") && reason.ends_with("was cancelled: the shop is gone"), "{reason}");

    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    until("the next one is scheduled", async || scheduled().await.len() == 1).await;
    assert_eq!(world.detail("E1").await.retry_at, scheduled().await[0].due_at);
    world.end().await;
}

/// Spec 6: a mistake in an edited body does not cost the first one, and the history says who made it.
async fn what_an_edit_replaced_runs_again(bench: Bench) {
    let world = World::start(bench, Setup::default(), |input, number| {
        if input.message.body == Body::Data("body of E1".into()) && number > 1 { End::Done } else { fails("no") }
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    assert_eq!(world.detail("E1").await.original, None);
    let edit = EventAction {
        kind: ActionKind::Resubmit,
        event: "E1".into(),
        endpoint: None,
        reason: Some("mended by hand".into()),
        body: Some(Body::Data("a typo".into())),
        headers: Default::default(),
        original: false,
        again: false,
        steps: Vec::new(),
        seen_attempts: None,
        seen_failure: None,
    };
    let act = async |wish: EventAction| {
        let action = world.operations.actions.act(wish, &operator()).await.expect("it is accepted");
        world.answered(action.id).await;
        world.detail("E1").await
    };
    let body = |message: &Option<MessageView>| message.as_ref().and_then(|message| message.body.clone());
    for body_of_edit in ["a typo", "another"] {
        let found = act(EventAction { body: Some(Body::Data(body_of_edit.into())), ..edit.clone() }).await;
        assert_eq!(found.event.outcome, Outcome::Failed);
        assert_eq!(
            (body(&found.message).as_deref(), body(&found.original).as_deref()),
            (Some(body_of_edit), Some("body of E1"))
        );
        let run = found.history.last().expect("a line");
        assert_eq!(
            (run.by.as_deref(), run.reason.as_deref()),
            (Some("ada"), Some("mended by hand (with another body)"))
        );
        assert!(run.error.is_some(), "{run:?}");
    }
    let found = act(EventAction { body: None, original: true, ..edit }).await;
    assert_eq!((found.event.outcome, found.original), (Outcome::Completed, None), "what ran last is the original");
    assert_eq!(body(&found.message).as_deref(), Some("body of E1"));
    assert_eq!(found.history.last().expect("a line").reason.as_deref(), Some("mended by hand (the original message)"));
    world.end().await;
}

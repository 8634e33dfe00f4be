//! The copies of a signal that are kept for workflows that have not started.

use std::time::Duration;

use sprag_core::{
    action::ActionKind,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase, Workflow},
};
use sprag_transport::Part;
use sprag_worker::workflows::WorkflowRecords;

use super::fixture::{Fixture, completed};
use crate::{
    fake_workflow::{Context, DECISION, ORDER, Raised, definition, message, returned},
    world::{SOURCE, simulated, until},
};

simulated! {
    an_approval_does_not_outlive_the_workflow_that_received_it
    copies_are_dropped_however_the_receiver_ends
    the_copy_of_an_unreceived_signal_stays
    a_copy_is_kept_only_if_no_receiver_is_running
}

const REFUND: &str = "Refund";

/// Returns the first decision. An order with a body then runs the step of that name.
async fn await_approval(context: Context) -> Result<Ending, Raised> {
    let timeout = (context.event_type == REFUND).then_some(Duration::from_secs(5));
    let decision = context.receive(timeout).await?;
    if !context.body.is_empty() {
        context.step(&context.body).await?;
    }
    Ok(returned(decision.as_deref().unwrap_or("expired")))
}

async fn start() -> Fixture {
    let definitions = [ORDER, REFUND].map(|event_type| definition(event_type, &[DECISION]));
    Fixture::start_with_definitions(definitions.into(), await_approval).await
}

/// The session's records, as one read has found them.
async fn order_and_refund(fixture: &Fixture, session: &str) -> [Option<Workflow>; 2] {
    let records = WorkflowRecords(&fixture.world.endpoint).of_session(&session.into()).await;
    let all = Vec::from_iter(records.expect("the store answers").into_iter().filter_map(|stored| stored.workflow));
    [ORDER, REFUND].map(|name| all.iter().find(|workflow| workflow.event_type.as_str() == name).cloned())
}

/// Returns the refund's record at the first sight of the order's end.
async fn until_order_has_ended(fixture: &Fixture, session: &str) -> Option<Workflow> {
    let mut records = [None, None];
    until("the order has ended", async || {
        records = order_and_refund(fixture, session).await;
        records[0].as_ref().is_some_and(Workflow::has_ended)
    })
    .await;
    records[1].take()
}

async fn run_refund(fixture: &Fixture, session: &str) -> Phase {
    fixture.send(session, &format!("{session}-refund"), REFUND, "").await;
    let mut ended = None;
    until("the refund has ended", async || {
        ended = order_and_refund(fixture, session).await[1].take().filter(Workflow::has_ended);
        ended.is_some()
    })
    .await;
    ended.expect("it was read").phase
}

async fn an_approval_does_not_outlive_the_workflow_that_received_it() {
    let fixture = start().await;
    for (session, types) in [("late", [ORDER, DECISION]), ("early", [DECISION, ORDER])] {
        for event_type in types {
            let body = if event_type == DECISION { "approved" } else { "" };
            fixture.send(session, &format!("{session}-{event_type}"), event_type, body).await;
        }
        assert_eq!(until_order_has_ended(&fixture, session).await, None, "{session}");
        assert_eq!(run_refund(&fixture, session).await, completed("expired"), "{session}");
    }
    assert_eq!(fixture.world.peek(SOURCE, Part::DeadLetters).await.len(), 0);
    fixture.world.end().await;
}

async fn copies_are_dropped_however_the_receiver_ends() {
    let fixture = start().await;
    fixture.break_step("pay");
    for session in ["skipped", "forced", "older record"] {
        fixture.send(session, &format!("{session}-decision"), DECISION, "approved").await;
        fixture.send(session, &format!("{session}-order"), ORDER, "pay").await;
        let wake = fixture.until_event(session, Outcome::Failed).await;
        assert!(order_and_refund(&fixture, session).await[1].is_some(), "the copy is kept while the order runs");
        match session {
            "skipped" => _ = fixture.world.act_and_wait(ActionKind::Skip, wake.event_id.as_str()).await,
            "forced" => fixture.send(session, "cancel", CANCEL_TYPE, r#"{"force":true}"#).await,
            _ => {
                let as_in_release_0_5 = |record: &mut serde_json::Map<_, _>| {
                    record.retain(|key: &String, _| !matches!(key.as_str(), "read_settings" | "is_sole_recipient"));
                };
                fixture.rewrite_records(session, as_in_release_0_5).await;
                fixture.repair_step("pay");
                fixture.resubmit(&wake).await;
            }
        }
        assert_eq!(until_order_has_ended(&fixture, session).await, None, "{session}");
        assert_eq!(run_refund(&fixture, session).await, completed("expired"), "{session}");
    }
    fixture.world.end().await;
}

async fn the_copy_of_an_unreceived_signal_stays() {
    let fixture = start().await;
    let decisions = ["first", "second"].map(|name| message("s", name, DECISION, name));
    fixture.world.send(decisions.into()).await;
    fixture.send("s", "order", ORDER, "").await;
    let refund = until_order_has_ended(&fixture, "s").await.expect("it still has a signal");
    assert_eq!(refund.kept_signals(), [(DECISION.into(), 1)].into());
    assert_eq!(run_refund(&fixture, "s").await, completed("second"));
    assert_eq!(fixture.world.peek(SOURCE, Part::DeadLetters).await.len(), 1);
    fixture.world.end().await;
}

async fn a_copy_is_kept_only_if_no_receiver_is_running() {
    let fixture = start().await;
    fixture.break_step("pay");
    fixture.send("running", "order", ORDER, "pay").await;
    for (session, has_copy) in [("running", false), ("idle", true)] {
        fixture.send(session, session, DECISION, "approved").await;
        fixture.world.until_outcome(session, Outcome::Completed).await;
        assert_eq!(order_and_refund(&fixture, session).await[1].is_some(), has_copy, "{session}");
    }
    fixture.world.kill().await;
}

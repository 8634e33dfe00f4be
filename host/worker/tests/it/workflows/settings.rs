//! Changes of environment variables while workflows wait.

use serde_json::json;
use sprag_core::{
    effect::OutcomeWrite,
    outcome::{Failure, Outcome},
    workflow::{Ending, Workflow, kind},
};

use super::fixture::{Fixture, completed, error_kind};
use crate::{
    fake_workflow::{Context, DECISION, ORDER, Raised, SHIPMENT, document, returned},
    world::{Bench, simulated, until},
};

simulated! {
    a_change_stops_no_workflow_whose_steps_can_be_told_apart
    a_written_change_stops_a_loop_without_arguments_until_it_is_restored
    a_retry_accepts_only_the_values_that_it_has_failed_on
    a_written_change_stops_a_loop_of_calls
    a_changed_reference_stops_only_a_loop_without_arguments
    a_value_that_the_function_has_not_read_stops_nothing
    other_arguments_stop_a_workflow_until_they_are_accepted
    an_acceptance_outlasts_a_failure_of_the_function
    a_workflow_moves_once_its_new_arguments_are_accepted
    no_try_begins_with_other_arguments
    a_record_of_an_earlier_release_adopts_the_current_values
}

/// Reorders [`Context::regions`].
const REORDERED: u8 = 3;
/// Added to a setting, it makes the variable a reference.
const REFERENCE: u8 = 100;

/// The session's name selects the kind of step. Each round waits for a signal.
async fn ship(context: Context) -> Result<Ending, Raised> {
    if context.event_type == SHIPMENT {
        return Ok(returned("shipped"));
    }
    let mut shipped = Vec::new();
    for region in context.regions() {
        match context.session.as_str() {
            "arguments" => context.step_with("ship", region).await?,
            "names" => context.step(region).await?,
            "calls" => context.call(SHIPMENT, region, "").await?,
            _ => context.step("ship").await?,
        };
        shipped.push(region);
        context.receive(None).await?;
        if context.session == "restarts" && context.body.is_empty() {
            return Ok(Ending::Restarted(Some(document("again"))));
        }
    }
    Ok(returned(&format!("{} on {}", shipped.join(","), context.version)))
}

async fn start(setting: u8, sessions: &[&str]) -> Fixture {
    let fixture = Fixture::start(Bench::Embedded, ship).await;
    fixture.set_setting(setting);
    for session in sessions {
        fixture.send(session, session, ORDER, "").await;
        fixture.until_waiting(session, "receive Decision").await;
    }
    fixture
}

async fn signal(fixture: &Fixture, session: &str, numbers: &[u8]) {
    for number in numbers {
        fixture.send(session, &format!("{session}-{number}"), DECISION, "").await;
    }
}

async fn until_stopped(fixture: &Fixture, session: &str, kind: &str) -> OutcomeWrite {
    let event = fixture.until_event(session, Outcome::Failed).await;
    assert_eq!(error_kind(&event), kind);
    event
}

async fn a_change_stops_no_workflow_whose_steps_can_be_told_apart() {
    let sessions = ["arguments", "names", "restarts"];
    let fixture = start(1, &sessions).await;
    fixture.set_setting(2);
    for session in sessions {
        signal(&fixture, session, if session == "restarts" { &[1, 2, 3] } else { &[1, 2] }).await;
        assert_eq!(fixture.until_ended(session).await, completed("eu,us on 1"), "{session}");
    }
    fixture.world.end().await;
}

async fn a_written_change_stops_a_loop_without_arguments_until_it_is_restored() {
    let fixture = start(1, &["first round", "second round"]).await;
    signal(&fixture, "second round", &[1]).await;
    fixture.until_workflow("second round", |workflow| workflow.journal.operations == 4).await;
    fixture.set_setting(REORDERED);
    signal(&fixture, "first round", &[1, 2]).await;
    signal(&fixture, "second round", &[2]).await;
    let first = until_stopped(&fixture, "first round", kind::ENVIRONMENT_CHANGED).await;
    let second = until_stopped(&fixture, "second round", kind::ENVIRONMENT_CHANGED).await;
    assert_eq!(fixture.tries(), ["ship"; 3]);

    fixture.set_setting(1);
    for (session, event) in [("first round", first), ("second round", second)] {
        fixture.resubmit(&event).await;
        assert_eq!(fixture.until_ended(session).await, completed("eu,us on 1"), "{session}");
    }
    assert_eq!(fixture.tries(), ["ship"; 4]);
    fixture.world.end().await;
}

async fn a_retry_accepts_only_the_values_that_it_has_failed_on() {
    let fixture = start(1, &["loop"]).await;
    fixture.set_setting(REORDERED);
    signal(&fixture, "loop", &[1]).await;
    let event = until_stopped(&fixture, "loop", kind::ENVIRONMENT_CHANGED).await;

    fixture.set_setting(2);
    fixture.resubmit(&event).await;
    until_stopped(&fixture, "loop", kind::ENVIRONMENT_CHANGED).await;
    assert_eq!(fixture.tries(), ["ship"]);

    fixture.resubmit(&event).await;
    signal(&fixture, "loop", &[2]).await;
    assert_eq!(fixture.until_ended("loop").await, completed("eu,us on 1"));
    fixture.world.end().await;
}

async fn a_written_change_stops_a_loop_of_calls() {
    let fixture = start(1, &["calls"]).await;
    fixture.set_setting(REORDERED);
    signal(&fixture, "calls", &[1]).await;
    until_stopped(&fixture, "calls", kind::ENVIRONMENT_CHANGED).await;
    assert_eq!(fixture.workflow("us").await, None);
    fixture.world.kill().await;
}

async fn a_changed_reference_stops_only_a_loop_without_arguments() {
    let fixture = start(REFERENCE + 1, &["arguments", "loop"]).await;
    fixture.set_setting(REFERENCE + 2);
    signal(&fixture, "arguments", &[1, 2]).await;
    assert_eq!(fixture.until_ended("arguments").await, completed("eu,us on 1"));

    signal(&fixture, "loop", &[1, 2]).await;
    fixture.resubmit(&until_stopped(&fixture, "loop", kind::ENVIRONMENT_CHANGED).await).await;
    assert_eq!(fixture.until_ended("loop").await, completed("eu,us on 1"));
    fixture.world.end().await;
}

async fn a_value_that_the_function_has_not_read_stops_nothing() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.step("ship").await?;
        context.receive(None).await?;
        context.step("ship").await?;
        // The first read follows the change.
        Ok(returned(context.regions()[0]))
    })
    .await;
    fixture.set_setting(1);
    fixture.send("s", "s", ORDER, "").await;
    fixture.until_waiting("s", "receive Decision").await;
    fixture.set_setting(REORDERED);
    signal(&fixture, "s", &[1]).await;
    assert_eq!(fixture.until_ended("s").await, completed("us"));
    fixture.world.end().await;
}

async fn other_arguments_stop_a_workflow_until_they_are_accepted() {
    let fixture = start(REFERENCE + 1, &["arguments"]).await;
    fixture.set_setting(REFERENCE + REORDERED);
    signal(&fixture, "arguments", &[1]).await;
    let event = until_stopped(&fixture, "arguments", kind::NONDETERMINISTIC).await;
    assert_eq!(fixture.tries(), ["ship"]);

    fixture.resubmit(&event).await;
    fixture.until_workflow("arguments", |workflow| workflow.journal.operations == 4).await;
    // The acceptance outlasts the host, but does not cover a further change.
    fixture.world.stop().await;
    fixture.set_setting(REFERENCE + 1);
    fixture.start_host().await;
    signal(&fixture, "arguments", &[2]).await;
    let event = until_stopped(&fixture, "arguments", kind::NONDETERMINISTIC).await;
    fixture.set_setting(REFERENCE + REORDERED);
    fixture.resubmit(&event).await;
    assert_eq!(fixture.until_ended("arguments").await, completed("us,eu on 1"));
    fixture.world.end().await;
}

async fn an_acceptance_outlasts_a_failure_of_the_function() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.step_with("quote", &format!("{:?}", context.setting)).await?;
        context.receive(None).await?;
        Err(Raised::Failed(Failure::new("declined", "the quote is too high").into()))
    })
    .await;
    fixture.set_setting(1);
    fixture.send("s", "s", ORDER, "").await;
    fixture.until_waiting("s", "receive Decision").await;
    fixture.set_setting(2);
    signal(&fixture, "s", &[1]).await;
    fixture.resubmit(&until_stopped(&fixture, "s", kind::NONDETERMINISTIC).await).await;
    let is_declined = |workflow: &Workflow| workflow.failure.as_ref().is_some_and(|it| it.kind == "declined");
    fixture.until_workflow("s", is_declined).await;

    fixture.resubmit(&until_stopped(&fixture, "s", "declined").await).await;
    until_stopped(&fixture, "s", "declined").await;
    fixture.world.kill().await;
}

async fn a_workflow_moves_once_its_new_arguments_are_accepted() {
    let fixture = start(1, &["arguments"]).await;
    fixture.set_setting(REORDERED);
    fixture.deploy(2, &[]).await;
    signal(&fixture, "arguments", &[1]).await;
    let event = until_stopped(&fixture, "arguments", kind::NONDETERMINISTIC).await;
    fixture.resubmit(&event).await;
    fixture.until_workflow("arguments", |workflow| workflow.journal.operations == 4).await;
    signal(&fixture, "arguments", &[2]).await;
    assert_eq!(fixture.until_ended("arguments").await, completed("us,eu on 2"));
    fixture.world.end().await;
}

async fn no_try_begins_with_other_arguments() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        let fast = context.step_with("fast", &format!("{:?}", context.setting));
        futures_util::future::try_join(fast, context.step("slow")).await?;
        context.step("last").await?;
        Ok(returned("done"))
    })
    .await;
    fixture.set_setting(1);
    fixture.hold_step("fast");
    fixture.hold_step("slow");
    fixture.send("s", "s", ORDER, "").await;
    until("both steps are running", async || fixture.held_tries() == 2).await;
    fixture.set_setting(2);
    fixture.release_step("fast");
    let event = until_stopped(&fixture, "s", kind::NONDETERMINISTIC).await;
    assert_eq!(fixture.tries().len(), 2);

    fixture.set_setting(1);
    fixture.release_step("slow");
    fixture.resubmit(&event).await;
    assert_eq!(fixture.until_ended("s").await, completed("done"));
    assert_eq!(fixture.published().await, ["fast", "slow", "last"]);
    assert_eq!(fixture.distinct_keys(), 3);
    fixture.world.end().await;
}

async fn a_record_of_an_earlier_release_adopts_the_current_values() {
    let slots = json!({ "values": [[1, 2]], "tails": [] });
    let baseline = json!({ "settings": { "all": u64::MAX, "sizes": 7, "slots": slots }, "inputs": 9 });
    let fixture = start(1, &["loop"]).await;
    fixture
        .rewrite_records("loop", |record| {
            record.remove("read_settings").expect("this release has stored its digests");
            record.insert("settings".to_owned(), json!({ "written": 1, "referenced": 2, "earlier": { "1": 3 } }));
            record["version"]["baseline"] = baseline.clone();
            record.insert("has_restarted_at_position".to_owned(), true.into());
        })
        .await;
    fixture.set_setting(2);
    fixture.deploy(2, &[]).await;
    signal(&fixture, "loop", &[1, 2]).await;
    assert_eq!(fixture.until_ended("loop").await, completed("eu,us on 2"));
    fixture.world.end().await;
}

//! A workflow that has repeated a step's name without arguments does not move by itself.

use sprag_core::{outcome::Outcome, workflow::Ending};
use sprag_worker::workflows::{Fit, check_fit, serving_version};

use super::fixture::{Fixture, completed};
use crate::{
    fake_workflow::{Context, DECISION, ORDER, Raised, returned},
    world::{Bench, simulated},
};

simulated! {
    only_a_workflow_whose_steps_can_be_told_apart_moves
    a_resubmission_moves_a_failed_workflow
}

/// The session's name selects the kind of step. The result is the last version's number.
async fn ship(context: Context) -> Result<Ending, Raised> {
    for region in ["eu", "us"] {
        match context.session.as_str() {
            "arguments" => context.step_with("ship", region).await?,
            "names" => context.step(region).await?,
            _ => context.step("ship").await?,
        };
    }
    context.receive(None).await?;
    context.step("bill").await?;
    Ok(returned(&context.version.to_string()))
}

async fn start(sessions: &[&str]) -> Fixture {
    let fixture = Fixture::start(Bench::Embedded, ship).await;
    for session in sessions {
        fixture.send(session, session, ORDER, "").await;
        fixture.until_waiting(session, "receive Decision").await;
    }
    fixture
}

async fn only_a_workflow_whose_steps_can_be_told_apart_moves() {
    let fixture = start(&["arguments", "names", "loop", "skipped loop"]).await;
    fixture.deploy(2, &["skipped loop"]).await;

    let config = &fixture.world.endpoint;
    let handlers = fixture.handlers();
    let workflow = fixture.workflow("loop").await.expect("it is stored");
    let (handler, _) = serving_version(&handlers, &config.name, &workflow).expect("a version serves");
    let fit = check_fit(config, &workflow, &*handler).await.expect("it replays");
    let Fit::Differs(reason) = fit else { panic!("{fit:?}") };
    assert!(reason.contains("repeated `step ship` without `args`") && reason.contains("give that step"), "{reason}");

    for (session, version) in [("arguments", "2"), ("names", "2"), ("loop", "1"), ("skipped loop", "1")] {
        fixture.send(session, &format!("{session}-decision"), DECISION, "").await;
        assert_eq!(fixture.until_ended(session).await, completed(version), "{session}");
    }
    fixture.world.end().await;
}

async fn a_resubmission_moves_a_failed_workflow() {
    let fixture = start(&["loop"]).await;
    fixture.break_step("bill");
    fixture.send("loop", "decision", DECISION, "").await;
    let wake = fixture.until_event("loop", Outcome::Failed).await;
    fixture.deploy(2, &[]).await;
    fixture.repair_step("bill");
    fixture.resubmit(&wake).await;
    assert_eq!(fixture.until_ended("loop").await, completed("2"));
    assert_eq!(fixture.published().await, ["ship", "ship", "bill"]);
    fixture.world.end().await;
}

//! The warning about steps that edition 2026 runs after a cancellation.

use sprag_core::workflow::{CANCEL_TYPE, Phase};

use super::fixture::Fixture;
use crate::{
    fake_workflow::{Context, ORDER, returned},
    warnings::Warnings,
    world::{Bench, HOUR, simulated},
};

simulated! { an_unmarked_step_after_a_cancellation_is_logged_once_per_name }

async fn an_unmarked_step_after_a_cancellation_is_logged_once_per_name() {
    let warnings = Warnings::capture();
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        context.limited_step("reserve", HOUR).await?;
        let decision = context.receive(None).await;
        context.step("marked").await?;
        context.limited_step("release", HOUR).await?;
        context.limited_step("notify", HOUR).await?;
        decision.map(|_| returned("done"))
    })
    .await;
    for session in ["a", "b"] {
        fixture.send(session, session, ORDER, "").await;
        fixture.until_waiting(session, "receive Decision").await;
        fixture.send(session, &format!("cancel-{session}"), CANCEL_TYPE, "").await;
        assert!(matches!(fixture.until_ended(session).await, Phase::Cancelled(_)));
    }
    let names = ["step reserve", "step marked", "step release", "step notify"];
    assert_eq!(names.map(|name| warnings.count(name)), [0, 0, 1, 1]);
    assert_eq!(warnings.count("a step has run after its workflow was cancelled"), 2);
    fixture.world.end().await;
}

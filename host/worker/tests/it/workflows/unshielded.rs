//! The report of steps and calls that a function opens without a shield after it has got its cancellation.

use sprag_core::workflow::{CANCEL_TYPE, Phase};

use super::fixture::Fixture;
use crate::{
    fake_workflow::{Context, INVOICE, ORDER, returned},
    warnings::Warnings,
    world::{Bench, simulated},
};

simulated! { unshielded_work_after_a_cancellation_does_not_run_and_is_reported }

async fn unshielded_work_after_a_cancellation_does_not_run_and_is_reported() {
    let warnings = Warnings::capture();
    let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
        context.step("reserve").await?;
        let decision = context.receive(None).await;
        context.shielded_step("shielded").await?;
        context.step("release").await.expect_err("it is cancelled");
        context.call(INVOICE, "credit note", "").await.expect_err("it is cancelled");
        decision.map(|_| returned("done"))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_waiting("o", "receive Decision").await;
    fixture.send("o", "cancel", CANCEL_TYPE, "").await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), ["reserve", "shielded"]);

    let names = ["step reserve", "step shielded", "step release", "call Invoice at orders"];
    assert_eq!(fixture.workflow("o").await.expect("it is stored").unshielded.names, names[2..]);
    assert_eq!(names.map(|name| warnings.count(name)), [0, 0, 1, 1]);
    fixture.world.end().await;
}

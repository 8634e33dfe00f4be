//! Warnings about messages that reach no running workflow (P43).

use sprag_core::{outcome::Outcome, workflow::CANCEL_TYPE};

use super::fixture::Fixture;
use crate::{
    fake_workflow::{Context, DECISION, ORDER, returned},
    warnings::Warnings,
    world::{Bench, simulated},
};

simulated! { an_early_signal_and_a_needless_cancellation_warn }

async fn an_early_signal_and_a_needless_cancellation_warn() {
    let warnings = Warnings::capture();
    let function = |context: Context| async move {
        context.receive(None).await?;
        Ok(returned("done"))
    };
    let fixture = Fixture::start(Bench::Embedded, function).await;
    for (session, id, event_type, outcome, total) in [
        ("a", "start", ORDER, Outcome::Completed, 0),
        ("a", "again", ORDER, Outcome::DeadLettered, 0),
        ("a", "signal", DECISION, Outcome::Completed, 0),
        ("b", "early", DECISION, Outcome::Completed, 1),
        ("c", "cancel", CANCEL_TYPE, Outcome::Skipped, 2),
    ] {
        fixture.send(session, id, event_type, "{}").await;
        fixture.world.until_outcome(id, outcome).await;
        fixture.world.until_released(session).await;
        assert_eq!(warnings.count("settled without running"), total, "{id}");
    }
    for number in 0..12 {
        let id = format!("early-{number}");
        fixture.send(&id, &id, DECISION, "{}").await;
        fixture.world.until_outcome(&id, Outcome::Completed).await;
    }
    assert_eq!(warnings.count("settled without running"), 10, "the limit for one minute");
    fixture.world.end().await;
}

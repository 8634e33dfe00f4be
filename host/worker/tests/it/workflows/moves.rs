//! The version on which a workflow continues after shared moves.

use super::fixture::{Fixture, completed};
use crate::{
    fake_workflow::{DECISION, ORDER, returned},
    world::{Bench, simulated},
};

simulated! {
    a_workflow_continues_on_the_newest_target_that_fits
}

async fn a_workflow_continues_on_the_newest_target_that_fits() {
    // A session's id lists the versions that fit its journal.
    let sessions = ["1", "12", "13", "123"];
    for skipped in [&[][..], &sessions] {
        let fixture = Fixture::start(Bench::Embedded, |context| async move {
            let version = context.version.to_string();
            context.step(if context.session.contains(&version) { "same" } else { "other" }).await?;
            context.receive(None).await?;
            Ok(returned(&version))
        })
        .await;
        for session in sessions {
            fixture.send(session, session, ORDER, "").await;
            fixture.until_waiting(session, "receive Decision").await;
        }
        fixture.deploy(2, skipped).await;
        fixture.deploy(3, skipped).await;
        for (session, version) in sessions.into_iter().zip(["1", "2", "3", "3"]) {
            fixture.send(session, &format!("{session}-decision"), DECISION, "").await;
            assert_eq!(fixture.until_ended(session).await, completed(version), "{session}, skipping {skipped:?}");
        }
        assert_eq!(fixture.tries(), ["same"; 4]);
        fixture.world.end().await;
    }
}

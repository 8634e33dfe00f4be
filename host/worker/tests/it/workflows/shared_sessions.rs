//! Running steps beside the other messages and workflows of their session.

use std::time::Duration;

use futures_util::future::{select, try_join};
use sprag_core::{
    action::ActionKind,
    outcome::Outcome,
    workflow::{CANCEL_TYPE, Ending, Phase},
};
use tokio::time::sleep;

use super::fixture::{BUSY, Fixture, PLAIN, completed};
use crate::{
    fake_workflow::{Context, DECISION, INVOICE, ORDER, Raised, SHIPMENT, message, returned},
    world::{Bench, simulated, until},
};

simulated! {
    running_steps_commit_behind_a_failed_message_and_no_others_begin
    a_forced_cancellation_does_not_wait_for_the_step_of_a_parked_wake
    waiting_workflows_wake_each_other_only_for_work
}

/// Virtual time advances only once the host has done all that it can.
const SETTLED: Duration = Duration::from_secs(5);

async fn running_steps_commit_behind_a_failed_message_and_no_others_begin() {
    for fault in [PLAIN, BUSY] {
        let fixture = Fixture::start(Bench::Embedded, |context: Context| async move {
            try_join(context.step("a"), try_join(context.step("b"), context.step("count"))).await?;
            context.step("last").await.map(|_| returned("done"))
        })
        .await;
        let names = ["a", "b", "count"];
        names.iter().for_each(|name| fixture.hold_step(name));
        fixture.break_step(fault);
        fixture.send("o", "start", ORDER, "").await;
        until("the steps run", async || fixture.held_tries() == names.len()).await;
        fixture.send("o", "other", INVOICE, "").await;
        for name in names {
            fixture.release_step(name);
            sleep(SETTLED).await;
        }
        assert_eq!(fixture.published().await, names, "{fault}");
        fixture.world.stop().await;
        fixture.repair_step(fault);
        fixture.start_host().await;
        if fault == PLAIN {
            fixture.world.act_and_wait(ActionKind::Resubmit, "other").await;
        }
        assert_eq!(fixture.until_ended("o").await, completed("done"));
        assert_eq!(fixture.published().await[3..], [PLAIN, "last"]);
        assert_eq!(fixture.tries().iter().filter(|name| *name != PLAIN).count(), 4, "{fault}");
        fixture.world.end().await;
    }
}

async fn a_forced_cancellation_does_not_wait_for_the_step_of_a_parked_wake() {
    let function = |context: Context| async move { context.step("slow").await.map(|_| returned("done")) };
    let fixture = Fixture::start(Bench::Embedded, function).await;
    fixture.hold_step("slow");
    fixture.break_step(PLAIN);
    fixture.world.send(vec![message("o", "start", ORDER, ""), message("o", "other", INVOICE, "")]).await;
    fixture.until_event("o", Outcome::Deferred).await;
    // The cancellation follows the skip directly, so it is the message that starts the drain.
    fixture.world.stop().await;
    fixture.world.act_now(ActionKind::Skip, "other").await;
    fixture.send("o", "forced", CANCEL_TYPE, r#"{"force":true}"#).await;
    fixture.start_host().await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), [PLAIN]);
    fixture.world.end().await;
}

/// Takes a step after the first of its slow step, its message and its timer.
async fn wait_for_any(context: Context) -> Result<Ending, Raised> {
    let name = context.event_type.clone();
    let input = if name == ORDER { context.receive(None) } else { context.call(INVOICE, "elsewhere", "") };
    let slow = context.step(&name);
    select(slow, select(input, context.sleep(10 * SETTLED))).await;
    context.step(&format!("after {name}")).await.map(|_| returned("done"))
}

async fn waiting_workflows_wake_each_other_only_for_work() {
    for (work, first, second) in
        ["step", "signal", "timer"].into_iter().flat_map(|work| [(work, ORDER, SHIPMENT), (work, SHIPMENT, ORDER)])
    {
        let fixture = Fixture::start(Bench::Embedded, wait_for_any).await;
        [ORDER, SHIPMENT, PLAIN].iter().for_each(|name| fixture.hold_step(name));
        for event_type in [first, second] {
            fixture.send("o", event_type, event_type, "").await;
            sleep(2 * SETTLED).await;
        }
        let turns = fixture.count_events("o").await;
        sleep(2 * SETTLED).await;
        assert_eq!((fixture.count_events("o").await, fixture.held_tries()), (turns, 3));
        match work {
            "step" => fixture.release_step(ORDER),
            "signal" => fixture.send("o", "decision", DECISION, "").await,
            _ => sleep(4 * SETTLED).await,
        }
        sleep(SETTLED).await;
        let expected = format!("after {}", if work == "timer" { first } else { ORDER });
        assert!(fixture.published().await.contains(&expected), "{work}, {first} first");
        fixture.world.kill().await;
    }
}

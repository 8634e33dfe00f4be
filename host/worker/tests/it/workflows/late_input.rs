//! Messages that were durable in time, but reach their session after downtime and behind later ones.

use std::time::Duration;

use serde_json::json;
use sprag_core::{
    message::Message,
    time::Timestamp,
    workflow::{CANCEL_TYPE, Operation, Phase, Workflow},
};

use super::fixture::{Fixture, UNREACHABLE, completed};
use crate::{
    fake_workflow::{DECISION, ORDER, message, returned},
    world::{Bench, simulated},
};

simulated! {
    late_signals_hide_none_that_was_in_time
    an_overdue_try_does_not_overtake_a_cancellation
}

const TIMEOUT: Duration = Duration::from_secs(5);

/// Each signal has its approver, and whether it was in time.
async fn check_receives(approver: Option<&'static str>, signals: &[(&str, bool)], received: usize) {
    let fixture = Fixture::start(Bench::Embedded, move |context| async move {
        let key = approver.map(|approver| json!({ "by": approver }));
        let receive = Operation::Receive { event_types: vec![DECISION.into()], timeout: Some(TIMEOUT), key };
        let mut count = 0;
        while context.open(receive.clone()).await?.is_some() {
            count += 1;
        }
        Ok(returned(&count.to_string()))
    })
    .await;
    fixture.send("o", "start", ORDER, "").await;
    let began = fixture.until_waiting("o", "receive Decision").await.clock;
    assert!(fixture.world.stop().await.is_empty());
    tokio::time::sleep(TIMEOUT * 3).await;
    let mut messages = Vec::new();
    for (index, (by, is_in_time)) in (1..).zip(signals) {
        let signal = message("o", &index.to_string(), DECISION, &json!({ "by": by }).to_string());
        messages.push(Message { first_stored_at: is_in_time.then_some(Timestamp(began.0 + index)), ..signal });
    }
    fixture.world.send(messages).await;
    fixture.start_host().await;
    assert_eq!(fixture.until_ended("o").await, completed(&received.to_string()), "{approver:?}, {signals:?}");
    fixture.world.end().await;
}

async fn late_signals_hide_none_that_was_in_time() {
    check_receives(None, &[("a", false), ("a", true), ("a", false), ("a", true), ("a", false)], 4).await;
    check_receives(Some("a"), &[("a", false), ("b", true), ("a", true)], 2).await;
    check_receives(Some("a"), &[("a", false), ("b", true)], 0).await;
}

async fn an_overdue_try_does_not_overtake_a_cancellation() {
    let fixture = Fixture::start(Bench::Embedded, |context| async move {
        context.step(UNREACHABLE).await.map(|_| returned("charged"))
    })
    .await;
    fixture.break_step(UNREACHABLE);
    fixture.send("o", "start", ORDER, "").await;
    fixture.until_workflow("o", Workflow::has_failed_try).await;
    let first_stored_at = Some(sprag_clock::now());
    assert!(fixture.world.stop().await.is_empty());
    fixture.repair_step(UNREACHABLE);
    tokio::time::sleep(TIMEOUT).await;
    fixture.world.send(vec![Message { first_stored_at, ..message("o", "cancel", CANCEL_TYPE, "{}") }]).await;
    fixture.start_host().await;
    assert!(matches!(fixture.until_ended("o").await, Phase::Cancelled(_)));
    assert_eq!(fixture.tries(), [UNREACHABLE]);
    fixture.world.end().await;
}

//! No message and no session holds up others without a bound.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use sprag_api::CancelScheduled;
use sprag_core::{
    action::ActionKind,
    outcome::{Outcome, kind},
    run::{End, UnitOfWork},
};

use crate::{
    collisions::{message, rows},
    world::{Bench, Gate, SOURCE, Setup, World, fails, on_every_bench, operator, retries, until},
};

on_every_bench! { remote in variants:
    a_parked_message_that_stays_transient_backs_off_and_fails
    a_resubmission_that_stays_transient_fails
    skips_do_not_wait_for_a_backoff
    a_parked_message_without_an_id_can_be_skipped
    a_long_drain_lets_other_sessions_run
    a_skip_takes_effect_during_a_drain
    a_postponed_resubmission_can_be_cancelled
    only_the_message_that_crashes_the_host_fails
}

async fn failure_kind(world: &World, event: &str) -> String {
    world.until_outcome(event, Outcome::Failed).await;
    world.row(event).await.and_then(|row| row.outcome.error).expect("a failure has an error").kind
}

async fn a_parked_message_that_stays_transient_backs_off_and_fails(bench: Bench) {
    let world =
        World::start(bench, Setup { deliveries: 4, ..Setup::default() }, |input, _| match input.event_id.as_str() {
            "E1" => fails("no"),
            "E2" => End::transient("503"),
            _ => End::Done,
        })
        .await;
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_outcome("E3", Outcome::Deferred).await;
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.until_began("E2", 2).await;
    world.stop().await;
    world.send_events("s", &["E4"]).await;
    world.go().await;
    assert_eq!(failure_kind(&world, "E2").await, kind::DELIVERIES_EXHAUSTED);
    let starts: Vec<_> = world.history("E2").await.iter().filter_map(|line| line.started_at).collect();
    for (pair, least) in starts.windows(2).zip([20, 40, 80]) {
        assert!(pair[1].since(pair[0]) >= Duration::from_millis(least), "{starts:?}");
    }
    world.act_and_wait(ActionKind::Skip, "E2").await;
    world.until_outcome("E4", Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "E2", "E2", "E2", "E2", "E3", "E4"]);
    world.end().await;
}

async fn a_resubmission_that_stays_transient_fails(bench: Bench) {
    let setup = Setup { deliveries: 3, ..Setup::default() };
    let world = World::start(bench, setup, |_, run| if run == 1 { fails("no") } else { End::transient("503") }).await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    world.act_and_wait(ActionKind::Resubmit, "E1").await;
    assert_eq!(failure_kind(&world, "E1").await, kind::DELIVERIES_EXHAUSTED);
    assert_eq!(world.script.attempts("E1"), [1, 2, 2, 2]);
    world.end().await;
}

/// A first delivery, a parked message and a retry each ask to wait for an hour.
async fn skips_do_not_wait_for_a_backoff(bench: Bench) {
    let world = World::start(bench, Setup { retry: retries(2), ..Setup::default() }, |input, run| {
        match (input.event_id.as_str(), run) {
            ("retried", 1) => fails("no"),
            ("after", _) => End::Done,
            _ => End::Transient { text: "429".into(), retry_after: Some(Duration::from_secs(3_600)) },
        }
    })
    .await;
    let events = ["first", "parked", "retried", "fourth", "last"];
    world.send_events("s", &events).await;
    world.until_outcome("last", Outcome::Deferred).await;
    for (event, runs) in [("first", 1), ("parked", 1), ("retried", 2)] {
        world.until_began(event, runs).await;
        world.act_and_wait(ActionKind::Skip, event).await;
    }
    world.until_began("fourth", 1).await;
    world.until_released("s").await;
    world.skip_session("s").await;
    world.send_events("s", &["after"]).await;
    world.until_outcomes(&events, Outcome::Skipped).await;
    world.until_outcome("after", Outcome::Completed).await;
    assert_eq!(world.script.began(), ["first", "parked", "retried", "retried", "fourth", "after"]);
    world.end().await;
}

async fn a_parked_message_without_an_id_can_be_skipped(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| fails("no")).await;
    world.send(vec![message("s", None, "1", &[]), message("s", None, "2", &[])]).await;
    until("both have a row", async || rows(&world).await.len() == 2).await;
    for outcome in [Outcome::Deferred, Outcome::Failed] {
        let row = rows(&world).await.into_iter().find(|row| row.outcome.outcome == outcome).expect("one of each");
        world.act_and_wait(ActionKind::Skip, row.outcome.event_id.as_str()).await;
    }
    world.until_idle().await;
    assert_eq!(world.script.began().len(), 1);
    world.end().await;
}

async fn a_long_drain_lets_other_sessions_run(bench: Bench) {
    let other_has_run = Arc::new(AtomicBool::new(false));
    let world = World::start_with(bench, Setup { concurrency: 1, ..Setup::default() }, move |input, _| {
        let is_slow = !other_has_run.fetch_or(input.event_id.as_str() == "other", Ordering::SeqCst);
        let number: i32 = input.event_id.as_str()[1..].parse().unwrap_or(0);
        async move {
            // Until the other session has run, each run takes longer than the last: the drain would take minutes.
            if is_slow && number > 0 {
                tokio::time::sleep(Duration::from_millis(200).mul_f64(1.5_f64.powi(number))).await;
            }
            (if input.event_id.as_str() == "E0" { fails("no") } else { End::Done }, UnitOfWork::default())
        }
    })
    .await;
    let events: Vec<String> = (0..=15).map(|n| format!("E{n}")).collect();
    world.send_events("s", &events.iter().map(String::as_str).collect::<Vec<_>>()).await;
    world.until_outcome("E15", Outcome::Deferred).await;
    world.act_and_wait(ActionKind::Skip, "E0").await;
    world.until_began("E1", 1).await;
    world.send_events("t", &["other"]).await;
    world.until_outcomes(&["other", "E15"], Outcome::Completed).await;
    let mut began = world.script.began();
    assert_eq!(began.last(), events.last(), "the other session did not wait for the whole drain");
    began.retain(|event| event != "other");
    assert_eq!(began, events);
    world.end().await;
}

/// The bystanders are slow, so each crash would interrupt them again if they ran beside the killer.
async fn only_the_message_that_crashes_the_host_fails(bench: Bench) {
    let world = World::start_with(bench, Setup::default(), |input, run| async move {
        if input.event_id.as_str() == "killer" || run == 1 {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
        (End::Done, UnitOfWork::default())
    })
    .await;
    for event in ["killer", "B1", "B2"] {
        world.send_events(event, &[event]).await;
        world.until_began(event, 1).await;
    }
    for run in 1..=3 {
        world.until_began("killer", run).await;
        // Tasks are aborted one by one, and a waiting suspect must not start in between.
        world.tell_stop();
        world.kill().await;
        world.go().await;
    }
    world.until_outcomes(&["B1", "B2"], Outcome::Completed).await;
    assert_eq!(failure_kind(&world, "killer").await, kind::HOST_ENDED);
    assert_eq!(world.script.runs_of("killer"), 3);
    world.end().await;
}

async fn a_skip_takes_effect_during_a_drain(bench: Bench) {
    let gate = Gate::new();
    let held = gate.clone();
    let world = World::start_with(bench, Setup::default(), move |input, _| {
        let held = held.clone();
        async move {
            if input.event_id.as_str() == "slow" {
                tokio::time::sleep(Duration::from_millis(150)).await;
                held.pass().await;
            }
            (if input.event_id.as_str() == "E1" { fails("no") } else { End::Done }, UnitOfWork::default())
        }
    })
    .await;
    world.send_events("s", &["E1", "slow", "E3", "unwanted", "E5"]).await;
    world.until_outcome("E5", Outcome::Deferred).await;
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.until_began("slow", 1).await;
    world.send_events("s", &["E6"]).await;
    world.act_now(ActionKind::Skip, "unwanted").await;
    gate.open();
    world.until_outcome("E6", Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "slow", "E3", "E5", "E6"]);
    world.end().await;
}

async fn a_postponed_resubmission_can_be_cancelled(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, run| match run {
        1 => fails("no"),
        _ => End::Transient { text: "429".into(), retry_after: Some(Duration::from_secs(3_600)) },
    })
    .await;
    world.send_events("s", &["E1"]).await;
    world.until_outcome("E1", Outcome::Failed).await;
    world.act(ActionKind::Resubmit, "E1").await.expect("it has failed");
    let scheduled = async || world.peek(SOURCE, sprag_transport::Part::Scheduled).await;
    until("it is postponed", async || !scheduled().await.is_empty()).await;
    let sequence = scheduled().await[0].sequence;
    let request = CancelScheduled { entity: SOURCE.into(), sequence_number: sequence, reason: None };
    world.operations.scheduled.cancel_scheduled(request, &operator()).await.expect("it is scheduled");
    let reason = world.history("E1").await.pop().and_then(|line| line.reason).expect("the cancellation has an entry");
    assert!(reason.starts_with("its resubmission"), "{reason}");
    world.act_and_wait(ActionKind::Skip, "E1").await;
    assert_eq!(world.outcome("E1").await, Some(Outcome::Skipped));
    world.end().await;
}

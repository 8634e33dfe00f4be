//! A service's messages in the delivery loop, with a real hub and fake workers.

mod documents;
pub(crate) mod fixture;

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use serde_json::{Value, json};
use sprag_api::call::{Answer, CallState, OpenCall};
use sprag_core::{
    action::{ActionKind, ActionState},
    message::{Body, Message},
    outcome::Outcome,
};
use sprag_worker::{
    intake::Shown,
    services::{Cause, JobResult},
};
use tokio::time::sleep;

use self::fixture::ServiceWorld;
use crate::{
    bench::on_bench,
    world::{
        Bench, ENDPOINT, HOUR, SOURCE, Setup, event, event_of, on_every_bench, retries, simulated, until, until_within,
    },
};

on_every_bench! { remote in variants:
    done_follows_the_commit
    a_hung_first_run_can_be_skipped
    a_hung_job_without_a_session_can_be_skipped
    a_wait_uses_no_delivery_and_no_slot
    a_stopping_host_leaves_its_job_to_the_next
}

on_bench! { own_engine Embedded: a_hosts_crash_is_not_blamed_on_the_message }
on_bench! { own_postgres_engine PostgresEngine in variants: a_hosts_crash_is_not_blamed_on_the_message }

simulated! {
    an_endpoint_claims_only_what_its_workers_have_room_for
    the_types_are_those_of_the_workers
    a_waiting_message_can_be_skipped
    a_job_that_has_outlasted_its_host_can_be_skipped
    only_the_jobs_own_result_answers_a_caller
    a_job_that_keeps_ending_its_worker_fails_without_a_retry
    transient_results_use_up_the_deliveries
    a_late_result_counts_after_its_type_has_gone
    a_call_that_expires_during_its_job_has_an_unknown_outcome
}

/// On virtual time, everything that could happen meanwhile has happened afterwards.
const A_WHILE: Duration = Duration::from_secs(10);

fn done() -> Value {
    json!({ "result": "done" })
}

fn wait(text: &str) -> Value {
    json!({ "result": "wait", "text": text })
}

async fn skip(world: &ServiceWorld, event: &str) {
    world.until_outcome(event, Outcome::Pending).await;
    let action = world.act_now(ActionKind::Skip, event).await;
    assert!(matches!(world.answered(action.id).await, ActionState::Applied { .. }));
    assert_eq!(world.outcome(event).await, Some(Outcome::Skipped));
}

async fn answer_of(call: &mut dyn OpenCall) -> Answer {
    loop {
        match call.state().await.expect("the call is known") {
            CallState::Answered(answer) => return answer,
            CallState::Waiting(_) => call.changed().await,
        }
    }
}

/// A repeat of `once` is a result like any other.
async fn done_follows_the_commit(bench: Bench) {
    let world = ServiceWorld::start(bench, Setup::default()).await;
    let mut worker = world.connect("a", &["Order"], 2).await;
    world.send_events("s", &["E1", "E2"]).await;
    for (id, is_repeat) in [("E1", false), ("E2", true)] {
        let job = worker.next_job().await;
        assert_eq!(job.event["id"], id);
        worker.answer_with(&job, JobResult { body: done().to_string().into(), is_repeat, cause: None });
        worker.expect_done(&job).await;
        assert_eq!(world.outcome(id).await, Some(Outcome::Completed));
    }
    world.end().await;
}

async fn an_endpoint_claims_only_what_its_workers_have_room_for() {
    let world = ServiceWorld::start(Bench::Embedded, Setup::default()).await;
    let claims = || world.counters.of(&ENDPOINT.into()).load.claims.load(Relaxed);
    world.send((0..9).map(|n| event(&format!("s{n}"), &format!("E{n}"))).collect()).await;
    sleep(A_WHILE).await;
    assert_eq!((claims(), world.count(|it| &it.received)), (0, 0));
    assert_eq!(world.endpoint.intake.shown(), Shown::NoWorkers);

    let first = world.connect("a", &["*"], 2).await;
    sleep(A_WHILE).await;
    assert_eq!((claims(), world.endpoint.intake.shown()), (2, Shown::Open));
    let second = world.connect("b", &["*"], 3).await;
    sleep(A_WHILE).await;
    assert_eq!((claims(), world.count(|it| &it.received)), (5, 5));

    drop((first, second));
    sleep(A_WHILE).await;
    assert_eq!((claims(), world.count(|it| &it.received)), (0, 5));
    world.end().await;
}

async fn the_types_are_those_of_the_workers() {
    let world = ServiceWorld::start(Bench::Embedded, Setup::default()).await;
    let mut worker = world.connect("a", &["Paid"], 1).await;
    let envelope = json!({
        "messageId": "7f3a0000-0000-0000-0000-000000000001",
        "messageType": ["urn:message:Shop:Paid"],
        "message": {},
    });
    let from_masstransit = Message {
        message_id: Some("m".into()),
        session_id: Some("s".into()),
        content_type: Some("application/vnd.masstransit+json".into()),
        body: Body::Data(envelope.to_string().into()),
        ..Message::default()
    };
    world.send(vec![event_of("s", "E1", "Other"), from_masstransit]).await;
    let job = worker.next_job().await;
    assert_eq!(job.event["type"], "Paid");
    assert!(job.types.len() > 1 && job.types.contains(&"Paid".into()), "{:?}", job.types);
    assert_eq!(world.outcome("E1").await, Some(Outcome::Unsupported));
    world.end().await;
}

async fn a_wait_uses_no_delivery_and_no_slot(bench: Bench) {
    for sessions in [true, false] {
        let world = ServiceWorld::start(bench, Setup { sessions, deliveries: 1, ..Setup::default() }).await;
        let mut worker = world.connect("a", &["*"], 1).await;
        world.send_events("s", &["E1"]).await;
        let mut job = worker.next_job().await;
        world.send_events("t", &["E2"]).await;
        let mut waits = 0;
        while waits < 2 || world.outcome("E2").await != Some(Outcome::Completed) {
            let is_waiting = job.event["id"] == "E1";
            waits += u32::from(is_waiting);
            worker.answer(&job, &if is_waiting { wait("the marker is locked") } else { done() });
            job = worker.next_job().await;
        }
        assert_eq!((&job.event["id"], &job.event["spragdelivery"]), (&json!("E1"), &json!(1)));
        let errors = world.history("E1").await.into_iter().filter_map(|line| line.error);
        let reasons = Vec::from_iter(errors.filter(|error| error.text == "the marker is locked").map(|it| it.kind));
        assert_eq!(reasons, ["wait"], "the history has each reason once");
        worker.answer(&job, &done());
        world.until_outcome("E1", Outcome::Completed).await;
        world.end().await;
    }
}

async fn a_waiting_message_can_be_skipped() {
    let world = ServiceWorld::start(Bench::Embedded, Setup::default()).await;
    let mut worker = world.connect("a", &["*"], 1).await;
    world.send_events("s", &["E1", "E2"]).await;
    let job = worker.next_job().await;
    worker.answer(&job, &wait("no handler for Order"));
    world.until_outcome("E1", Outcome::Pending).await;
    assert_eq!(world.row("E1").await.and_then(|row| row.outcome.reason).as_deref(), Some("no handler for Order"));
    skip(&world, "E1").await;
    assert_eq!(worker.next_job().await.event["id"], "E2");
    world.end().await;
}

async fn a_hung_first_run_can_be_skipped(bench: Bench) {
    let world = ServiceWorld::start(bench, Setup::default()).await;
    let mut worker = world.connect("a", &["*"], 2).await;
    world.send_events("s", &["E1", "E2"]).await;
    let job = worker.next_job().await;
    skip(&world, "E1").await;
    worker.expect_done(&job).await;

    let is_waiting = async || {
        let mut errors = world.history("E2").await.into_iter().filter_map(|line| line.error);
        errors.any(|error| error.kind == "wait" && error.text.contains("an earlier job"))
    };
    until("the session's next message waits for the job's end", is_waiting).await;
    assert!(!worker.has_frame());
    worker.answer(&job, &done());
    assert_eq!(worker.next_job().await.event["id"], "E2");
    assert_eq!(world.outcome("E1").await, Some(Outcome::Skipped));
    world.end().await;
}

/// The job has the only slot, and the skip is a message like any other.
async fn a_hung_job_without_a_session_can_be_skipped(bench: Bench) {
    let world = ServiceWorld::start(bench, Setup { sessions: false, ..Setup::default() }).await;
    let mut worker = world.connect("a", &["*"], 1).await;
    world.send_events("", &["E1"]).await;
    let job = worker.next_job().await;
    skip(&world, "E1").await;
    worker.expect_done(&job).await;
    worker.answer(&job, &wait("cancelled"));
    world.send_events("", &["E2"]).await;
    assert_eq!(worker.next_job().await.event["id"], "E2");
    world.end().await;
}

async fn a_job_that_has_outlasted_its_host_can_be_skipped() {
    let world = ServiceWorld::start(Bench::Embedded, Setup::default()).await;
    let mut worker = world.connect("a", &["*"], 1).await;
    world.send_events("s", &["E1"]).await;
    let job = worker.next_job().await;
    world.until_outcome("E1", Outcome::Pending).await;
    assert!(world.stop().await.is_empty());
    world.restart().await;
    skip(&world, "E1").await;
    worker.expect_done(&job).await;
    world.end().await;
}

/// The world's grace period is an hour, so the host would not stop if it waited for the job.
async fn a_stopping_host_leaves_its_job_to_the_next(bench: Bench) {
    let world = ServiceWorld::start(bench, Setup { deliveries: 1, ..Setup::default() }).await;
    let mut worker = world.connect("a", &["*"], 2).await;
    world.send_events("s", &["E1", "E2"]).await;
    let job = worker.next_job().await;
    for _ in 0..3 {
        assert!(world.stop().await.is_empty());
        world.restart().await;
    }
    assert!(!worker.has_frame(), "the job is neither cancelled nor repeated");
    worker.answer(&job, &done());
    assert_eq!(worker.next_job().await.event["id"], "E2");
    assert_eq!(world.outcome("E1").await, Some(Outcome::Completed));
    world.end().await;
}

async fn a_hosts_crash_is_not_blamed_on_the_message(bench: Bench) {
    let world = ServiceWorld::start(bench, Setup { deliveries: 2, ..Setup::default() }).await;
    let mut worker = world.connect("a", &["*"], 1).await;
    world.send_events("s", &["E1"]).await;
    for _ in 0..4 {
        let job = worker.next_job().await;
        world.kill().await;
        worker.answer(&job, &wait("not yet"));
        worker.expect_done(&job).await;
        world.restart().await;
    }
    for (delivery, result) in [(1, json!({ "result": "transient" })), (2, done())] {
        let job = worker.next_job().await;
        assert_eq!(job.event["spragdelivery"], delivery);
        worker.answer(&job, &result);
    }
    world.until_outcome("E1", Outcome::Completed).await;
    world.end().await;
}

async fn transient_results_use_up_the_deliveries() {
    let world = ServiceWorld::start(Bench::Embedded, Setup { deliveries: 3, ..Setup::default() }).await;
    let mut worker = world.connect("a", &["*"], 1).await;
    world.send_events("s", &["E1"]).await;
    for delivery in 1..=3 {
        let job = worker.next_job().await;
        assert_eq!(job.event["spragdelivery"], delivery);
        worker.answer(&job, &json!({ "result": "transient", "text": "busy" }));
    }
    assert_eq!(world.failure("E1").await.kind, "deliveries-exhausted");
    world.end().await;
}

async fn only_the_jobs_own_result_answers_a_caller() {
    let world = ServiceWorld::start(Bench::Embedded, Setup { deliveries: 1, ..Setup::default() }).await;
    let mut worker = world.connect("a", &["*"], 1).await;
    let declined = json!({ "result": "failed", "kind": "declined", "text": "no funds" });
    let to_missing_queue = json!({ "result": "done", "publish": [{ "entity": "maill", "type": "Receipt" }] });
    let cases = [
        (declined.clone(), None, Some("declined"), "declined"),
        (declined.clone(), Some(Cause::AfterCommit), Some("declined"), "outcome-unknown"),
        (declined.clone(), Some(Cause::Refused), Some("declined"), "outcome-unknown"),
        (declined, Some(Cause::Timeout), Some("timeout"), "outcome-unknown"),
        (json!({ "result": "done", "pubish": [] }), None, Some("service-response"), "outcome-unknown"),
        (json!({ "result": "transient" }), None, Some("deliveries-exhausted"), "outcome-unknown"),
        (to_missing_queue, None, None, "outcome-unknown"),
    ];
    for (number, (result, cause, events_kind, callers_kind)) in cases.into_iter().enumerate() {
        let id = format!("call{number}");
        let message = Message { message_id: Some(id.as_str().into()), ..event(&id, &id) };
        let mut call = world.calls.call(&SOURCE.into(), None, &|_| true, message, None).await.expect("it is sent");
        let job = worker.next_job().await;
        worker.answer_because(&job, &result, cause);
        let failure = world.failure(&id).await;
        assert!(events_kind.is_none_or(|kind| kind == failure.kind), "{result}: {failure:?}");
        let answer = answer_of(&mut *call).await;
        assert!(
            matches!(&answer, Answer::Failed { failure, .. } if failure.kind == callers_kind),
            "{result}: {answer:?}"
        );
    }
    world.end().await;
}

/// A lease runs down only while another worker is connected.
async fn a_job_that_keeps_ending_its_worker_fails_without_a_retry() {
    let setup = Setup { deliveries: 1, retry: retries(5), ..Setup::default() };
    let world = ServiceWorld::start(Bench::Embedded, setup).await;
    world.send_events("s", &["E1"]).await;
    for name in ["a", "b", "c"] {
        let job = world.connect(name, &["*"], 1).await.next_job().await;
        assert_eq!((&job.event["spragattempt"], &job.event["spragdelivery"]), (&json!(1), &json!(1)));
    }
    let survivor = world.connect("d", &["*"], 1).await;
    assert_eq!(world.failure("E1").await.kind, "worker-ended");
    sleep(A_WHILE).await;
    assert!(!survivor.has_frame());
    world.end().await;
}

/// As in a rollout that is rolled back.
async fn a_late_result_counts_after_its_type_has_gone() {
    let world = ServiceWorld::start(Bench::Embedded, Setup::default()).await;
    let mut new = world.connect("new", &["Order"], 1).await;
    let _old = world.connect("old", &["Other"], 1).await;
    world.send_events("s", &["E1"]).await;
    let job = new.next_job().await;
    assert!(world.stop().await.is_empty());
    new.answer(&job, &done());
    new.expect_done(&job).await;
    drop(new);
    sleep(A_WHILE).await;
    world.send_events("s", &["E2"]).await;
    world.restart().await;
    world.until_outcome("E2", Outcome::Unsupported).await;
    assert_eq!(world.outcome("E1").await, Some(Outcome::Completed));
    world.end().await;
}

async fn a_call_that_expires_during_its_job_has_an_unknown_outcome() {
    let world = ServiceWorld::start(Bench::Embedded, Setup { ttl: Some(A_WHILE), ..Setup::default() }).await;
    let mut worker = world.connect("a", &["*"], 1).await;
    let message = Message { message_id: Some("E1".into()), ..event("s", "E1") };
    let mut call = world.calls.call(&SOURCE.into(), None, &|_| true, message, None).await.expect("it is sent");
    worker.next_job().await;
    assert!(world.stop().await.is_empty());
    sleep(2 * A_WHILE).await;
    world.restart().await;
    until_within(HOUR, "it has expired", async || world.outcome("E1").await == Some(Outcome::DeadLettered)).await;
    let answer = answer_of(&mut *call).await;
    assert!(matches!(&answer, Answer::Failed { failure, .. } if failure.kind == "outcome-unknown"), "{answer:?}");
    world.end().await;
}

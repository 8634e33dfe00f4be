//! A job runs once at a time, a time limit only cancels it, and a crash is blamed on its cause.

use std::{io::Write as _, time::Duration};

use serde_json::json;
use sprag_tests::{
    host::{Host, PATIENCE, pass, until},
    service::{FakeWorker, Socket, done, hello},
};

use super::{DEFAULTS, ONE_DELIVERY, assert_contains, completing_worker, dev, job, project};

/// Longer than the lease of `sprag dev`.
const BEYOND_THE_LEASE: Duration = Duration::from_secs(4);

/// Lets a message of another session pass, which shows that the endpoint could have sent others.
#[track_caller]
fn pass_marker(host: &Host, worker: &FakeWorker, id: &str) {
    host.send("jobs", &[job(id, id)]);
    worker.finish(&worker.run_of(id), done());
    host.outcome(id, "completed");
}

#[test]
fn a_lease_does_not_run_down_while_no_worker_is_connected() {
    let place = project(ONE_DELIVERY, "");
    let host = dev(&place);
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("m", "s"), job("next", "s")]);
    let run = worker.run_of("m");
    worker.disconnect();
    pass(BEYOND_THE_LEASE);
    worker.reconnect(&host);
    pass_marker(&host, &worker, "marker");
    worker.finish(&run, done());
    host.outcome("m", "completed");
    worker.run_of("next");
    assert_eq!(worker.event_ids(), ["m", "marker", "next"]);
}

#[test]
fn a_job_is_repeated_only_after_its_lease_and_its_late_result_is_ignored() {
    let place = project(ONE_DELIVERY, "");
    let host = dev(&place);
    let first = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("m", "s")]);
    let abandoned = first.run_of("m");
    let second = FakeWorker::connect(&host, "billing");
    pass(BEYOND_THE_LEASE);
    assert_eq!(second.event_ids(), [""; 0]);

    first.disconnect();
    let repeat = second.run_of("m");
    assert_ne!(repeat.id, abandoned.id);
    assert_eq!([&repeat.event["spragkey"], &repeat.event["spragdelivery"]], [&abandoned.event["spragkey"], &json!(1)]);
    first.finish(&abandoned, json!({ "result": "dead-letter", "reason": "late" }));
    first.reconnect(&host);
    first.wait_for_done(&abandoned);
    second.finish(&repeat, done());
    assert_eq!(host.outcome("m", "completed")["attempts"], 1);
}

#[test]
fn a_job_that_a_new_connection_omits_is_sent_again() {
    let place = project(ONE_DELIVERY, "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("m", "s")]);
    // More often than a job can be interrupted.
    for count in 1..=3 {
        worker.forget(&worker.runs_of("m", count)[count - 1]);
        worker.reconnect(&host);
    }
    worker.finish(&worker.runs_of("m", 4)[3], done());
    host.outcome("m", "completed");
}

#[test]
fn a_job_outlives_the_stops_and_the_crash_of_its_host() {
    let place = project(&format!("host.shutdown_grace = '1h'\n{ONE_DELIVERY}"), "");
    let mut host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("m", "s"), job("next", "s")]);
    let run = worker.run_of("m");
    for stop in 0..3 {
        let log = host.log();
        assert_eq!(host.stop(), Some(0), "{log}");
        host = place.run();
        worker.reconnect(&host);
        pass_marker(&host, &worker, &format!("marker{stop}"));
    }
    host.kill();
    worker.finish(&run, done());
    let host = place.run();
    worker.reconnect(&host);
    host.outcome("m", "completed");
    worker.run_of("next");
    assert_eq!(worker.event_ids(), ["m", "marker0", "marker1", "marker2", "next"]);
}

#[test]
fn an_overdue_job_keeps_its_session_and_its_success_counts() {
    let place = project(DEFAULTS, "limits.time = '200ms'");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("slow", "s"), job("next", "s")]);
    let run = worker.run_of("slow");
    assert!(run.time_ms <= 200, "{run:?}");
    until("the stall is reported", PATIENCE, || host.log().contains("time limit").then_some(()));
    pass_marker(&host, &worker, "marker");
    worker.finish(&run, done());
    host.outcome("slow", "completed");

    let cancelled = json!({ "result": "failed", "kind": "exception", "text": "aborted" });
    worker.finish_with_cause(&worker.run_of("next"), cancelled, "timeout");
    assert_eq!(host.outcome("next", "failed")["error"]["kind"], "timeout");
    assert_eq!(worker.event_ids(), ["slow", "marker", "next"]);
}

#[test]
fn a_lease_that_lapses_after_the_deadline_is_a_timeout() {
    let place = project(DEFAULTS, "limits.time = '200ms'");
    let host = dev(&place);
    let hung = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("m", "s")]);
    hung.run_of("m");
    until("the stall is reported", PATIENCE, || host.log().contains("time limit").then_some(()));
    let other = completing_worker(&host);
    drop(hung);
    assert_eq!(host.outcome("m", "failed")["error"]["kind"], "timeout");
    assert_eq!(other.event_ids(), [""; 0]);
}

#[test]
fn a_skip_cancels_a_running_job_and_the_session_waits_for_its_end() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("hung", "s"), job("next", "s")]);
    let run = worker.run_of("hung");
    host.outcome("hung", "pending");
    place.sprag(&["skip", "hung", "--reason", "it hangs"]).done();
    worker.wait_for_done(&run);
    pass_marker(&host, &worker, "marker");
    worker.finish(&run, json!({ "result": "wait", "text": "cancelled" }));
    worker.run_of("next");
    host.outcome("hung", "skipped");
    assert_eq!(worker.event_ids(), ["hung", "marker", "next"]);
}

#[test]
fn a_result_that_arrives_slowly_renews_the_lease() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let mut socket = Socket::to(&host, "billing");
    socket.send(hello("w", 1, 1));
    host.send("jobs", &[job("m", "s")]);
    let result = json!({ "frame": "result", "run": socket.expect("run")["run"], "result": done() }).to_string();
    let padding = " ".repeat(30_000);
    // A text frame whose mask is zero.
    let length = u16::try_from(2 * padding.len() + result.len()).unwrap().to_be_bytes();
    socket.stream().write_all(&[b"\x81\xfe", &length[..], &[0; 4], padding.as_bytes()].concat()).unwrap();
    pass(Duration::from_millis(1_100));
    socket.stream().write_all(padding.as_bytes()).unwrap();
    socket.expect("welcome");
    socket.stream().write_all(result.as_bytes()).unwrap();
    host.outcome("m", "completed");
}

#[test]
fn a_job_that_kills_its_workers_fails_alone() {
    let place = project(ONE_DELIVERY, "");
    let host = dev(&place);
    host.send("jobs", &[job("deadly", "a"), job("healthy", "b")]);
    for _ in 0..2 {
        let worker = FakeWorker::connect(&host, "billing");
        worker.run_of("deadly");
        worker.run_of("healthy");
    }
    let worker = FakeWorker::build("billing").answer(|run| (run.event["id"] != "deadly").then(done)).connect(&host);
    worker.run_of("deadly");
    host.send("jobs", &[job("bystander", "c")]);
    worker.wait_for_welcomes(4);
    assert_eq!(worker.event_ids().last().unwrap(), "deadly");
    drop(worker);

    let worker = completing_worker(&host);
    assert_contains(&host.outcome("deadly", "failed")["error"]["kind"], "worker-ended");
    for id in ["healthy", "bystander"] {
        assert_eq!(host.outcome(id, "completed")["attempts"], 1);
    }
    assert!(!worker.event_ids().contains(&"deadly".to_owned()));
}

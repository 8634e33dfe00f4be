//! The hubs of two hosts on one store: holders, leases, late results and interruptions (P46 to P49).

mod fixture;
mod frames;
mod retention;

use std::{collections::BTreeSet, future::ready, sync::Arc, time::Duration};

use sprag_store::{Error, Store};
use sprag_testkit::faulty_store::{Call, FaultyStore};
use sprag_worker::services::{Cause, Close, Hello, Job, JobResult, LEASE, Outcome, erase_sessions};
use tokio::time::sleep;

use self::fixture::{DONE, Host, LAPSE, hello, job, result_of};
use crate::{
    bench::parts,
    world::{Bench, ENDPOINT, HOUR, Setup, on_every_store, simulated, soak_size, until},
};

on_every_store! {
    remote in variants:
    an_earlier_connection_gets_no_job
    any_host_takes_a_late_result
}

simulated! {
    only_a_first_hello_releases_the_jobs_that_it_omits
    a_lease_runs_down_only_while_another_worker_is_connected
    a_worker_that_returns_too_late_has_its_job_cancelled
    an_unconfirmed_holder_ends_the_connection
    a_lost_lock_sends_no_job
    a_result_that_was_not_committed_is_kept_for_its_attempt
    a_cancelled_job_keeps_its_session_until_it_ends
    a_job_runs_alone_after_two_interruptions_and_fails_at_the_third
    a_stopping_worker_interrupts_no_job
    only_a_stop_without_jobs_ends_a_lease_at_once
    a_lapse_after_the_deadline_is_a_timeout
    a_silent_worker_gets_no_job
    the_types_are_those_of_all_leases
    an_invalid_hello_is_refused
    an_erasure_reaches_late_results
    the_sweep_removes_abandoned_holders
    a_sessions_job_costs_one_write
    idle_workers_share_their_renewals
}

fn in_memory() -> (Arc<FaultyStore>, Arc<dyn Store>) {
    let store = Arc::new(FaultyStore::in_memory());
    (Arc::clone(&store), store)
}

/// The keys and values with this prefix, as text.
async fn stored(store: &Arc<dyn Store>, prefix: &str) -> Vec<String> {
    let rows = store.state_scan(&"\u{1}services".into(), prefix, None, 100).await.expect("the store works");
    rows.iter().map(|(key, row)| format!("{key} {}", String::from_utf8_lossy(&row.value))).collect()
}

/// Runs the job on a new worker, which then crashes and loses its lease. `host` needs a worker that takes no job.
async fn interrupt(host: &Host, job: &Job, name: &str) {
    let mut worker = host.connect(hello(name, 1, &[])).await;
    host.abandon(job, &mut worker).await;
    worker.disconnect().await;
    sleep(LAPSE).await;
}

fn bystander() -> Hello {
    Hello { types: BTreeSet::new(), ..hello("bystander", 1, &[]) }
}

async fn an_earlier_connection_gets_no_job(bench: Bench) {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let parts = parts(bench, &Setup::default(), dir.path()).await;
    let (a, b) = (Host::start(&parts.store), Host::start(&parts.store));
    let mut earlier = a.connect(hello("w", 1, &[])).await;
    let mut later = b.connect(hello("w", 3, &[])).await;

    assert_eq!(a.wait_reason(&job("s", "e1")).await, "no worker on this host can take its type now");
    assert_eq!(earlier.next_frame().await.expect_err("it is closed").code(), 1008);
    for number in [2, 3] {
        let close = a.hub.connect(hello("w", number, &[])).await.err().expect("the hello is refused");
        assert!(close.reason().contains("outdated"), "{close:?}");
    }
    b.complete(&job("s", "e1"), &mut later).await;
    b.hub.close().await;
    assert_eq!(later.next_frame().await, Err(Close::Stopping));
}

async fn any_host_takes_a_late_result(bench: Bench) {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let parts = parts(bench, &Setup::default(), dir.path()).await;
    let (a, b) = (Host::start(&parts.store), Host::start(&parts.store));
    let mut worker = a.connect(hello("w", 1, &[])).await;
    let delivery = a.deliver(&job("s", "e1"));
    let run = worker.next_run().await;
    worker.disconnect().await;
    assert!(matches!(delivery.await.expect("it does not panic"), Outcome::Wait(_)));

    let mut worker = b.connect(hello("w", 2, &[&run])).await;
    assert_eq!(b.wait_reason(&job("s", "e1")).await, "worker w still holds its job");
    // The long form has the default limit of a result.
    let body = format!(r#"{{"result":"failed","text":"{}"}}"#, "x".repeat(soak_size(100_000, 51_380_000)));
    let late = JobResult { body: body.into(), is_repeat: true, cause: Some(Cause::AfterCommit) };
    worker.answer_with(&run, late.clone());
    worker.expect_done(&run).await;

    let (result, receipt) = result_of(a.outcome(&job("s", "e1")).await);
    assert!(result == late, "the result has changed");
    receipt.settle();
    until("the job's record is deleted", async || stored(&parts.store, "job/").await.is_empty()).await;
    assert!(stored(&parts.store, "result/").await.is_empty());
}

async fn only_a_first_hello_releases_the_jobs_that_it_omits() {
    let (_, store) = in_memory();
    let (a, b) = (Host::start(&store), Host::start(&store));
    let mut worker = a.connect(hello("w", 1, &[])).await;
    let started = a.abandon(&job("s", "e1"), &mut worker).await;
    a.abandon(&job("t", "e2"), &mut worker).await;
    worker.announce(2, &[]);
    sleep(LAPSE).await;
    assert_eq!(b.wait_reason(&job("t", "e2")).await, "worker w still holds its job");

    let mut worker = b.connect(hello("w", 2, &[&started])).await;
    assert_eq!(b.slots(), 1, "the listed job keeps its slot");
    b.complete(&job("t", "e2"), &mut worker).await;
    assert_eq!(b.wait_reason(&job("s", "e1")).await, "worker w still holds its job");
}

async fn a_lease_runs_down_only_while_another_worker_is_connected() {
    let (faulty, store) = in_memory();
    let (a, b) = (Host::start(&store), Host::start(&store));
    let mut worker = a.connect(hello("w", 1, &[])).await;
    a.abandon(&job("s", "e1"), &mut worker).await;
    let _at_a_breakpoint = worker.freeze().await;
    sleep(HOUR).await;
    assert_eq!(a.worker_ids().await, ["w"]);

    let mut other = b.connect(hello("other", 1, &[])).await;
    faulty.faults().outage(Some(Error::Unavailable("down".to_owned())));
    sleep(4 * LEASE).await;
    faulty.faults().outage(None);
    sleep(LEASE - Duration::from_secs(1)).await;
    assert_eq!(b.wait_reason(&job("s", "e1")).await, "worker w still holds its job");

    sleep(Duration::from_secs(6)).await;
    assert_eq!(b.worker_ids().await, ["other"]);
    b.complete(&job("s", "e1"), &mut other).await;
}

async fn a_worker_that_returns_too_late_has_its_job_cancelled() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    let mut worker = host.connect(hello("w", 1, &[])).await;
    let repeated = host.abandon(&job("s", "e1"), &mut worker).await;
    let kept = host.abandon(&job("t", "e2"), &mut worker).await;
    worker.disconnect().await;
    let mut other = host.connect(hello("other", 1, &[])).await;
    sleep(LAPSE).await;
    let repeat = host.deliver(&job("s", "e1"));
    let run = other.next_run().await;

    let mut worker = host.connect(hello("w", 2, &[&repeated, &kept])).await;
    worker.expect_done(&repeated).await;
    worker.answer(&repeated, r#"{"result":"failed"}"#);
    worker.expect_done(&repeated).await;
    other.answer(&run, DONE);
    assert_eq!(result_of(repeat.await.expect("it does not panic")).0.body, DONE);

    worker.answer(&kept, DONE);
    worker.expect_done(&kept).await;
    assert_eq!(result_of(host.outcome(&job("t", "e2")).await).0.body, DONE);
}

async fn an_unconfirmed_holder_ends_the_connection() {
    let (faulty, store) = in_memory();
    let host = Host::start(&store);
    let mut worker = host.connect(hello("w", 1, &[])).await;
    faulty.faults().fail(Call::Write, 1, Error::Unavailable("the reply was lost".to_owned()));
    assert!(matches!(host.hub.run(job("s", "e1"), || ready(true)).await, Err(Error::Unavailable(_))));
    assert_eq!(worker.next_frame().await, Err(Close::Unavailable));
}

async fn a_lost_lock_sends_no_job() {
    let (_, store) = in_memory();
    let (a, b) = (Host::start(&store), Host::start(&store));
    let (idle, mut worker) = (a.connect(hello("v", 1, &[])).await, b.connect(hello("w", 1, &[])).await);
    assert!(matches!(a.hub.run(job("s", "e1"), || ready(false)).await, Ok(Outcome::Wait(_))));
    let run = b.abandon(&job("s", "e2"), &mut worker).await;
    worker.answer(&run, DONE);
    worker.expect_done(&run).await;

    assert!(matches!(a.hub.run(job("s", "e1"), || ready(false)).await, Ok(Outcome::Wait(_))));
    assert_eq!(result_of(b.outcome(&job("s", "e2")).await).0.body, DONE, "the late result stays");
    assert!(!idle.has_frame());
    assert_eq!(a.slots(), 2);
}

async fn a_result_that_was_not_committed_is_kept_for_its_attempt() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    let mut worker = host.connect(hello("w", 1, &[])).await;
    let delivery = host.deliver(&job("s", "e1"));
    let run = worker.next_run().await;
    worker.answer(&run, DONE);
    let outcome = delivery.await.expect("it does not panic");
    sleep(LAPSE).await;
    assert!(!worker.has_frame(), "the worker keeps the result until it is safe");
    drop(outcome);
    worker.expect_done(&run).await;
    for _ in 0..2 {
        assert_eq!(result_of(host.outcome(&job("s", "e1")).await).0.body, DONE);
    }

    host.complete(&Job { key: "e1/2".to_owned(), ..job("s", "e1") }, &mut worker).await;
    assert!(stored(&store, "result/").await.is_empty());
}

async fn a_cancelled_job_keeps_its_session_until_it_ends() {
    let (_, store) = in_memory();
    let (a, b) = (Host::start(&store), Host::start(&store));
    let (mut worker, mut other) = (a.connect(hello("w", 1, &[])).await, b.connect(hello("other", 1, &[])).await);
    let run = a.abandon(&job("s", "e1"), &mut worker).await;
    b.hub.cancel(&ENDPOINT.into(), Some(&"s".into()), &"e2".into()).await.expect("the store works");
    sleep(LAPSE).await;
    assert!(!worker.has_frame(), "the skip of another event cancels nothing");

    b.hub.cancel(&ENDPOINT.into(), Some(&"s".into()), &"e1".into()).await.expect("the store works");
    worker.expect_done(&run).await;
    sleep(LAPSE).await;
    let reason = b.wait_reason(&job("s", "e3")).await;
    assert_eq!(reason, "worker w still holds an earlier job, which has been cancelled");

    worker.answer(&run, DONE);
    worker.expect_done(&run).await;
    assert!(stored(&store, "result/").await.is_empty());
    b.complete(&job("s", "e3"), &mut other).await;
}

async fn a_job_runs_alone_after_two_interruptions_and_fails_at_the_third() {
    let (_, store) = in_memory();
    let (a, b) = (Host::start(&store), Host::start(&store));
    let _bystander = a.connect(bystander()).await;
    let deadly = job("s", "e1");
    interrupt(&a, &deadly, "first").await;
    interrupt(&a, &deadly, "second").await;

    let mut worker = b.connect(hello("third", 1, &[])).await;
    let healthy = b.deliver(&job("t", "e2"));
    let run = worker.next_run().await;
    let delivery = b.deliver(&deadly);
    sleep(LAPSE).await;
    assert!(!worker.has_frame(), "the worker is not empty yet");
    assert_eq!(b.wait_reason(&job("u", "e3")).await, "all workers are busy");
    worker.answer(&run, DONE);
    let (_, receipt) = result_of(healthy.await.expect("it does not panic"));
    let alone = worker.next_run().await;
    receipt.settle();
    worker.expect_done(&run).await;

    // A `wait` does not reset the count, and the worker stays reserved on its next connection.
    worker.answer(&alone, r#"{"result":"wait","text":"the marker is locked"}"#);
    assert!(
        matches!(delivery.await.expect("it does not panic"), Outcome::Wait(reason) if reason == "the marker is locked")
    );
    worker.expect_done(&alone).await;
    let alone = b.abandon(&deadly, &mut worker).await;
    let worker = a.connect(hello("third", 2, &[&alone])).await;
    assert_eq!(a.wait_reason(&job("u", "e3")).await, "all workers are busy");

    worker.disconnect().await;
    sleep(LAPSE).await;
    assert!(matches!(b.outcome(&deadly).await, Outcome::Crashed(_)));
}

async fn a_stopping_worker_interrupts_no_job() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    let _bystander = host.connect(bystander()).await;
    for name in ["w1", "w2", "w3", "w4"] {
        let mut worker = host.connect(hello(name, 1, &[])).await;
        let run = host.abandon(&job("s", "e1"), &mut worker).await;
        worker.announce(0, &[&run]);
        assert_eq!(host.wait_reason(&job("t", "e2")).await, "no worker on this host can take its type now");
        sleep(Duration::from_secs(1)).await;
        worker.disconnect().await;
        sleep(LAPSE).await;
    }
}

async fn only_a_stop_without_jobs_ends_a_lease_at_once() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    host.connect(hello("unannounced", 1, &[])).await.freeze().await.leave().await;

    let mut worker = host.connect(hello("busy", 1, &[])).await;
    let run = host.abandon(&job("s", "e1"), &mut worker).await;
    worker.announce(0, &[&run]);
    worker.freeze().await.leave().await;

    // Its `run` frame was under way when it stopped.
    let mut worker = host.connect(hello("idle", 1, &[])).await;
    host.abandon(&job("t", "e2"), &mut worker).await;
    worker.announce(0, &[]);
    worker.freeze().await.leave().await;

    assert_eq!(host.worker_ids().await, ["busy", "unannounced"]);
    let mut worker = host.connect(hello("new", 1, &[])).await;
    host.complete(&job("t", "e2"), &mut worker).await;
    assert_eq!(host.wait_reason(&job("s", "e1")).await, "worker busy still holds its job");
}

async fn a_lapse_after_the_deadline_is_a_timeout() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    let _bystander = host.connect(bystander()).await;
    let limited = Job { time: Duration::from_secs(10), ..job("s", "e1") };
    // This worker ends before the deadline, although its lease lapses after it.
    interrupt(&host, &limited, "early").await;

    let mut worker = host.connect(hello("w", 1, &[])).await;
    host.abandon(&limited, &mut worker).await;
    sleep(Duration::from_secs(9)).await;
    assert_eq!(host.hub.stalls(), []);
    sleep(LAPSE).await;
    let stalls = host.hub.stalls();
    assert_eq!(Vec::from_iter(stalls.iter().map(|it| (&*it.worker, it.event_id.clone()))), [("w", Some("e1".into()))]);
    let listed = host.hub.workers().await.expect("the store works").pop().expect("a worker");
    assert_eq!((&*listed.id, listed.running, listed.stalled, listed.is_connected), ("w", 1, 1, true));

    worker.disconnect().await;
    sleep(LAPSE).await;
    assert!(matches!(host.outcome(&limited).await, Outcome::TimedOut(_)));
}

async fn a_silent_worker_gets_no_job() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    let connection = host.connect(hello("w", 1, &[])).await.freeze().await;
    sleep(Duration::from_secs(7)).await;
    assert_eq!(host.slots(), 0);
    assert_eq!(host.wait_reason(&job("s", "e1")).await, "no worker on this host can take its type now");
    assert!(!host.hub.workers().await.expect("the store works")[0].is_connected);
    drop(connection);
    assert_eq!(host.hub.room().borrow().workers, 0);
}

async fn the_types_are_those_of_all_leases() {
    let (_, store) = in_memory();
    let (a, b) = (Host::start(&store), Host::start(&store));
    let refund = ["Shop.Refund".into(), "Refund".into()];
    assert!(a.hub.handles(&refund).await.expect("the store works"), "without a lease, the types are unknown");
    let _old = a.connect(hello("old", 1, &[])).await;
    assert!(!a.hub.handles(&refund).await.expect("the store works"));

    let new = b.connect(Hello { types: BTreeSet::from(["Refund".into()]), ..hello("new", 1, &[]) }).await;
    assert!(a.hub.handles(&refund).await.expect("the store works"));
    let reason = a.wait_reason(&Job { types: refund.to_vec(), ..job("s", "e1") }).await;
    assert_eq!(reason, "no worker on this host can take its type now");

    new.disconnect().await;
    sleep(LEASE / 2).await;
    assert!(a.hub.handles(&refund).await.expect("the store works"));
    sleep(LAPSE).await;
    assert!(!a.hub.handles(&refund).await.expect("the store works"));
    assert_eq!(**a.hub.types().borrow(), BTreeSet::from(["Order".into()]));
}

async fn an_invalid_hello_is_refused() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    for (hello, reason) in [
        (hello("a/b", 1, &[]), "`worker`"),
        (hello("w", 0, &[]), "`connection`"),
        (hello("w", 1, &[&"r".repeat(201)]), "`jobs`"),
        (Hello { concurrency: 10_001, ..hello("w", 1, &[]) }, "`concurrency`"),
    ] {
        let close = host.hub.connect(hello).await.err().expect("the hello is refused");
        assert!(close.reason().contains(reason), "{close:?}");
    }
    assert!(host.worker_ids().await.is_empty());
}

async fn an_erasure_reaches_late_results() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    let mut worker = host.connect(hello("w", 1, &[])).await;
    let unordered = Job { is_ordered: false, ..job("ada", "ada-1") };
    for (job, text) in [(unordered, "ada@example.com"), (job("bob", "bob-1"), "bob@example.com")] {
        let run = host.abandon(&job, &mut worker).await;
        worker.answer(&run, &format!(r#"{{"result":"failed","text":"{text}"}}"#));
        worker.expect_done(&run).await;
    }
    let running = host.abandon(&job("ada", "ada-2"), &mut worker).await;
    let mentions = async |text: &str| stored(&store, "").await.iter().any(|row| row.contains(text));

    let sessions = BTreeSet::from(["ada".into()]);
    erase_sessions(&*store, &sessions, &["other".into()]).await.expect("the store works");
    assert!(mentions("ada@").await);
    erase_sessions(&*store, &sessions, &[]).await.expect("the store works");
    assert!(!mentions("ada@").await && !mentions("\"ada").await);

    worker.expect_done(&running).await;
    worker.answer(&running, r#"{"result":"failed","text":"ada@example.com"}"#);
    worker.expect_done(&running).await;
    assert!(!mentions("ada@").await && mentions("bob@").await);
}

async fn the_sweep_removes_abandoned_holders() {
    let (_, store) = in_memory();
    let host = Host::start(&store);
    let mut worker = host.connect(hello("w", 1, &[])).await;
    let running = host.abandon(&job("s", "e1"), &mut worker).await;
    host.abandon(&job("t", "e2"), &mut worker).await;
    let _worker = host.connect(hello("w", 2, &[&running])).await;
    sleep(HOUR / 4).await;
    let jobs = stored(&store, "job/").await;
    assert!(matches!(&jobs[..], [job] if job.contains(&running)), "{jobs:?}");
}

async fn a_sessions_job_costs_one_write() {
    let (faulty, store) = in_memory();
    let host = Host::start(&store);
    let mut worker = host.connect(hello("w", 1, &[])).await;
    let before = faulty.faults().calls(Call::Write);
    for number in 0..100 {
        host.complete(&job("s", &format!("e{number}")), &mut worker).await;
        sleep(Duration::from_millis(5)).await;
    }
    until("the last record is deleted", async || stored(&store, "job/").await.is_empty()).await;
    assert_eq!(faulty.faults().calls(Call::Write) - before, 101);
}

async fn idle_workers_share_their_renewals() {
    let (faulty, store) = in_memory();
    let host = Host::start(&store);
    let mut workers = Vec::new();
    for number in 0..1_000 {
        workers.push(host.connect(hello(&format!("w{number}"), 1, &[])).await);
        sleep(Duration::from_millis(2)).await;
    }
    let before = faulty.faults().calls(Call::Write);
    sleep(LAPSE).await;
    let writes = faulty.faults().calls(Call::Write) - before;
    assert!(writes < 10_000 / 20, "10,000 renewals took {writes} writes");
    assert_eq!((host.worker_ids().await.len(), host.slots()), (1_000, 2_000));
}

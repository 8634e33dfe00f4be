//! Every way a run can end has its name, and a guest that produces it (spec 2, A65).

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use sprag_core::{
    ids::EndpointName,
    outcome::kind,
    run::{End, Version},
    time::Timestamp,
};
use sprag_runtime::{Handler, HandlerConfig, Interruption, Limits, RunInput, StateReader, Unavailable};

use crate::support::*;

fn short() -> Limits {
    Limits { time: Duration::from_millis(300), ..Limits::default() }
}

#[tokio::test]
async fn the_ends_a_handler_chooses() {
    let probe = probe();
    assert_eq!(run(&probe, "ok").await.end, End::Done);
    assert_eq!(run(&probe, "discard old news").await.end, End::Discard { reason: "old news".into() });
    assert_eq!(
        run(&probe, "handoff by hand").await.end,
        End::Handoff {
            reason: "by hand".into(),
            external_id: Some("job-1".into()),
            expected_by: Some(Timestamp(4_102_444_800_000)),
        }
    );
    assert_eq!(
        run(&probe, "transient later").await.end,
        End::Transient { text: "later".into(), retry_after: Some(Duration::from_millis(1_500)) }
    );
    let end = run(&probe, "failed no money").await.end;
    assert!(matches!(&end, End::Failed { retry_after: Some(after), .. } if *after == Duration::from_secs(2)));
    assert_eq!(failure(end), ("card-declined".into(), "no money".into()));
    assert_eq!(
        run(&probe, "dead-letter broken").await.end,
        End::DeadLetter { reason: "never".into(), text: "broken".into() }
    );
}

#[tokio::test]
async fn long_texts_are_cut_on_a_character() {
    let End::DeadLetter { reason, text } = run(&probe(), "dead-letter-long").await.end else { panic!("a dead letter") };
    assert_eq!((reason.chars().count(), text.chars().count()), (4_096, 4_096));
}

#[tokio::test]
async fn component_error_is_a_failure_without_a_kind() {
    assert_eq!(failure(run(&probe(), "failed-no-kind why").await.end), (kind::COMPONENT_ERROR.into(), "why".into()));
}

/// A64: as many as there are threads and two more, each stopped by its limit, while other tasks go on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeout_in_guest_code_stops_each_and_holds_nobody_up() {
    let spawn = |probe: &Arc<Handler>, body: &'static str| {
        let probe = probe.clone();
        tokio::spawn(async move { run(&probe, body).await })
    };
    // These spin for an hour, so nothing else can finish unless they yield.
    let probe = probe();
    let endless = [(); 4].map(|()| spawn(&probe, "spin"));
    until("all four have started", || probe.running() == 4).await;
    assert_eq!(spawn(&probe, "ok").await.unwrap().end, End::Done);
    let limited = probe_with(short());
    for run in [(); 4].map(|()| spawn(&limited, "spin")) {
        let output = run.await.unwrap();
        assert_eq!(failure(output.end).0, kind::TIMEOUT);
        assert!(output.took >= short().time, "{:?}", output.took);
    }
    for run in endless {
        run.abort();
        assert!(run.await.unwrap_err().is_cancelled());
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_in_a_host_call() {
    // The guest sleeps for an hour.
    let limits = Limits { time: Duration::from_secs(600), ..Limits::default() };
    let wasi = load(&runtime(), "wasi", HandlerConfig { limits, ..HandlerConfig::named("wasi") });
    let started = tokio::time::Instant::now();
    let (kind, text) = failure(run(&wasi, "sleep").await.end);
    assert_eq!(kind, kind::TIMEOUT);
    assert!(text.contains("600s"), "{text}");
    assert_eq!(started.elapsed().as_secs(), 600);
    assert_eq!(run(&wasi, "nap").await.end, End::Done);
}

/// A store whose first answers take so long; it owes the next one for ever.
struct Slow {
    answers: AtomicU32,
    each: Duration,
    first_read: OnceLock<Instant>,
}

#[sprag_macros::async_trait]
impl StateReader for Slow {
    async fn get(&self, _: &EndpointName, _: &str) -> Result<Option<(Bytes, Version)>, Unavailable> {
        self.first_read.get_or_init(Instant::now);
        if self.answers.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_err() {
            std::future::pending().await
        }
        tokio::time::sleep(self.each).await;
        Ok(None)
    }

    async fn scan(
        &self,
        _: &EndpointName,
        _: &str,
        _: Option<&str>,
        _: u32,
    ) -> Result<Vec<(String, Bytes, Version)>, Unavailable> {
        std::future::pending().await
    }
}

/// P22: the time went by in the store's silence, so that is what the run ended of; it is no failure of the event. Also when the store woke up just
/// before the end, and the run could not finish in what was left, whether it waited then or computed.
#[tokio::test]
async fn time_that_the_store_let_go_by_is_the_stores_fault() {
    let probe = probe_with(short());
    let almost_all = short().time - Duration::from_millis(10);
    for (answers, each, body) in
        [(0, Duration::ZERO, "get-many 2"), (1, almost_all, "get-many 2"), (1, almost_all, "get-then-spin a")]
    {
        let state = Arc::new(Slow { answers: answers.into(), each, first_read: OnceLock::new() });
        let started = Instant::now();
        let output = probe.run(RunInput { state: state.clone(), ..input(body) }).await;
        // The runtime uses the real clock here. If the process stalled before the read, the store is not at fault.
        if state.first_read.get().is_none_or(|read| *read > started + short().time / 2) {
            eprintln!("{body}: inconclusive, because the first read came late");
            continue;
        }
        assert_eq!(output.interruption, Some(Interruption::Store), "{body} after {answers} answers: {:?}", output.end);
        let End::Transient { text, .. } = &output.end else { panic!("{:?}", output.end) };
        assert!(text.contains("did not respond"), "{text}");
    }
}

/// A66.
#[tokio::test(start_paused = true)]
async fn memory_limit_whatever_the_guest_does_next() {
    let probe = probe();
    for body in ["alloc 128", "alloc-then-spin 128", "alloc-then-fail 128"] {
        let output = if body.contains("spin") { run_and_expire(&probe, body).await } else { run(&probe, body).await };
        let (kind, text) = failure(output.end);
        assert_eq!(kind, kind::MEMORY_LIMIT, "{body}: {text}");
        assert!(text.contains("64.0 MiB") && text.contains("limits.memory"), "{text}");
    }
    assert_eq!(run(&probe, "alloc 16").await.end, End::Discard { reason: (16 << 20).to_string() });
    assert_eq!(run(&probe, "alloc-and-cope 128").await.end, End::Discard { reason: "denied".into() });
    let roomy = probe_with(Limits { memory: 256 << 20, ..Limits::default() });
    assert_eq!(run(&roomy, "alloc 128").await.end, End::Discard { reason: (128 << 20).to_string() });
}

/// A67: the host's memory stays bounded whatever is sent.
#[tokio::test]
async fn output_limit_by_count_and_by_size() {
    let probe = probe_with(Limits { memory: 1 << 30, ..Limits::default() });
    run(&probe, "ok").await;
    let before = resident();
    for body in [
        if std::env::var_os("SPRAG_SOAK").is_some() { "publish-many 1000000" } else { "publish-many 150000" },
        "publish-huge 2000000",
        "publish-huge 536870912",
        "publish-properties 1001",
        "set-many 100000",
    ] {
        let output = run(&probe, body).await;
        let (kind, text) = failure(output.end);
        assert_eq!(kind, kind::OUTPUT_LIMIT, "{body}: {text}");
        assert!(output.unit.is_empty(), "nothing of it is left");
    }
    let more = resident().saturating_sub(before);
    assert!(more < 64 << 20, "{} MiB more than before", more >> 20);
    let output = run(&probe, "publish-many 1000").await;
    assert_eq!((output.end, output.unit.outgoing.len()), (End::Done, 1_000));
}

/// A67: handles are memory of the host too.
#[tokio::test]
async fn memory_limit_by_handles() {
    let (kind, text) = failure(run(&wasi(), "handles").await.end);
    assert_eq!(kind, kind::MEMORY_LIMIT, "{text}");
}

#[tokio::test]
async fn trap_names_the_panic() {
    let probe = probe();
    let (kind, text) = failure(run(&probe, "panic out of cheese").await.end);
    assert_eq!(kind, kind::TRAP);
    assert!(text.starts_with("panicked at") && text.contains("boom: out of cheese"), "{text}");
    let (kind, text) = failure(run(&probe, "unreachable").await.end);
    assert_eq!(kind, kind::TRAP);
    assert!(text.contains("unreachable"), "{text}");
    let (kind, text) = failure(run(&probe, "divide 0").await.end);
    assert!(kind == kind::TRAP && text.contains("divide by zero"), "{text}");
}

#[tokio::test]
async fn trap_names_what_stderr_said_and_an_exit() {
    let wasi = wasi();
    let (kind, text) = failure(run(&wasi, "stderr-trap Traceback: KeyError").await.end);
    assert!(kind == kind::TRAP && text.contains("Traceback: KeyError"), "{kind} {text}");
    let (kind, text) = failure(run(&wasi, "exit").await.end);
    assert!(kind == kind::TRAP && text.contains("exited with code 1"), "{kind} {text}");
}

#[tokio::test]
async fn trap_when_a_host_call_gets_what_is_no_text() {
    let (kind, text) = failure(run(&probe(), "publish-bad-utf8").await.end);
    assert!(kind == kind::TRAP && text.contains("utf-8"), "{kind} {text}");
}

#[tokio::test]
async fn stack_overflow() {
    let probe = probe();
    let (kind, text) = failure(run(&probe, "recurse").await.end);
    assert!(kind == kind::STACK_OVERFLOW && text.contains("in its memory"), "{kind} {text}");
    let (kind, text) = failure(run(&probe, "recurse-lightly").await.end);
    assert!(kind == kind::STACK_OVERFLOW && text.contains("limits.stack"), "{kind} {text}");
}

#[tokio::test]
async fn bad_result_when_a_text_is_none() {
    let (kind, text) = failure(run(&probe(), "bad-utf8").await.end);
    assert!(kind == kind::BAD_RESULT && text.contains("utf-8"), "{kind} {text}");
}

/// Results that point outside the memory, or name a case that is not there.
#[tokio::test]
async fn bad_result_when_the_result_breaks_the_contract() {
    let broken = load(&runtime(), "broken", HandlerConfig::named("broken"));
    assert_eq!(run(&broken, "ok").await.end, End::Done);
    for body in ["case", "inner-case", "outside", "unaligned", "long-text"] {
        let (kind, text) = failure(run(&broken, body).await.end);
        assert_eq!(kind, kind::BAD_RESULT, "{body}: {text}");
    }
}

/// A63: a trap after the result is a trap too.
#[tokio::test]
async fn trap_in_post_return() {
    let broken = load(&runtime(), "broken", HandlerConfig::named("broken"));
    assert_eq!(failure(run(&broken, "post-return").await.end).0, kind::TRAP);
}

#[tokio::test]
async fn host_capability_when_a_granted_folder_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let granted = sprag_runtime::Folder { path: folder.path().join("data"), guest: "/data".into(), write: true };
    std::fs::create_dir(&granted.path).unwrap();
    let path = granted.path.clone();
    let wasi = load(&runtime(), "wasi", HandlerConfig { folders: vec![granted], ..HandlerConfig::named("wasi") });
    assert_eq!(run(&wasi, "write file.txt").await.end, End::Done);
    std::fs::remove_dir_all(&path).unwrap();
    let (kind, text) = failure(run(&wasi, "read file.txt").await.end);
    assert_eq!(kind, kind::HOST_CAPABILITY);
    assert!(text.contains("data"), "{text}");
}

/// P6.
#[tokio::test]
async fn a_guest_cannot_hide_an_outage() {
    let probe = probe();
    for body in ["get k", "get-hide k", "state ?k", "scan-limit 10"] {
        let state = Arc::new(Map { down: true, ..Map::default() });
        let output = probe.run(sprag_runtime::RunInput { state, ..input(body) }).await;
        let End::Transient { text, .. } = output.end else { panic!("{body}: {:?}", output.end) };
        assert!(text.contains("the store is away"), "{text}");
        assert!(output.unit.is_empty());
    }
}

/// P3: what a failed run sent and wrote is dropped.
#[tokio::test]
async fn a_failure_leaves_nothing() {
    let probe = probe();
    let output = run(&probe, "publish-and-fail out").await;
    assert_eq!(failure(output.end).0, "after-publish");
    assert!(output.unit.is_empty());
}

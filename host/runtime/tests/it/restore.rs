//! Instances are restored after a run, and keep nothing from it.

use std::sync::Arc;

use serde_json::{Value, json};
use sprag_core::{message::Body, run::End};
use sprag_runtime::{Handler, HandlerConfig, Limits, RunInput, RunOutput};

use crate::{http, support::*};

/// Small components are restored from Linux 6.7 on, and use the pool on older kernels.
#[track_caller]
fn assert_restored(handler: &Handler) {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split(['.', '-']).take(2).map(|part| part.trim().parse().unwrap()).collect();
    if version[..] >= [6, 7][..] {
        assert_eq!(handler.restored_instances(), 1);
    }
}

pub(crate) fn conformance(language: &str, grants: &[String]) -> Arc<Handler> {
    conformance_ignoring(language, grants, &[])
}

/// The handler can catch these refusals, and so report the errors that it gets for them.
pub(crate) fn conformance_ignoring(language: &str, grants: &[String], refusals: &[&str]) -> Arc<Handler> {
    let ignore_refusals = refusals.iter().map(ToString::to_string).collect();
    let file = format!("{}/../../guests/out/conformance-{language}.wasm", env!("CARGO_MANIFEST_DIR"));
    let config = HandlerConfig { config: Some([].into()), ignore_refusals, ..http::with(grants, Limits::default()) };
    runtime().load(&std::fs::read(file).unwrap(), untimed(config), |_| {}).unwrap()
}

async fn run_steps(handler: &Handler, steps: Value) -> RunOutput {
    let command = json!({"steps": steps, "report": "reports"}).to_string();
    handler.run(RunInput { event_type: "Conformance".into(), ..input(&command) }).await
}

/// Runs steps of the conformance handler, and returns their results.
pub(crate) async fn results(handler: &Handler, steps: Value) -> Value {
    let output = run_steps(handler, steps).await;
    assert_eq!(output.end, End::Done);
    let Body::Data(report) = &output.unit.outgoing[0].message.body else { panic!("the report has no body") };
    serde_json::from_slice::<Value>(report).unwrap()["results"].take()
}

#[tokio::test]
async fn rust_and_c_instances_are_restored() {
    for language in ["rust", "c"] {
        let handler = conformance(language, &["http:unused.invalid".into()]);
        for _ in 0..3 {
            assert_eq!(results(&handler, json!([{"op": "state-get", "key": "a"}])).await, json!([{"ok": null}]));
            assert_restored(&handler);
        }
    }
}

#[tokio::test]
async fn growth_does_not_count_against_the_next_runs_memory_limit() {
    let probe = probe_with(Limits { memory: 16 << 20, ..Limits::default() });
    for (body, expected) in [("alloc-and-cope 10", "given"), ("alloc-and-cope 20", "denied"), ("runs", "1")].repeat(2) {
        assert_eq!(said(&probe, input(body)).await, expected);
        assert_restored(&probe);
    }
}

#[tokio::test]
async fn the_snapshot_does_not_count_against_a_runs_memory_limit() {
    let handler = conformance("javascript", &["http:unused.invalid".into()]);
    let size = Limits::default().memory - (4 << 20);
    let steps = json!([{"op": "eval", "code": format!("return new ArrayBuffer({size}).byteLength")}]);
    for _ in 0..2 {
        assert_eq!(results(&handler, steps.clone()).await, json!([size]));
    }
}

#[tokio::test]
async fn instances_that_printed_or_waited_are_restored() {
    let (log, wasi) = (log(), wasi());
    for body in ["stdout first", "nap", "stdout second"] {
        assert_eq!(run(&wasi, body).await.end, End::Done);
        assert_restored(&wasi);
    }
    assert_eq!(["first", "second"].map(|text| log.lines_with(text).len()), [1, 1]);
}

#[tokio::test]
async fn a_restore_closes_a_leaked_response() {
    let server = http::Server::start().await;
    let handler = http::handler(&[server.grant("127.0.0.1")]);
    for _ in 0..2 {
        assert_eq!(said(&handler, input(&format!("leave {}", server.url("/half")))).await, "left");
        assert_restored(&handler);
        tokio::time::timeout(HANG_GUARD, server.left.notified()).await.expect("its connection is closed");
    }
    assert_eq!(said(&handler, input(&format!("get {}", server.url("/text")))).await, "200 \"hello\"");
}

#[tokio::test]
async fn javascript_is_restored_after_printing_timers_and_http() {
    let server = http::Server::start().await;
    let handler = conformance("javascript", &[server.grant("127.0.0.1")]);
    let steps = json!([
        {"op": "eval", "code": "console.log('printed'); return globalThis.runs = (globalThis.runs ?? 0) + 1"},
        {"op": "http-json", "url": server.url("/text")},
    ]);
    for _ in 0..3 {
        assert_eq!(results(&handler, steps.clone()).await, json!([1, "hello"]));
        assert_eq!(handler.restored_instances(), 1);
        // This case awaits a timer.
        said(&handler, RunInput { event_type: "Conformance".into(), ..input(r#"{"async": "handled"}"#) }).await;
        assert_eq!(handler.restored_instances(), 1);
    }
}

#[tokio::test]
async fn handles_of_the_previous_run_are_gone_and_do_not_affect_numbering() {
    let handler = conformance("python", &["http:unused.invalid".into()]);
    let import = "from wit_world.imports.wasi_http_types import Fields";
    let eval = |code: &str| json!([{"op": "eval", "code": format!("{import}\n{code}")}]);
    // Leaks standard output and every other header list, and frees the rest out of order.
    let leak = eval(
        "import sys\nprint('printed', flush=True)\nfields = [Fields.from_list([]) for _ in range(9)]\n\
         sys.leaked = fields[::2]\nreturn [field.handle for field in fields]",
    );
    let handles = results(&handler, leak.clone()).await;
    assert_eq!(handler.restored_instances(), 1);
    assert_eq!(results(&handler, leak).await, handles);

    let leaked = &handles[0][8];
    let guess = eval(&format!("fields = Fields.__new__(Fields)\nfields.handle = {leaked}\nfields.entries()"));
    let (_, text) = failure(run_steps(&handler, guess).await.end);
    assert!(text.contains(&format!("unknown handle index {leaked}")), "{text}");
}

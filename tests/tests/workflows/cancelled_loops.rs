//! A loop that catches every error and retries its step fails soon after its cancellation, in each language.

use serde_json::{Value, json};
use sprag_tests::host::until_unless_stalled;

use super::fixture::{Engine, JAVASCRIPT, PYTHON, Project, RUST, answer, count, go, sprag, start};

/// Waits, then ignores the errors of this many steps, and finally compensates.
fn ignore_errors(rounds: u32) -> Value {
    let ignore = |node: Value| json!({ "try": node, "catch": { "seq": [] } });
    let pay = json!({ "repeat": rounds, "do": ignore(json!({ "step": "pay", "count": "paid" })) });
    json!({ "seq": [ignore(go()), pay, { "step": "refund", "count": "refunded", "cancellable": false }] })
}

fn only_an_endless_loop_fails(engine: Engine, component: &str) {
    let project = Project::new(engine, component, "");
    let host = project.run();
    start(&host, &[("endless", ignore_errors(u32::MAX)), ("finite", ignore_errors(20))]);
    for session in ["endless", "finite"] {
        sprag(&project, &format!("workflows cancel --session {session} --reason test --yes")).done();
    }
    assert_eq!(answer(&host, "finite").status, 200);
    let runs = || host.metric("sprag_runs_total") as usize;
    let find_failure = || host.items("/api/workflows?session=endless&status=failed").pop();
    let error = &until_unless_stalled("the endless loop has failed", runs, find_failure)["error"];
    assert_eq!(error["kind"], "workflow-limit");
    let text = error["text"].as_str().expect("an error has a text");
    assert!(text.contains("after 1000 cancelled operations in a row, it opened `step pay`"), "{text}");

    sprag(&project, "workflows cancel --session endless --force --reason test --yes").done();
    assert_ne!(answer(&host, "endless").status, 200);
    assert_eq!([count(&host, "paid"), count(&host, "refunded")], [0, 1]);
}

#[test]
fn in_javascript() {
    only_an_endless_loop_fails(Engine::Embedded, JAVASCRIPT);
}

#[test]
fn in_rust_on_postgresql() {
    only_an_endless_loop_fails(Engine::Postgres, RUST);
}

mod variants {
    use super::*;

    #[test]
    fn in_python() {
        only_an_endless_loop_fails(Engine::Embedded, PYTHON);
    }
}

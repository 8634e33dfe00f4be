//! Ordinary code and ordinary mistakes in each language. The cases are in `cases/LANGUAGE.txt`.
//!
//! A case is a paragraph: code for the `eval` step (or `command JSON`, or `async CODE`), then a line with `=> ` and a
//! text that the run's summary must contain. `SERVER` stands for the test's HTTP server.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use sprag_core::message::{Body, Value};
use sprag_core::run::End;
use sprag_runtime::RunOutput;

use super::Guest;

pub(super) async fn check(guest: &Guest, language: &str, server: SocketAddr) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/conformance/cases/{language}.txt"));
    let cases = std::fs::read_to_string(file).unwrap().replace("SERVER", &format!("http://{server}"));
    let mut wrong = Vec::new();
    for case in cases.trim().split("\n\n") {
        let (code, expected) = case.split_once("\n=> ").unwrap();
        let mut input = guest.input(match code.split_once(' ') {
            Some(("command", command)) => serde_json::from_str(command).unwrap(),
            Some(("async", code)) => json!({ "async": code }),
            _ => json!({ "steps": [{ "op": "eval", "code": code }], "report": "reports" }),
        });
        // A reserved name that a producer may set, for the cases that forward the received properties.
        Arc::make_mut(&mut input.message).set_property("RetryCount", Value::Int(0));
        let summary = summarize(&guest.handler.run(input).await);
        if !summary.contains(expected) {
            wrong.push(format!("{case}\ngot: {summary}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    random_numbers_differ_between_messages(guest, language).await;
}

/// Every message starts from the same snapshot, which must not include a generator's state.
async fn random_numbers_differ_between_messages(guest: &Guest, language: &str) {
    let code = match language {
        "javascript" => "return Math.random()",
        "python" => "import random\nreturn random.random()",
        _ => return,
    };
    let input = guest.input(json!({ "steps": [{ "op": "eval", "code": code }], "report": "reports" }));
    assert_ne!(guest.results(input.clone()).await, guest.results(input).await);
}

/// The failure, or else session and body of each published message.
fn summarize(output: &RunOutput) -> String {
    let published = output.unit.outgoing.iter().map(|outgoing| {
        let message = &outgoing.message;
        let Body::Data(body) = &message.body else { panic!("{:?}", message.body) };
        let time = message.scheduled_for.map(|time| format!(" at {time}")).unwrap_or_default();
        format!("{} {}{time}", message.session_id.as_ref().unwrap(), String::from_utf8_lossy(body))
    });
    match &output.end {
        End::Done => published.collect::<Vec<_>>().join("; "),
        End::Failed { failure, .. } => format!("{}: {}", failure.kind, failure.text),
        other => format!("{other:?}"),
    }
}

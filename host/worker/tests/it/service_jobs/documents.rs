//! The CloudEvent that a job gets, and the limits on its result.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use sprag_core::{
    message::{self, Message},
    run::End,
};
use sprag_runtime::{Anywhere, Cause, RunInput, RunOutput, Service};

use super::fixture::service_config;

fn apply(result: impl AsRef<[u8]>, cause: Option<Cause>) -> RunOutput {
    let input = RunInput { destinations: Arc::new(Anywhere), max_body: 1 << 20, ..RunInput::default() };
    Service::new(service_config()).apply(input, result, cause, Duration::ZERO)
}

#[track_caller]
fn assert_fails(result: &str, kind: &str, text: &str) {
    let output = apply(result, None);
    assert!(output.is_in_doubt && output.unit.outgoing.is_empty());
    let End::Failed { failure, .. } = output.end else { panic!("{:?}", output.end) };
    assert!(failure.kind == kind && failure.text.contains(text), "{failure:?}");
}

fn publishing(message: &str, count: usize) -> String {
    format!(r#"{{"result":"done","publish":[{}]}}"#, vec![message; count].join(","))
}

/// CloudEvents 1.0, "Type System": a string has no U+0000 to U+001F, no U+007F to U+009F, and no noncharacter.
#[test]
fn no_attribute_has_a_forbidden_character() {
    let value = "a\u{85}\u{7f}\n\u{fffe}\u{1ffff}é";
    let mut message =
        Message { subject: Some("two\nlines".into()), correlation_id: Some("c\u{fdd0}".into()), ..Message::default() };
    message.set_property("note", message::Value::string(value));
    let input = RunInput { message: Arc::new(message), session: Some("s\u{85}".into()), ..RunInput::default() };
    let event: Value =
        serde_json::from_slice(&Service::event(&input, &[], &"key".into(), "digest")).expect("it is JSON");
    assert_eq!(event["subject"], "two%0Alines");
    assert_eq!(event["correlationid"], "c%EF%B7%90");
    assert_eq!(event["spragsession"], "s%C2%85");
    let properties = event["spragproperties"].as_str().expect("it is a string");
    assert_eq!(properties, r#"{"note":"a\u0085\u007f\n\ufffe\ud83f\udfffé"}"#);
    assert_eq!(serde_json::from_str::<Value>(properties).expect("it is JSON"), json!({ "note": value }));
}

#[test]
fn messages_are_counted_before_they_are_read() {
    let limit = Service::new(service_config()).max_messages();
    assert_eq!(apply(publishing(r#"{"entity":"out","type":"T"}"#, limit), None).unit.outgoing.len(), limit);
    // Reading the first would find it invalid.
    assert_fails(&publishing("{}", 100_000), "output-limit", "(limits.outgoing)");
}

#[test]
fn a_messages_properties_are_bounded() {
    let with =
        |properties: &str| publishing(&format!(r#"{{"entity":"out","type":"T","properties":{{{properties}}}}}"#), 1);
    let many = Vec::from_iter((0..1_001).map(|number| format!(r#""p{number}":0"#)));
    assert_eq!(apply(with(&many[1..].join(",")), None).end, End::Done);
    assert_fails(&with(&many.join(",")), "service-response", "more than 1000 properties");
    assert_fails(&with(r#""p": [0]"#), "service-response", "is a list or an object");
}

#[test]
fn too_many_bytes_name_their_own_limit() {
    let message = format!(r#"{{"entity":"out","type":"T","text":"{}"}}"#, "x".repeat(1_000_000));
    assert_fails(&publishing(&message, 17), "output-limit", "(limits.outgoing_bytes)");
}

#[test]
fn a_unix_time_as_a_delay_is_limited_to_a_day() {
    for result in ["transient", "failed"] {
        let output = apply(json!({ "result": result, "retry_after_ms": 1_799_055_000_131_u64 }).to_string(), None);
        let (End::Transient { retry_after, .. } | End::Failed { retry_after, .. }) = output.end else {
            panic!("{:?}", output.end)
        };
        assert_eq!(retry_after, Some(Duration::from_secs(86_400)));
    }
}

#[test]
fn after_the_deadline_only_a_success_counts() {
    assert_eq!(apply(r#"{"result":"done"}"#, Some(Cause::Timeout)).end, End::Done);
    for result in ["failed", "transient", "dead-letter"] {
        let output = apply(json!({ "result": result }).to_string(), Some(Cause::Timeout));
        assert!(matches!(&output.end, End::Failed { failure, .. } if failure.kind == "timeout"), "{:?}", output.end);
        assert!(output.is_in_doubt);
    }
}

#[test]
fn a_long_stack_trace_keeps_both_ends() {
    let stack = Vec::from_iter((0..10_000).map(|number| format!("at frame{number}"))).join("\n");
    let output = apply(json!({ "result": "failed", "stack": stack }).to_string(), None);
    let log = output.unit.log_tail.expect("the stack is kept");
    assert!(["at frame0\n", "lines omitted", "at frame9999"].iter().all(|part| log.contains(part)), "{log}");
}

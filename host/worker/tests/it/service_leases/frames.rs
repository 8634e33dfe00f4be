//! The frames' text, as `docs/reference/service-protocol.md` defines it.

use std::time::Duration;

use serde_json::{Value, json};
use sprag_core::time::Timestamp;
use sprag_worker::services::{Cause, Close, Hello, HostFrame, JobResult, WorkerFrame};

use super::fixture::{LIMITS, hello};

fn parse(text: &str) -> Result<WorkerFrame, Close> {
    WorkerFrame::parse(text.to_owned().into())
}

#[test]
fn a_workers_frames_are_read() {
    let text = r#"{"frame":"hello","protocol":1,"worker":"k3J9x","connection":1,"name":"web-1:4711",
        "types":["Order"],"concurrency":2,"jobs":["r1"],"later":true}"#;
    let expected = Hello { name: Some("web-1:4711".to_owned()), ..hello("k3J9x", 1, &["r1"]) };
    assert_eq!(parse(text), Ok(WorkerFrame::Hello(expected)));

    let from_go =
        r#"{"frame":"hello","protocol":1,"worker":"w","connection":3,"types":["Order"],"concurrency":2,"jobs":null}"#;
    assert_eq!(parse(from_go), Ok(WorkerFrame::Hello(hello("w", 3, &[]))));

    let text =
        r#"{"result":{"result":"failed","n":1e400},"frame":"result","run":"r1","repeat":true,"cause":"after-commit"}"#;
    let body = r#"{"result":"failed","n":1e400}"#.into();
    let result = JobResult { body, is_repeat: true, cause: Some(Cause::AfterCommit) };
    assert_eq!(parse(text), Ok(WorkerFrame::Result { run: "r1".to_owned(), result }));
}

#[test]
fn a_broken_frame_is_refused_with_its_reason() {
    let long_name = format!(r#"{{"frame":"{}"}}"#, "é".repeat(500));
    for (text, reason) in [
        ("[", "invalid frame"),
        (&long_name, "unknown variant"),
        (r#"{"frame":"hello","protocol":2}"#, r#""protocol": 1"#),
        (r#"{"frame":"hello","protocol":1,"worker":"w","connection":1,"types":[],"concurrency":1}"#, "`jobs`"),
        (r#"{"frame":"result","run":"r1"}"#, "needs `result`"),
        (r#"{"frame":"result","run":"r1","result":{},"cause":"boredom"}"#, "unknown variant"),
    ] {
        let close = parse(text).expect_err(text);
        assert_eq!(close.code(), 1008);
        assert!(close.reason().contains(reason) && close.reason().len() <= 123, "{close:?}");
    }
}

#[test]
fn the_hosts_frames_are_written() {
    let encode = |frame: HostFrame| serde_json::from_str::<Value>(&frame.encode()).expect("it is JSON");
    assert_eq!(
        encode(HostFrame::Welcome { lease: Duration::from_secs(15), limits: LIMITS, destinations: None }),
        json!({
            "frame": "welcome", "protocol": 1, "lease_ms": 15_000,
            "max_run_bytes": 8_000_000, "max_result_bytes": 51_380_224, "max_messages": 1_000,
        })
    );
    let (types, time) = (vec!["Shop.\"Paid\"".into(), "Paid".into()], Duration::from_secs(300));
    assert_eq!(
        encode(HostFrame::Run {
            run: "r1".to_owned(),
            types,
            time,
            keep_since: Timestamp(7),
            event: r#"{"id":"e"}"#.into()
        }),
        json!({
            "frame": "run", "run": "r1", "types": ["Shop.\"Paid\"", "Paid"],
            "time_ms": 300_000, "keep_since_ms": 7, "event": { "id": "e" },
        })
    );
    assert_eq!(encode(HostFrame::Done { run: "r\"1".to_owned() }), json!({ "frame": "done", "run": "r\"1" }));
}

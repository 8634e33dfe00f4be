//! Senders' text in the log.

use serde_json::{Value, json};
use sprag_tests::host::Place;

use super::{CONFIG, wait_for_log};

const EVENT_ID: &str = "a\nFORGED\r\0\u{1b}[2J\u{9b}\u{2028}\u{202e} outcome=\"x\" é";

fn log_line(format: &str) -> String {
    let place = Place::new(CONFIG, &[("test-probe", "probe")]);
    let mut host = place.spawn(&["run", "--log", format]);
    host.ready();
    let headers = json!({ "EventId": EVENT_ID });
    host.send("work", &[json!({ "id": "1", "session": "s", "type": "probe", "body": "ok", "headers": headers })]);
    wait_for_log(&host, "completed");
    let log = host.log();
    assert!(!log.contains(['\r', '\0', '\u{1b}', '\u{9b}', '\u{2028}', '\u{202e}']), "{log:?}");
    log.lines().find(|line| line.contains("completed")).unwrap().to_owned()
}

#[test]
fn the_human_log_quotes_and_escapes_an_id() {
    let line = log_line("human");
    assert!(line.contains(r#" event="a\nFORGED\r\0\u{1b}[2J\u{9b}\u{2028}\u{202e} outcome=\"x\" é" "#), "{line}");
}

#[test]
fn the_json_log_preserves_an_id() {
    assert_eq!(serde_json::from_str::<Value>(&log_line("json")).unwrap()["event"], EVENT_ID);
}

//! A running host whose handler files, secrets and certificates change.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

mod blocked_io;
mod handlers;
mod log;
mod secrets;

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, until};

/// An endpoint without a `handlers` list. `[host]` comes last, so that a test can add keys to it.
const CONFIG: &str = r#"
[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = false
concurrency = 32

[handler.probe]
limits.time = "1h"
grant = ["state"]
config = {}

[host]
console = "127.0.0.1:0"
"#;

fn message(id: &str, event_type: &str, body: &str) -> Value {
    json!({ "id": id, "session": id, "type": event_type, "body": body })
}

/// Waits until `/readyz` has this status and mentions `text`.
fn wait_for_health(host: &mut Host, status: u16, text: &str) {
    until(&format!("/readyz is {status} with {text:?}"), PATIENCE, || {
        assert_eq!(host.ended(), None, "{}", host.log());
        let answer = host.found().then(|| host.api().get("/readyz"))?.ok()?;
        // `/readyz` is cached, and can still show an earlier occurrence of the same condition.
        let current = host.api().get("/api/health").ok()?.json;
        let agrees = current["ready"] == (status == 200) && current.to_string().contains(text);
        (agrees && answer.status == status && answer.json.to_string().contains(text)).then_some(())
    });
}

fn wait_for_log(host: &Host, text: &str) {
    until(&format!("the log has {text:?}"), PATIENCE, || host.log().contains(text).then_some(()));
}

//! Session state, through each SDK.

use std::time::Duration;

use serde_json::{Value as Json, json};
use sprag_runtime::RunOutput;

use super::{Guest, results};

const SESSION: &str = "a/b%2F";
const PREFIX: &str = "$session/a%2Fb%252F/";

pub(super) async fn check(guest: &Guest) {
    operations_use_the_sessions_prefix(guest).await;
    the_prefix_counts_towards_the_key_limit(guest).await;
    a_message_without_a_session_is_refused(guest).await;
}

async fn run(guest: &Guest, session: Option<&str>, steps: &[Json]) -> RunOutput {
    let mut input = guest.input(json!({ "steps": steps, "report": "reports" }));
    input.session = session.map(Into::into);
    guest.handler.run(input).await
}

fn set(key: &str) -> Json {
    json!({ "op": "state-set", "session": true, "key": key, "value": "1" })
}

fn scan(after: Option<&str>, limit: u32) -> Json {
    json!({ "op": "state-scan", "session": true, "prefix": "", "after": after, "limit": limit })
}

async fn operations_use_the_sessions_prefix(guest: &Guest) {
    let steps = [
        set("a"),
        json!({ "op": "state-set", "session": true, "key": "b", "value": "2", "ttl": 5000 }),
        json!({ "op": "state-cas", "session": true, "key": "a", "expected": "1", "value": "3" }),
        json!({ "op": "state-delete", "session": true, "key": "c" }),
        json!({ "op": "state-get", "session": true, "key": "a" }),
        scan(None, 1),
        // The shared keys under `seed/` sort after the session's.
        scan(Some("a"), 10),
    ];
    let output = run(guest, Some(SESSION), &steps).await;
    let expected =
        [Json::Null, Json::Null, json!(true), Json::Null, json!("3"), json!([["a", "3"]]), json!([["b", "2"]])];
    assert_eq!(results(&output), expected.map(|value| json!({ "ok": value })));
    let writes: Vec<_> = output
        .unit
        .writes
        .iter()
        .filter(|write| write.value.is_some())
        .map(|write| (write.key.strip_prefix(PREFIX), write.ttl))
        .collect();
    assert_eq!(writes, [(Some("a"), None), (Some("b"), Some(Duration::from_secs(5)))]);
}

async fn the_prefix_counts_towards_the_key_limit(guest: &Guest) {
    let longest = "k".repeat(1024 - PREFIX.len());
    let output = run(guest, Some(SESSION), &[set(&longest), set(&format!("{longest}k")), set("")]).await;
    assert_eq!(results(&output), [json!({ "ok": null }), json!({ "error": "invalid" }), json!({ "error": "invalid" })]);
}

async fn a_message_without_a_session_is_refused(guest: &Guest) {
    let output = run(guest, None, &[set("a"), scan(None, 10)]).await;
    assert_eq!(results(&output), [json!({ "error": "invalid" }), json!({ "error": "invalid" })]);
    assert!(output.unit.writes.is_empty(), "{output:?}");
}

//! Requests that change something, and their audit entries.

use std::thread;

use serde_json::json;
use sprag_tests::host::{PATIENCE, until};

use super::{FUTURE, Fixture, TRACE_ID, message, text};

#[test]
fn actions_are_audited_with_the_tokens_name_and_the_reason() {
    let fixture = Fixture::populated();
    let owner = &fixture.owner;
    let bob = owner.create_token("bob", "owner", None);
    let number = |listing: &str| owner.items(&format!("/api/{listing}"))[0]["sequence_number"].clone();
    for (path, mut body) in [
        ("send", json!({ "entity": "tally", "messages": [{}] })),
        ("scheduled/cancel", json!({ "entity": "parcels", "sequence_number": number("scheduled?entity=parcels") })),
        ("dead-letters/drop", json!({ "entity": "parcels", "sequence_numbers": [number("dead-letters?type=Parcel")] })),
        ("dead-letters/replay", json!({ "entity": "orders", "all": true })),
        ("inbox/purge", json!({ "endpoint": "billing", "before": FUTURE })),
        ("storage/purge", json!({})),
        ("events/failed/resubmit", json!({ "to": "shipping" })),
        ("events/shop%2Fbilling%2317/skip?wait=60s", json!({})),
        ("endpoints/billing/pause", json!({})),
        ("endpoints/billing/resume", json!({})),
    ] {
        body["reason"] = json!(path);
        bob.post(&format!("/api/{path}"), body).expect(200);
        until(&format!("{path} is audited"), PATIENCE, || {
            owner.items("/api/audit?by=bob").into_iter().find(|entry| entry["reason"] == path)
        });
    }
    fixture.host.outcome("shop%2Fbilling%2317", "skipped");
    fixture.host.outcome("failed?endpoint=shipping", "failed");
    for listing in
        ["scheduled?entity=parcels", "dead-letters?entity=parcels", "inbox?endpoint=billing&message_id=twice"]
    {
        assert!(owner.items(&format!("/api/{listing}")).is_empty(), "{listing}");
    }
}

#[test]
fn an_action_can_be_awaited_until_the_host_stops() {
    let Fixture { host, owner, place: _place } = Fixture::populated();
    // Actions stay open while their endpoint is paused.
    let pause = || owner.post("/api/endpoints/billing/pause", json!({ "reason": "r" })).expect(200);
    assert_eq!(pause()["state"], "paused");
    let edit = json!({ "body": "never+1", "headers": { "tenant": "acme" } });
    let accepted = owner.post("/api/events/failed/resubmit", edit);
    let location = accepted.header("location");
    assert_eq!((accepted.status, location), (202, &*format!("/api/actions/{}", accepted.body["id"])));
    assert_eq!(owner.get(location).expect(200)["state"], "open");
    assert_eq!(owner.post("/api/endpoints/billing/resume", json!({})).expect(200)["state"], "running");
    assert_eq!(owner.get(&format!("{location}?wait=60s")).expect(200)["state"], "applied");
    let edited = &host.get("/api/events/failed")["message"];
    assert_eq!([&edited["body"], &edited["headers"]["tenant"]], ["never+1", "acme"]);

    pause();
    let waiting = thread::spawn(move || owner.post("/api/events/dead-1/resubmit?wait=60s", json!({})));
    let is_open = || !host.get("/api/events/dead-1")["open_action"].is_null();
    until("the request is waiting", PATIENCE, || is_open().then_some(()));
    assert_eq!(host.stop(), Some(0));
    assert_eq!(waiting.join().unwrap().expect(202)["state"], "open");
}

#[test]
fn a_send_adopts_only_a_valid_trace_context() {
    let fixture = Fixture::empty();
    let valid = format!("00-{TRACE_ID}-b7ad6b7169203331-01");
    for (id, context, trace) in [("valid", &*valid, json!(TRACE_ID)), ("invalid", "what-ever", json!(null))] {
        let send = json!({ "entity": "orders", "messages": [message(id, id, "Order", "never")] });
        fixture.owner.with("traceparent", context).post("/api/send", send).expect(200);
        assert_eq!(fixture.host.outcome(id, "failed")["trace_id"], trace);
    }
}

#[test]
fn a_failed_audit_write_is_reported_with_the_success() {
    let Fixture { host, place, .. } = Fixture::empty();
    assert_eq!(host.stop(), Some(0));
    let trigger = "CREATE TRIGGER fail BEFORE INSERT ON audit BEGIN SELECT raise(ABORT, 'no\naudit'); END";
    rusqlite::Connection::open(place.database()).unwrap().execute_batch(trigger).unwrap();
    let fixture = Fixture::start(place);
    for (path, body) in [
        ("/api/inbox/purge", json!({ "endpoint": "billing", "before": FUTURE })),
        ("/api/send", json!({ "entity": "tally", "messages": [{ "body": "x".repeat(600_000) }], "reason": "r" })),
    ] {
        let done = fixture.owner.post(path, body).expect(200);
        assert!(text(&done["audit_error"]).ends_with("no\naudit"), "{done}");
    }
    // The message above makes the backup longer than one chunk.
    let (head, mut body) = fixture.owner.open("GET", "/api/backup", b"").into_parts();
    let backup = body.read_to_vec().unwrap();
    assert!(backup.starts_with(b"SQLite format 3\0") && backup.len() > 600_000);
    assert_eq!(head.headers["content-length"], backup.len().to_string());
    assert_eq!(head.headers["content-type"], "application/octet-stream");
    assert!(head.headers["sprag-audit-error"].to_str().unwrap().ends_with("no audit"), "{head:?}");
}

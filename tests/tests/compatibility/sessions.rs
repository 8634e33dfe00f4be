//! The blocked sessions that `messages.jsonl` left in every release's data.

use serde_json::json;
use sprag_tests::host::{Host, PATIENCE, Place, until};

use super::fixtures::{Release, fixture};

/// Each session has four messages: the first is completed, the second blocks the session, and two are parked.
const SESSIONS: [&str; 5] = ["plain", "cloudevent", "nservicebus", "handoff", "retry"];

fn event_id(release: Release, session: &str, number: u32) -> String {
    // Releases after 0.1.0 detect this format and use the id in its envelope.
    if session == "nservicebus" && release != Release::V0_1 {
        format!("00000000-0000-4000-8000-{number:012}")
    } else {
        format!("{session}-{number}")
    }
}

/// Waits until the handler has stored exactly these labels for the session.
pub(super) fn wait_for_labels(host: &Host, session: &str, labels: &[&str]) {
    let expected = json!(labels).to_string();
    until(&format!("session {session} has the labels {expected}"), PATIENCE, || {
        let keys = host.items(&format!("/api/state?endpoint=orders&prefix={session}"));
        keys.iter().any(|key| key["preview"] == expected).then_some(())
    });
}

/// Checks the recorded outcomes, then resolves every block.
pub(super) fn drain(release: Release, place: &Place, host: &Host) {
    let event = |session: &str, number: u32| host.get(&format!("/api/events/{}", event_id(release, session, number)));
    // The retry is overdue, so its session drains without an operator.
    for session in SESSIONS.into_iter().filter(|session| *session != "retry") {
        let blocker = event_id(release, session, 2);
        let (blocked, command) = match session {
            "handoff" => ("handoff", vec!["handoff", "complete", &blocker, "--no-wait"]),
            _ => ("failed", vec!["resubmit", &blocker, "--no-wait"]),
        };
        let outcomes = [1, 2, 3, 4].map(|number| event(session, number)["outcome"].clone());
        assert_eq!(outcomes, ["completed", blocked, "deferred", "deferred"], "{session}");
        place.sprag(&command).done();
    }
    for session in SESSIONS {
        for number in 2..=4 {
            host.outcome(&event_id(release, session, number), "completed");
        }
        // With a separate store, an outcome is visible before the broker has settled its message.
        for listing in
            [format!("/api/parked?session={session}"), format!("/api/sessions?blocked=true&session={session}")]
        {
            until(&format!("{listing} is empty"), PATIENCE, || host.items(&listing).is_empty().then_some(()));
        }
    }
    assert_eq!(event("retry", 2)["attempts"], 2);
    assert_eq!(host.get("/api/events/unsupported-1")["outcome"], "unsupported");
}

/// After `drain`, every message is a duplicate, whichever version completed it.
pub(super) fn check_duplicates_and_state(release: Release, place: &Place, host: &Host) {
    place.sprag(&["send", "orders", "--file", fixture("messages.jsonl").to_str().expect("a UTF-8 path")]).done();
    for session in SESSIONS {
        // The report runs after the session's duplicates, and fails with the labels that the handler reads.
        let (id, body) = (format!("{session}-report"), json!({ "label": "", "action": "report" }));
        host.send("orders", &[json!({ "id": id, "session": session, "type": "Order", "body": body })]);
        assert_eq!(host.outcome(&id, "failed")["error"]["text"], "1 2 3 4", "the state of session {session}");
        let first = format!("/api/events/{}", event_id(release, session, 1));
        until(&format!("{first} has one duplicate"), PATIENCE, || (host.get(&first)["duplicates"] == 1).then_some(()));
    }
}

//! Data, components and names of the released version still work. `tests/compatibility/generate` recorded them.

mod interface;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;
use sprag_testkit::databases::fresh_database;
use sprag_tests::host::{Host, Place};

/// Each session has four messages: the first is completed, the second blocks the session, and two are parked.
const SESSIONS: [&str; 5] = ["plain", "cloudevent", "nservicebus", "handoff", "retry"];

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compatibility").join(name)
}

/// A directory with the released configuration, data and components for one kind of store.
fn unpack(store: &str) -> Place {
    let place = Place::new("", &[]);
    for name in [store, "handlers"] {
        let archive = fixture(&format!("0.1.0/{name}.tar.gz"));
        let status = Command::new("tar").arg("-xzf").arg(&archive).current_dir(place.path()).status();
        assert!(status.expect("tar runs").success(), "cannot unpack {}", archive.display());
    }
    place
}

/// Checks the recorded outcomes, then resolves every block.
fn drain(place: &Place, host: &Host) {
    // The retry is overdue, so its session drains without an operator.
    for session in SESSIONS.into_iter().filter(|session| *session != "retry") {
        let blocker = format!("{session}-2");
        let (blocked, command) = match session {
            "handoff" => ("handoff", vec!["handoff", "complete", &blocker]),
            _ => ("failed", vec!["resubmit", &blocker]),
        };
        let outcomes = [1, 2, 3, 4].map(|n| host.get(&format!("/api/events/{session}-{n}"))["outcome"].clone());
        assert_eq!(outcomes, ["completed", blocked, "deferred", "deferred"], "{session}");
        place.sprag(&command).done();
    }
    for session in SESSIONS {
        for n in 2..=4 {
            host.outcome(&format!("{session}-{n}"), "completed");
        }
    }
    assert_eq!(host.get("/api/events/retry-2")["attempts"], 2);
    assert_eq!(host.get("/api/parked")["items"], json!([]));
    assert_eq!(host.get("/api/sessions?blocked=true")["items"], json!([]));
}

fn resume_released_work(place: &Place) {
    let host = place.run();
    drain(place, &host);
    assert_eq!(host.get("/api/events/unsupported-1")["outcome"], "unsupported");
    host.send("greetings", &[json!({ "id": "greeting", "type": "Greeting", "body": { "name": "world" } })]);
    host.outcome("greeting", "completed");
    assert_eq!(host.stop(), Some(0));

    // After a restart on the migrated data, every message is a duplicate, whichever version completed it.
    let host = place.run();
    place.sprag(&["send", "orders", "--lines", fixture("messages.jsonl").to_str().expect("a UTF-8 path")]).done();
    for session in SESSIONS {
        let (id, body) = (format!("{session}-report"), json!({ "label": "", "action": "report" }));
        host.send("orders", &[json!({ "id": id, "session": session, "type": "Order", "body": body })]);
        assert_eq!(host.outcome(&id, "failed")["error"]["text"], "1 2 3 4", "the state of session {session}");
        assert_eq!(host.get(&format!("/api/events/{session}-1"))["duplicates"], 1, "{session}");
    }
    assert_eq!(host.stop(), Some(0));
}

#[test]
fn work_resumes_from_a_released_data_directory() {
    resume_released_work(&unpack("embedded"));
}

#[test]
fn work_resumes_from_released_postgresql_tables() {
    let place = unpack("postgres");
    let dump = fs::read_to_string(place.path().join("dump.sql")).unwrap();
    let database = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let database = fresh_database().await;
        database.client().await.batch_execute(&dump).await.unwrap();
        database
    });
    fs::write(place.path().join("database.txt"), database.url()).unwrap();
    resume_released_work(&place);
}

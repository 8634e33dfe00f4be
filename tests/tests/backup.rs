//! A backup of the real process under load, and a host on what was restored from it.

use std::fs;

use serde_json::json;
use sprag_tests::host::{Host, Place};

const CONFIG: &str = r#"
[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["noop"]
inbox = { mode = "record" }

[handler.noop]
limits.time = "1h"
"#;

/// Online, whole, and a host goes on from it: records are known, tokens open, messages that waited are there.
#[test]
fn a_host_goes_on_from_a_backup() {
    let place = Place::new(CONFIG, &[("test-noop", "noop")]);
    let host = place.run();
    let message = |id: &str| json!({ "id": id, "type": "noop", "session": "s", "body": {} });
    host.send("work", &[message("before")]);
    host.outcome("before", "completed");
    let later = json!({ "id": "later", "type": "noop", "session": "s", "body": {}, "at": "2100-01-01T00:00:00Z" });
    host.send("work", &[later]);
    let made =
        host.api().post("/api/tokens", "t", &json!({ "name": "ann", "role": "reader" })).expect("an answer").ok();
    let file = place.path().join("backup.db");
    let backup = |key: &str| host.api().post("/api/backup", key, &json!({ "file": file })).expect("an answer");
    let done = place.sprag(&["backup", file.to_str().expect("a path"), "--json"]).done().json();
    assert_eq!(done["bytes"].as_u64(), std::fs::metadata(&file).ok().map(|meta| meta.len()));
    assert_eq!(backup("second").status, 409, "what is there is not written over");
    host.send("work", &[message("after")]);
    host.outcome("after", "completed");
    host.kill();

    let other = Place::new(CONFIG, &[("test-noop", "noop")]);
    let restored = other.sprag(&["restore", file.to_str().expect("a path"), "--tokens", "keep"]);
    assert_eq!(restored.code, Some(0), "{}", restored.stderr);
    let host = other.run();
    host.outcome("before", "completed");
    assert_eq!(host.api().get("/api/events/after").expect("an answer").status, 404, "it came after the backup");
    assert_eq!(host.items("/api/scheduled").len(), 1);
    let token = made["token"].as_str().expect("a token");
    assert_eq!(host.api().with_token(token).get("/api/me").expect("an answer").status, 200);
    // The first is known: it does not run again.
    host.send("work", &[message("before"), message("fresh")]);
    host.outcome("fresh", "completed");
    let runs = host.outcome("before", "completed");
    assert_eq!(runs["duplicates"], 1, "{runs}");
    for replace in [&[][..], &["--replace"]] {
        let again = other.sprag(&[&["restore", file.to_str().expect("a path")][..], replace].concat());
        assert_eq!(again.code, Some(1), "a folder that is used is left alone: {again:?}");
    }
    assert_eq!(host.stop(), Some(0));
    let again = other.sprag(&["restore", file.to_str().expect("a path")]);
    assert!(again.code == Some(1) && again.stderr.contains("--replace"), "{again:?}");
}

#[test]
fn a_restore_keeps_revocations_or_names_the_tokens_that_return() {
    let place = Place::new(CONFIG, &[("test-noop", "noop")]);
    let host = place.run();
    let create = |host: &Host, name: &str, key: &str| {
        let created = host.api().post("/api/tokens", key, &json!({ "name": name, "role": "owner" }));
        created.expect("a response").ok()["token"].as_str().expect("a token").to_owned()
    };
    let tokens = ["kept", "leaked", "rotated"].map(|name| create(&host, name, name));
    let file = place.path().join("backup.db");
    let file = file.to_str().expect("a path");
    place.sprag(&["backup", file]).done();
    for name in ["leaked", "rotated"] {
        place.sprag(&["token", "revoke", name]).done();
    }
    create(&host, "rotated", "again");
    assert_eq!(host.stop(), Some(0));
    let restore = |place: &Place| place.sprag(&["restore", file, "--replace"]).done().stderr;
    let statuses =
        |host: &Host| tokens.each_ref().map(|it| host.api().with_token(it).get("/api/me").expect("a response").status);

    // The second restore replaces the first one's data.
    for _ in 0..2 {
        let printed = restore(&place);
        assert!(printed.contains("stay revoked: leaked, rotated") && !printed.contains("warning"), "{printed}");
    }
    let host = place.run();
    assert_eq!(statuses(&host), [200, 401, 401]);
    assert_eq!(host.stop(), Some(0));

    let data = place.path().join(".sprag");
    let needs_a_choice = |reason: &str| {
        let refused = place.sprag(&["restore", file, "--replace"]);
        assert!(refused.code == Some(1) && refused.stderr.contains(reason), "{refused:?}");
        let printed = place.sprag(&["restore", file, "--replace", "--tokens", "keep"]).done().stderr;
        assert!(printed.contains("work again: kept, leaked, rotated"), "{printed}");
    };
    fs::write(data.join("tokens.json"), "{").unwrap();
    needs_a_choice("is damaged");
    fs::write(data.join("tokens.json"), "[]").unwrap();
    fs::write(data.join("control.key"), "another installation").unwrap();
    needs_a_choice("another signing key");
    fs::remove_dir_all(&data).unwrap();
    needs_a_choice("had no tokens.json");
    assert_eq!(statuses(&place.run()), [200; 3]);
}

/// Who asks need not be on the host's machine; who may not ask gets nothing, and neither a file.
#[test]
fn a_backup_goes_where_it_was_asked_for() {
    let place = Place::new(CONFIG, &[("test-noop", "noop")]);
    let host = place.run();
    let file = place.path().join("backup.db");
    let name = file.to_str().expect("a path");
    let made = |role: &str| {
        let body = json!({ "name": role, "role": role });
        host.api().post("/api/tokens", role, &body).expect("an answer").ok()["token"]
            .as_str()
            .expect("a token")
            .to_owned()
    };
    let [owner, reader] = ["owner", "reader"].map(made);
    let elsewhere = tempfile::tempdir().expect("a folder");
    let ask = |token: &str, to: &str| {
        let mut command = place.command(&["backup", to, "--host", host.address()]);
        command.current_dir(elsewhere.path()).env("SPRAG_TOKEN", token).output().expect("the command runs")
    };
    assert_eq!(ask(&reader, name).status.code(), Some(1));
    assert!(!file.exists());
    assert_eq!(ask(&owner, name).status.code(), Some(0));
    assert_eq!(ask(&owner, name).status.code(), Some(1), "what is there is not written over");
    let piped = ask(&owner, "-");
    assert!(piped.stdout.starts_with(b"SQLite format 3\0"), "{}", String::from_utf8_lossy(&piped.stderr));
    let left: Vec<_> = fs::read_dir(elsewhere.path()).expect("a folder").collect();
    assert!(left.is_empty(), "{left:?}");
    let audit = host.items("/api/audit?verb=backup");
    assert_eq!(audit.len(), 2, "{audit:?}");
    assert_eq!(audit[0]["by"], "owner");
    assert_eq!(host.stop(), Some(0));
}

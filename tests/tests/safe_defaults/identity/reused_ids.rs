//! A different message under a used id is kept as the dead letter `id-reused`.

use std::{fs, thread};

use ring::hmac;
use serde_json::{Value, json};
use sprag_tests::{
    gate::Gate,
    host::{Ended, Host, PATIENCE, Place, until},
};

use super::{
    DATABASE, EMBEDDED, POSTGRES, assert_duplicate, balance, configure, configure_with_grant, deposit, message,
    new_database, project, send,
};

const WALLET: &str = "[[endpoint]]\nname = 'wallet'\n";

/// Returns the dead letter's event id.
#[track_caller]
fn assert_reused(sent: &Ended, difference: &str) -> String {
    let event = &sent.json()["events"][0];
    let result = (sent.code, &event["outcome"], &event["error"]["kind"]);
    assert_eq!(result, (Some(1), &json!("dead-lettered"), &json!("id-reused")), "{sent:?}");
    assert!(event["error"]["text"].as_str().unwrap().contains(&format!("another {difference}")), "{event}");
    event["event_id"].as_str().unwrap().to_owned()
}

fn dead_letters(host: &Host) -> usize {
    host.items("/api/dead-letters").len()
}

/// Returns once the earlier messages of session `ada` are settled.
fn settle(host: &Host, marker: &str) {
    host.send("wallet", &[message(marker, "ada", &json!({}))]);
    host.outcome(marker, "completed");
}

fn check_first_copy_in_every_state(engine: &str, endpoint: &str) {
    let (place, gate) = (project(), Gate::closed());
    let _database = engine.contains("store.db").then(|| new_database(&place));
    configure_with_grant(&place, &gate.grant(), &format!("{engine}{WALLET}{endpoint}"));
    let host = place.run();
    let send = |id, session, body: &Value| send(&place, "wallet", id, session, body);

    // Completed.
    send("o17", "ada", &deposit(500)).done();
    let other_payload = assert_reused(&send("o17", "ada", &deposit(900)), "payload");
    assert_reused(&send("o17", "bob", &deposit(500)), "session");
    let body = deposit(500).to_string();
    let retyped =
        ["send", "wallet", "--wait", "--json", "--type", "Other", "--id", "o17", "--session", "ada", "--body"];
    assert_reused(&place.sprag(&[&retyped[..], &[&body]].concat()), "type");
    assert_duplicate(send("o17", "ada", &deposit(500)));
    assert_eq!(assert_reused(&send("o17", "ada", &deposit(900)), "payload"), other_payload);
    settle(&host, "continues");
    assert_eq!((balance(&place, "wallet").as_str(), dead_letters(&host)), ("500", 3));

    // An operator can still run it, once.
    place.sprag(&["resubmit", &other_payload]).done();
    assert_eq!(balance(&place, "wallet"), "900");
    assert_duplicate(send("o17", "ada", &deposit(900)));

    // Failed, and parked.
    let failing = json!({ "end": { "as": "failed", "kind": "k", "text": "t" } });
    assert_eq!(send("failed", "cy", &failing).json()["events"][0]["outcome"], "failed");
    assert_eq!(send("parked", "cy", &deposit(1)).json()["events"][0]["outcome"], "deferred");
    for id in ["failed", "parked"] {
        assert_reused(&send(id, "cy", &deposit(2)), "payload");
        assert_reused(&send(id, "dee", &deposit(2)), "session");
    }
    // The digest stays that of the body before the edit.
    let edited = deposit(3);
    place.sprag(&["resubmit", "failed", "--body", &edited.to_string()]).done();
    host.outcome("parked", "completed");
    assert_duplicate(send("failed", "cy", &failing));
    assert_reused(&send("failed", "cy", &edited), "payload");
    assert_eq!(balance(&place, "wallet"), "1");

    // Running.
    let slow = json!({ "steps": [{ "op": "http", "method": "GET", "url": gate.held_url() }] });
    host.send("wallet", &[message("slow", "eve", &slow)]);
    gate.wait_for_request();
    assert_reused(&send("slow", "fay", &deposit(4)), "session");
    thread::scope(|scope| {
        let sending = scope.spawn(|| send("slow", "eve", &deposit(4)));
        let queued = || host.items("/api/peek?entity=wallet&session=eve").len();
        until("the second message is queued", PATIENCE, || (queued() == 2).then_some(()));
        gate.open();
        assert_reused(&sending.join().unwrap(), "payload");
    });
    host.outcome("slow", "completed");
    assert_eq!(balance(&place, "wallet"), "1");
}

#[test]
fn a_different_copy_is_kept_on_the_embedded_engine() {
    check_first_copy_in_every_state(EMBEDDED, "");
}

#[test]
fn a_different_copy_is_kept_on_postgresql() {
    check_first_copy_in_every_state(POSTGRES, "");
}

#[test]
fn a_different_copy_is_kept_with_a_separate_store() {
    check_first_copy_in_every_state(&format!("{EMBEDDED}{DATABASE}"), "store = 'db'");
}

fn start(more: &str) -> (Host, Place) {
    let place = project();
    configure(&place, &format!("{EMBEDDED}{WALLET}{more}"));
    (place.run(), place)
}

#[test]
fn a_copy_is_reported_under_its_own_event_after_a_reuse_was_resubmitted() {
    let (_host, place) = start("");
    send(&place, "wallet", "o17", "ada", &deposit(500)).done();
    let reuse = assert_reused(&send(&place, "wallet", "o17", "ada", &deposit(900)), "payload");
    place.sprag(&["resubmit", &reuse]).done();
    for (cents, id) in [(500, "o17"), (900, reuse.as_str())] {
        let event = &send(&place, "wallet", "o17", "ada", &deposit(cents)).done().json()["events"][0];
        assert_eq!((&event["event_id"], &event["duplicate"]), (&json!(id), &json!(true)), "{event}");
    }
}

#[test]
fn a_batch_of_lines_reports_each_copy() {
    let (_host, place) = start("");
    let lines = [500, 900, 500].map(|cents| message("o17", "ada", &deposit(cents)).to_string());
    fs::write(place.path().join("lines"), lines.join("\n")).unwrap();
    let sent = place.sprag(&["send", "wallet", "--file", "lines", "--wait", "--json"]);
    let outcome = |line: &str| serde_json::from_str::<Value>(line).unwrap()["events"][0]["outcome"].clone();
    assert_eq!(Vec::from_iter(sent.stdout.lines().map(outcome)), ["completed", "dead-lettered", "completed"]);
    assert_eq!((sent.code, balance(&place, "wallet").as_str()), (Some(1), "500"));
}

#[test]
fn concurrent_copies_without_sessions_lose_nothing() {
    for inbox in ["", "inbox = { mode = 'record' }\n"] {
        let (host, _place) = start(&format!("{inbox}[[queue]]\nname = 'wallet'\nrequires_session = false"));
        let copy = |cents| json!({ "id": "o17", "type": "Conformance", "body": deposit(cents) });
        host.send("wallet", &Vec::from_iter((0..4).map(copy)));
        until("three copies are dead letters", PATIENCE, || (dead_letters(&host) == 3).then_some(()));
        host.outcome("o17", "completed");
    }
}

#[test]
fn a_copy_with_its_own_event_id_is_compared_too() {
    let (host, place) = start("");
    let copy = |event: &str, cents| {
        let mut copy = message("o17", "ada", &deposit(cents));
        copy["headers"] = json!({ "EventId": event });
        copy
    };
    let failing = json!({ "end": { "as": "failed", "kind": "k", "text": "t" } });
    host.send("wallet", &[message("blocker", "ada", &failing), copy("e1", 500), copy("e2", 900), copy("e3", 500)]);
    host.outcome("e3", "deferred");
    place.sprag(&["skip", "blocker", "--reason", "test"]).done();
    assert_eq!(host.outcome("e2", "dead-lettered")["error"]["kind"], "id-reused");
    host.outcome("e3", "skipped");
    host.send("wallet", &[copy("e4", 700), copy("e2", 900)]);
    settle(&host, "marker");
    assert_eq!((balance(&place, "wallet").as_str(), dead_letters(&host)), ("500", 2));
}

#[test]
fn a_replay_leaves_the_dead_letter_alone() {
    let (host, place) = start("");
    send(&place, "wallet", "o17", "ada", &deposit(500)).done();
    let event = assert_reused(&send(&place, "wallet", "o17", "ada", &deposit(900)), "payload");
    let replay = place.sprag(&["dead-letters", "replay", "wallet", "--all"]);
    assert!(replay.code == Some(1) && replay.stderr.contains(&event), "{replay:?}");
    settle(&host, "marker");
    assert_eq!((balance(&place, "wallet").as_str(), dead_letters(&host)), ("500", 1));
}

#[test]
fn headers_and_envelopes_are_not_compared() {
    let (host, _place) = start("");
    let event = |time: &str, cents| {
        let data = deposit(cents);
        let body = json!({ "specversion": "1.0", "id": "o17", "source": "/s", "type": "Conformance", "time": time, "data": data });
        json!({ "id": time, "session": "ada", "headers": { "sent": time }, "body": body })
    };
    host.send("wallet", &[event("2030-01-01T00:00:00Z", 500), event("2030-01-02T00:00:00Z", 500)]);
    settle(&host, "same");
    assert_eq!((host.outcome("o17", "completed")["duplicates"].as_u64(), dead_letters(&host)), (Some(1), 0));
    host.send("wallet", &[event("2030-01-03T00:00:00Z", 900)]);
    settle(&host, "other");
    assert_eq!(dead_letters(&host), 1);
}

#[test]
fn with_id_from_only_the_type_and_session_are_compared() {
    let (_host, place) = start("id_from = '$.key'\ntype_from = '$.kind'");
    let keyed = |time: u32| json!({ "key": "o17", "time": time });
    send(&place, "wallet", "o17", "ada", &keyed(1)).done();
    assert_duplicate(send(&place, "wallet", "o17", "ada", &keyed(2)));
    assert_reused(&send(&place, "wallet", "o17", "bob", &keyed(1)), "session");
    assert_reused(&send(&place, "wallet", "o17", "ada", &json!({ "key": "o17", "kind": "Other" })), "type");
}

#[test]
fn a_webhooks_payload_is_not_compared() {
    let place = Place::new("", &[("test-noop", "steps")]);
    fs::write(place.path().join("secret.txt"), "the secret").unwrap();
    let ingress =
        "name = 'git'\nentity = 'wallet'\nverify = 'github'\nsecret = 'file:secret.txt'\nsession_from = 'text:ada'";
    configure(&place, &format!("{EMBEDDED}{WALLET}[[ingress]]\n{ingress}"));
    let host = place.run();
    for body in [r#"{"pending": 2}"#, r#"{"pending": 1}"#] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"the secret"), body.as_bytes());
        let signature: String = tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let request = ureq::post(format!("{}/ingress/git", host.address())).config().proxy(None).build();
        let request = request.header("x-hub-signature-256", format!("sha256={signature}"));
        request.header("x-github-event", "push").header("x-github-delivery", "d1").send(body).unwrap();
    }
    settle(&host, "marker");
    assert_eq!((host.outcome("git:d1", "completed")["duplicates"].as_u64(), dead_letters(&host)), (Some(1), 0));

    // The ingress's name is part of these ids.
    host.stop();
    configure(&place, &format!("{EMBEDDED}{WALLET}[[ingress]]\n{}", ingress.replace("'git'", "'github'")));
    super::renames::assert_refused(&place, "ingress:git");
}

#[test]
fn a_call_keeps_its_answer() {
    let (host, place) = start("");
    let call = |cents| {
        let body = deposit(cents).to_string();
        place.sprag(&["call", "wallet", "--type", "Conformance", "--id", "o17", "--session", "ada", "--body", &body])
    };
    call(500).done();
    call(900).done();
    settle(&host, "marker");
    assert_eq!((balance(&place, "wallet").as_str(), dead_letters(&host)), ("500", 0));
    assert_reused(&send(&place, "wallet", "o17", "ada", &deposit(900)), "payload");
}

#[test]
fn erasure_removes_the_digest() {
    let (host, place) = start("");
    send(&place, "wallet", "o17", "ada", &deposit(500)).done();
    place.sprag(&["forget", "--session", "ada", "--reason", "test", "--yes"]).done();
    host.send("wallet", &[900, 700].map(|cents| message("o17", "ada", &deposit(cents))));
    settle(&host, "marker");
    assert_eq!((balance(&place, "wallet").as_str(), dead_letters(&host)), ("500", 0));
}

#[test]
fn the_digest_outlasts_a_backup_and_a_move() {
    let (host, first) = start("");
    send(&first, "wallet", "o17", "ada", &deposit(500)).done();
    let backup = first.path().join("backup.db");
    first.sprag(&["backup", backup.to_str().unwrap()]).done();
    host.stop();

    let place = project();
    configure(&place, &format!("{EMBEDDED}{WALLET}"));
    place.sprag(&["restore", backup.to_str().unwrap(), "--tokens", "drop"]).done();
    let host = place.run();
    assert_reused(&send(&place, "wallet", "o17", "ada", &deposit(900)), "payload");
    host.stop();

    let _database = new_database(&place);
    configure(&place, &format!("{POSTGRES}{WALLET}"));
    place.sprag(&["move"]).done();
    fs::remove_file(place.database()).unwrap();
    let _host = place.run();
    assert_reused(&send(&place, "wallet", "o17", "ada", &deposit(700)), "payload");
    assert_duplicate(send(&place, "wallet", "o17", "ada", &deposit(500)));
}

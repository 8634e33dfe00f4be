//! Signals leave the real process as webhooks and as messages (spec 6): signed, once more when they were not taken, and never at a message's cost.

use std::{collections::BTreeSet, fs};

use serde_json::{Value, json};
use sprag_tests::{
    host::{Host, PATIENCE, Place, guest, until},
    receiver::{Mood, PATH, Receiver, SECRET},
};

const CONFIG: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"
watch = true

[[queue]]
name = "work"
requires_session = true

[[queue]]
name = "frail"
requires_session = false

[[queue]]
name = "tally"

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["ledger"]
inbox = { mode = "record" }

[[endpoint]]
name = "frail"
source = { queue = "frail" }
inbox = false
handlers = ["ledger"]
circuit = { minimum_runs = 1, failure_percentage = 1, open = "1h" }

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

const ALL: [&str; 8] = [
    "circuit_changed",
    "completed",
    "dead_lettered",
    "duplicate_detected",
    "failed",
    "handler_reloaded",
    "received",
    "session_blocked",
];

fn place(webhook: &str, receiver: &Receiver) -> Place {
    let hook = "[[webhook]]\nname = \"alerts\"\nurl = \"file:url.txt\"\nsecret = \"file:secret.txt\"\n";
    let place = Place::new(&format!("{CONFIG}\n{hook}{webhook}\n"), &[("test-ledger", "ledger")]);
    fs::write(place.path().join("url.txt"), receiver.url()).expect("written");
    fs::write(place.path().join("secret.txt"), SECRET).expect("written");
    place
}

fn event(id: &str, body: &str) -> Value {
    json!({ "id": id, "session": id, "type": "Work", "body": body })
}

/// What `/readyz` says of this part, and whether the host is ready.
fn part(host: &Host, name: &str) -> (bool, Value) {
    let answer = host.api().get("/readyz").expect("the host answers");
    let checks = answer.json["checks"].as_array().expect("it has checks").clone();
    let part = checks.into_iter().find(|check| check["name"] == name);
    (answer.status == 200, part.unwrap_or_else(|| panic!("no {name}: {answer:?}")))
}

fn kinds<'k>(all: impl Iterator<Item = &'k str>) -> BTreeSet<&'k str> {
    all.filter(|kind| ALL.contains(kind)).collect()
}

/// Every signal under its name, to a webhook and to who watches; with neither payload nor secret.
#[test]
fn every_signal_is_told_and_signed() {
    let receiver = Receiver::new();
    let place = place(&format!("signals = {ALL:?}"), &receiver);
    let host = place.run();
    let seen = place.path().join("seen");
    let written = fs::File::create(&seen).expect("writable");
    let mut tail = place.command(&["tail", "--signals", "--json"]).stdout(written).spawn().expect("the command starts");
    let mut tries = 0;
    until("who watches sees something", PATIENCE, || {
        tries += 1;
        host.send("work", &[event(&format!("first-{tries}"), "ok")]);
        fs::metadata(&seen).is_ok_and(|seen| seen.len() > 0).then_some(())
    });

    host.send("work", &[event("good", "ok+5"), event("bad", "never"), event("dead", "dead")]);
    host.outcome("good", "completed");
    host.send("work", &[event("good", "ok+5")]);
    host.send("frail", &[json!({ "id": "frail", "type": "Work", "body": "never" })]);
    let mut version = fs::read(guest("test-ledger")).expect("readable");
    // One custom section more: another version of the same code.
    version.extend_from_slice(&[0, 4, 1, b'v', 0, 1]);
    let fresh = place.path().join("fresh");
    fs::write(&fresh, version).expect("written");
    fs::rename(fresh, place.handler("ledger")).expect("renamed");
    let taken = until("all kinds of signals are told", PATIENCE, || {
        let taken = receiver.taken();
        (kinds(taken.iter().map(|got| got.kind.as_str())) == BTreeSet::from(ALL)).then_some(taken)
    });

    let of = |kind: &str, event: &str| {
        let found = taken.iter().find(|got| got.kind == kind && got.body["data"]["event_id"] == event);
        found.unwrap_or_else(|| panic!("no {kind} of {event}: {taken:?}")).body["data"].clone()
    };
    assert_eq!(of("session_blocked", "bad")["text"], "failure");
    assert_eq!(of("session_blocked", "bad")["session"], "bad");
    assert_eq!(of("failed", "bad")["error"]["kind"], "never");
    assert_eq!(of("completed", "good")["handler"], "ledger");
    assert!(of("received", "good")["attempt"] == 0 && of("duplicate_detected", "good")["endpoint"] == "work");
    let ids: BTreeSet<_> = taken.iter().map(|got| &got.id).collect();
    assert_eq!(ids.len(), taken.len(), "each has an id of its own");
    assert!(!format!("{taken:?}").contains("ok+5"), "no payload leaves");
    let log = host.log();
    assert!(!log.contains(SECRET) && !log.contains(PATH), "the log tells no secret");

    let metrics = host.scrape().text;
    for line in [
        r#"sprag_webhook_signals_total{webhook="alerts",result="dropped"} 0"#,
        r#"sprag_circuit_changes_total{endpoint="frail",to="open"} 1"#,
        r#"sprag_sessions_blocked_total{endpoint="work"} 1"#,
    ] {
        assert!(metrics.contains(line), "no {line} in\n{metrics}");
    }
    until("who watches has seen all kinds", PATIENCE, || {
        let seen = fs::read_to_string(&seen).expect("readable");
        let lines = seen.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let seen: Vec<Value> = lines.map(|line| serde_json::from_str(line).expect("a line is JSON")).collect();
        (kinds(seen.iter().filter_map(|it| it["kind"].as_str())) == BTreeSet::from(ALL)).then_some(())
    });
    assert_eq!(host.stop(), Some(0));
    until("who watched is told of the end", PATIENCE, || tail.try_wait().expect("it is ours"));
}

/// One that fails is a degraded part of a host that is ready; it gets what it refused once it is back, under the same id.
#[test]
fn a_receiver_that_fails_and_comes_back() {
    let receiver = Receiver::new();
    let place = place("", &receiver);
    let host = place.run();
    for (mood, event_id) in [(Mood::Refuses, "refused"), (Mood::SendsElsewhere, "sent-elsewhere")] {
        receiver.is(mood);
        host.send("work", &[event(event_id, "never")]);
        let reason = until("readyz names the webhook", PATIENCE, || {
            let (ready, check) = part(&host, "webhook alerts");
            assert!(ready, "a host is ready without its webhooks");
            (check["ok"] == false).then(|| check["reason"].as_str().expect("a reason").to_owned())
        });
        assert!(reason.contains("returned HTTP ") && !reason.contains(PATH), "{reason}");
        until("it is tried again", PATIENCE, || {
            let tries = receiver.got().iter().filter(|got| got.body["data"]["event_id"] == event_id).count();
            (tries > 1).then_some(())
        });
        receiver.is(Mood::Takes);
        let about = |got: &sprag_tests::receiver::Got| got.body["data"]["event_id"] == event_id;
        until("it is told", PATIENCE, || receiver.taken().iter().any(about).then_some(()));
        let ids: BTreeSet<_> = receiver.got().into_iter().filter(about).map(|got| got.id).collect();
        assert_eq!(ids.len(), 1, "each try has the same id: {ids:?}");
        until("it is well again", PATIENCE, || (part(&host, "webhook alerts").1["ok"] == true).then_some(()));
    }

    assert!(receiver.got().iter().all(|got| got.path == PATH), "a redirect was followed");

    // What waits when the host is killed is lost, and nothing else: the session is still blocked, and the next host tells what happens next.
    receiver.is(Mood::Refuses);
    host.send("work", &[event("lost", "never")]);
    host.outcome("lost", "failed");
    host.kill();
    receiver.is(Mood::Takes);
    let host = place.run();
    host.send("work", &[event("next", "never")]);
    until("the next host tells", PATIENCE, || {
        receiver.taken().iter().any(|got| got.body["data"]["event_id"] == "next").then_some(())
    });
    let blocked = host.items("/api/sessions?blocked=true");
    assert_eq!(blocked.len(), 4, "{blocked:?}");
    assert_eq!(host.stop(), Some(0));
}

/// Neither messages nor a stop wait for a receiver that hangs.
#[test]
fn a_receiver_that_hangs_holds_nothing_up() {
    let receiver = Receiver::new();
    receiver.is(Mood::Hangs);
    let place = place("signals = [\"completed\"]\ncapacity = 20\ntimeout = \"1m\"", &receiver);
    let host = place.run();
    host.send("work", &[event("first", "ok")]);
    until("the first signal hangs", PATIENCE, || receiver.got().pop());
    let events: Vec<Value> = (0..30).map(|n| event(&format!("e{n}"), "ok")).collect();
    host.send("work", &events);
    for n in 0..30 {
        host.outcome(&format!("e{n}"), "completed");
    }
    // The last signal is told a moment after its outcome can be read.
    until("all are counted", PATIENCE, || {
        let (ready, check) = part(&host, "webhook alerts");
        assert!(ready, "a host is ready without its webhooks");
        let counted = |why: &str| why.contains("21 signals queued, 10 dropped");
        (check["ok"] == false && check["reason"].as_str().is_some_and(counted)).then_some(())
    });
    assert_eq!(host.stop(), Some(0));
}

/// Signals as messages, read by a handler of the same host: none is about these messages or their reader.
#[test]
fn a_queue_of_operations_does_not_fill_itself() {
    const OPERATIONS: &str = r#"
[[queue]]
name = "operations"
requires_session = true

# The handler counts what comes to an endpoint of this name.
[[endpoint]]
name = "tally"
source = { queue = "operations" }
inbox = false
handlers = ["ledger"]

[[webhook]]
name = "operations"
queue = "operations"
"#;
    let signals = format!("signals = {ALL:?}");
    let place = Place::new(&format!("{CONFIG}{OPERATIONS}{signals}\n"), &[("test-ledger", "ledger")]);
    let host = place.run();
    host.send("work", &[event("good", "ok"), event("bad", "never")]);
    let told = |host: &Host| host.items("/api/events?endpoint=tally&limit=1000");
    // received and completed; received, failed and session_blocked.
    let all = until("the reader has all", PATIENCE, || {
        let told = told(&host);
        (told.iter().filter(|it| it["outcome"] == "completed").count() >= 5).then_some(told)
    });
    let mut kinds: Vec<_> = all.iter().filter_map(|it| it["event_type"].as_str()).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, ["completed", "failed", "received", "received", "session_blocked"]);
    assert!(all.iter().all(|it| it["session"] == "work"), "in order for each endpoint: {all:?}");
    // Whatever these had caused would be told before this.
    host.send("work", &[event("last", "ok")]);
    let all = until("the last is told", PATIENCE, || {
        let told = told(&host);
        (told.iter().filter(|it| it["outcome"] == "completed").count() >= 7).then_some(told)
    });
    assert_eq!(all.len(), 7, "{all:?}");
    assert_eq!(host.stop(), Some(0));
}

/// A pause by an operator and an open circuit are named with their reasons, by `/readyz` and `sprag doctor`; the host stays ready.
#[test]
fn what_takes_no_messages_is_named() {
    let place = Place::new(CONFIG, &[("test-ledger", "ledger")]);
    let host = place.run();
    place.sprag(&["endpoints", "pause", "work", "--reason", "the bank is closed"]).done();
    host.send("frail", &[json!({ "id": "frail", "type": "Work", "body": "never" })]);
    let circuit = until("the circuit opens", PATIENCE, || {
        let (ready, check) = part(&host, "intake frail");
        assert!(ready, "a host is ready with an open circuit");
        (check["ok"] == false).then_some(check)
    });
    assert!(circuit["reason"].as_str().is_some_and(|why| why.starts_with("the circuit is open")), "{circuit}");
    let (ready, pause) = part(&host, "intake work");
    assert!(ready && pause["ok"] == false && pause["needed"] == false, "{pause}");
    assert!(pause["reason"].as_str().is_some_and(|why| why.ends_with(": the bank is closed")), "{pause}");

    let said = place.sprag(&["doctor", "--json"]).done().json();
    let said = said["items"].as_array().expect("a list");
    let of = |name: &str| said.iter().find(|it| it["name"] == name).unwrap_or_else(|| panic!("no {name}: {said:?}"));
    assert!(of("host")["ok"] == true && of("host")["text"].as_str().is_some_and(|text| text.ends_with("is ready")));
    assert_eq!(of("host: intake work")["text"], pause["reason"]);
    assert_eq!(of("host: intake frail")["ok"], false);
    assert_eq!(host.stop(), Some(0));
}

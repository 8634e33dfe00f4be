//! A host on a broker that emulates Service Bus Standard, and the operations that the broker counts for it.
//!
//! `SPRAG_SOAK=1` uses a backlog of 100,000 messages and idles for two minutes with the default settings.

mod connector;

use std::{
    fs,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use sprag_tests::{
    host::{Host, PATIENCE, Place, pass, until},
    random::is_soak,
};

const KEY: &str = "the key of both hosts";

const BROKER: &str = r#"
[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "127.0.0.1:0"
emulate = "standard"
keys = [{ name = "admin", key = "file:key.txt" }, { name = "user", key = "file:key.txt", rights = ["send", "listen"] }]

[[queue]]
name = "tally"
"#;

const TOPIC: &str = r#"topic = "shop", subscription = "work""#;

struct Fixture {
    broker: Host,
    client: Place,
    _broker_dir: Place,
}

impl Fixture {
    /// `namespace` and `source` are added to the client's configuration.
    fn new(broker: &str, namespace: &str, source: &str) -> Self {
        let dir = Place::new(broker, &[]);
        fs::write(dir.path().join("key.txt"), KEY).expect("written");
        let broker = dir.run();
        let ports: Value =
            serde_json::from_slice(&fs::read(dir.path().join(".sprag/host.json")).expect("readable")).expect("JSON");
        let port = ports["administration"].as_str().expect("an address").rsplit(':').next().expect("an address");
        let config = format!(
            r#"
            [host]
            console = "127.0.0.1:0"
            control_key = "file:key.txt"

            [servicebus.a]
            connection = "file:connection.txt"
            administration_port = {port}
            {namespace}

            [[endpoint]]
            name = "work"
            source = {{ transport = "a", {source} }}
            single_host = true
            handlers = ["ledger"]
            inbox = {{}}
            retry = {{ strategy = "fixed", base = "20ms", attempts = 2, jitter = "none", on = ["once"] }}
            publish = ["tally"]

            [handler.ledger]
            limits.time = "1h"
            grant = ["state"]
            "#
        );
        let client = Place::new(&config, &[("test-ledger", "ledger")]);
        let connection = format!(
            "Endpoint=sb://{};SharedAccessKeyName=admin;SharedAccessKey={KEY};UseDevelopmentEmulator=true",
            ports["amqp"].as_str().expect("an address")
        );
        fs::write(client.path().join("connection.txt"), connection).expect("written");
        fs::write(client.path().join("key.txt"), KEY).expect("written");
        client.sprag(&["topology", "apply"]).done();
        Self { broker, client, _broker_dir: dir }
    }

    fn edit(&self, file: &str, from: &str, to: &str) {
        let path = self.client.path().join(file);
        fs::write(&path, fs::read_to_string(&path).expect("readable").replace(from, to)).expect("written");
    }

    fn fill(&self, entity: &str, count: usize, message: impl Fn(usize) -> Value) {
        for start in (0..count).step_by(1_000) {
            self.broker.send(entity, &(start..count.min(start + 1_000)).map(&message).collect::<Vec<_>>());
        }
    }

    /// The broker's operations and credits so far.
    fn usage(&self) -> [u64; 2] {
        let text = self.broker.scrape().text;
        ["sprag_broker_operations_total", "sprag_broker_credits_total"].map(|name| {
            let lines = text.lines().filter(|line| line.starts_with(name));
            lines.map(|line| line.rsplit(' ').next().expect("a number").parse::<f64>().expect("a number") as u64).sum()
        })
    }

    fn cost(&self, name: &str, work: impl FnOnce()) -> [u64; 2] {
        let before = self.usage();
        work();
        let after = self.usage();
        let [operations, credits] = [0, 1].map(|at| after[at] - before[at]);
        println!("{name}: {operations} operations, {credits} credits");
        [operations, credits]
    }
}

fn event(session: &str, id: &str, body: &str) -> Value {
    json!({ "id": id, "session": session, "type": "Work", "body": body })
}

#[test]
fn retries_and_drains_work_over_websockets_with_duplicate_detection() {
    let fixture = Fixture::new(BROKER, r#"transport = "websockets""#, r#"queue = "work", duplicate_window = "1h""#);
    assert!(fixture.client.sprag(&["topology", "show"]).done().stdout.contains("duplicate detection"));
    let host = fixture.client.run();
    fixture.broker.send("work", &[event("s", "retried", "once")]);
    host.outcome("retried", "completed");
    fixture.broker.send("work", &[event("s", "blocker", "never"), event("s", "first", "ok"), event("s", "last", "ok")]);
    host.outcome("last", "deferred");
    fixture.client.sprag(&["skip", "blocker", "--reason", "test"]).done();
    for id in ["first", "last"] {
        host.outcome(id, "completed");
    }
    assert!(!host.log().contains("lock_duration"), "{}", host.log());
}

#[test]
fn a_missing_destination_fails_the_event_and_a_wrong_lock_duration_is_logged() {
    let source = r#"queue = "work", requires_session = false, lock_duration = "30s""#;
    let fixture = Fixture::new(&BROKER.replace("tally", "other"), "", source);
    fixture.edit("connection.txt", "=admin", "=user");
    fixture.edit("sprag.toml", "30s", "5m");
    let host = fixture.client.run();
    fixture.broker.send("work", &[event("s", "lost", "ok")]);
    let failed = host.outcome("lost", "dead-lettered");
    assert!(failed["attempts"] == 1 && failed["error"].to_string().contains("tally"), "{failed}");
    until("the dead letter is listed", PATIENCE, || host.items("/api/dead-letters").pop());
    until("it is counted", PATIENCE, || (host.items("/api/endpoints")[0]["dead_letters"] == 1).then_some(()));
    until("the warning is logged", PATIENCE, || host.log().contains("earlier than `lock_duration`").then_some(()));
}

#[test]
fn a_time_to_live_in_a_session_is_logged_once() {
    let fixture = Fixture::new(BROKER, "", r#"queue = "work""#);
    let host = fixture.client.run();
    for (id, ttl_ms, warnings) in [("a", None, 0), ("b", Some(3_600_000), 1), ("c", Some(3_600_000), 1)] {
        let message = json!({ "id": id, "session": id, "type": "Work", "body": "ok", "ttl_ms": ttl_ms });
        fixture.broker.send("work", &[message]);
        host.outcome(id, "completed");
        assert_eq!(host.log().matches("has a time to live").count(), warnings, "{}", host.log());
    }
}

#[test]
fn monitoring_and_listings_cost_the_same_with_any_backlog() {
    let backlog = if is_soak() { 100_000 } else { 3_000 };
    // Premium does not throttle, which keeps the test short. It counts the same credits.
    let fixture = Fixture::new(&BROKER.replace("standard", "premium"), "peek_rate = 100000", TOPIC);
    let host = fixture.client.run();
    fixture.client.sprag(&["endpoints", "pause", "work", "--reason", "test"]).done();
    assert_eq!(host.stop(), Some(0));
    // Half of the messages are in one session, and each of the others has its own.
    let message = |n: usize| event(&format!("s{}", n % 2 * n), &format!("m{n}"), "ok");
    fixture.fill("work", backlog, message);
    fixture.fill("work.deferred", backlog, message);
    let host = fixture.client.run();
    let start = Instant::now();
    let [operations, credits] = fixture.cost("10 scrapes and overviews", || {
        for _ in 0..10 {
            host.scrape();
            host.get("/api/overview");
            let endpoint = host.items("/api/endpoints").remove(0);
            assert!(endpoint["active"] == backlog && endpoint["parked"] == backlog, "{endpoint}");
        }
    });
    // Counts are cached for 30 seconds.
    let refreshes = 1 + start.elapsed().as_secs() / 30;
    assert!(operations <= 20 * refreshes && credits <= 120 * refreshes);
    for (path, items, max_credits) in [
        ("/api/peek?entity=work&limit=50", 50, 50),
        ("/api/peek?entity=work&session=s2999", 1, 1),
        ("/api/parked?limit=50", 50, 50),
        ("/api/parked?session=s0&limit=50", 50, 50),
        ("/api/parked?type=Other", 0, 1_000),
        ("/api/scheduled", 0, 1_010),
        ("/api/dead-letters", 0, 0),
        ("/api/sessions?limit=5", 5, 2_000),
        // These sessions have parked messages and no state, as after a reset.
        ("/api/sessions?blocked=true&limit=5", 5, 2_000),
    ] {
        let [operations, credits] = fixture.cost(path, || assert_eq!(host.items(path).len(), items, "{path}"));
        // A poll for dead letters may fall into the measurement.
        assert!(operations <= 50 && credits <= max_credits + 30, "{path}");
    }
}

#[test]
fn a_replay_stops_with_its_command_and_is_audited() {
    const COUNT: usize = 3_000;
    let broker = BROKER.replace("standard", "premium") + "dead_letter_on_expiry = true";
    // At this rate the whole replay would take half a minute.
    let fixture = Fixture::new(&broker, "peek_rate = 200", r#"queue = "work""#);
    fixture.fill("tally", COUNT, |n| json!({ "id": format!("m{n}"), "type": "Work", "ttl_ms": 1 }));
    let dead_letters = || fixture.broker.all_items("/api/dead-letters?entity=tally&limit=1000");
    let all = until("all have expired", PATIENCE, || Some(dead_letters()).filter(|all| all.len() == COUNT));
    let numbers = Vec::from_iter(all.iter().map(|letter| letter["sequence_number"].to_string()));
    let host = fixture.client.run();
    let mut command = fixture.client.command(&["dead-letters", "replay", "tally"]);
    let mut command = command.args(&numbers).spawn().expect("the command starts");
    let first = || fixture.broker.items("/api/dead-letters?entity=tally&limit=1").remove(0)["sequence_number"].clone();
    until("the replay has begun", PATIENCE, || (first() != all[0]["sequence_number"]).then_some(()));
    command.kill().expect("the command runs");
    command.wait().expect("the command ends");

    let entry = until("the replay is audited", PATIENCE, || host.items("/api/audit?verb=dead-letters-replay").pop());
    let replayed = entry["count"].as_u64().expect("a count") as usize;
    assert!(0 < replayed && replayed < COUNT, "{entry}");
    // The replayed messages expire again, under new numbers.
    let after = until("they have expired", PATIENCE, || Some(dead_letters()).filter(|all| all.len() >= COUNT));
    let ids = |letters: &[Value]| Vec::from_iter(letters.iter().map(|letter| letter["message_id"].to_string()));
    assert_eq!(ids(&after), [ids(&all[replayed..]), ids(&all[..replayed])].concat());
    assert_eq!(after[0]["sequence_number"], all[replayed]["sequence_number"]);
}

/// By default a minute has eight accepts and one poll for dead letters, which leaves seven calls for the poll.
fn assert_idle_budget(key: &str) {
    let (dead_letters, interval, polls) = if is_soak() { (1_000, 60, 2) } else { (200, 1, 2) };
    let fixture = Fixture::new(BROKER, &format!(r#"dead_letter_interval = "{interval}s""#), TOPIC);
    fixture.edit("connection.txt", "admin", key);
    let expiring = |n| json!({ "id": format!("m{n}"), "session": "s", "type": "Work", "ttl_ms": 1 });
    fixture.fill("work", dead_letters, expiring);
    until("all have expired", PATIENCE, || {
        (fixture.broker.all_items("/api/dead-letters?limit=1000").len() == dead_letters).then_some(())
    });
    let host = fixture.client.run();
    host.outcome(&format!("m{}", dead_letters - 1), "dead-lettered");
    // The first poll also opens links. It is over when a later one has found another dead letter.
    fixture.broker.send("work", &[expiring(dead_letters)]);
    // Without the Manage permission, only every second poll reads new dead letters.
    let two_polls = Duration::from_secs(2 * interval);
    until("a later poll has found it", two_polls + PATIENCE, || {
        let event = host.api().get(&format!("/api/events/m{dead_letters}")).expect("the host responds");
        (event.json["outcome"] == "dead-lettered").then_some(())
    });
    let start = Instant::now();
    let [operations, credits] = fixture.cost(key, || pass(Duration::from_secs(interval * polls)));
    let polls = start.elapsed().as_secs() / interval;
    let budget = if is_soak() { 15 * polls } else { 7 * (polls + 2) };
    assert!(operations <= budget && credits <= 130 * (polls + 1));
}

#[test]
fn an_idle_endpoint_stays_within_its_budget() {
    assert_idle_budget("admin");
}

#[test]
fn an_idle_endpoint_stays_within_its_budget_without_the_manage_permission() {
    assert_idle_budget("user");
}

mod variants {
    use super::*;

    #[test]
    fn searches_of_a_long_queue_report_their_limit() {
        const COUNT: usize = 10_300;
        let broker = BROKER.replace("standard", "premium") + "dead_letter_on_expiry = true";
        let fixture = Fixture::new(&broker, "peek_rate = 1000000", r#"queue = "work""#);
        fixture.fill("tally", COUNT, |n| json!({ "id": format!("m{n}"), "type": "Work", "ttl_ms": 1 }));
        let last = format!("/api/dead-letters?entity=tally&after=0:{COUNT}");
        until("all have expired", PATIENCE, || fixture.broker.items(&last).pop());
        let host = fixture.client.run();
        let drop_all = || fixture.client.sprag(&["dead-letters", "drop", "tally", "--all", "--reason", "test"]);
        let first = drop_all().stderr;
        assert!(first.contains("dropped 10000 of the dead letters") && first.contains("repeat it"), "{first}");
        assert_eq!(drop_all().done().stderr.trim(), "dropped: 300");
        let audit = host.items("/api/audit?verb=dead-letters-drop");
        assert_eq!(Vec::from_iter(audit.iter().map(|entry| &entry["count"])), [300, 10_000]);
    }
}

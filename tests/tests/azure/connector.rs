//! Connector mode, and changing between the modes.

use std::fs;

use serde_json::json;
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

use super::{BROKER, Fixture, TOPIC, event};

impl Fixture {
    fn change_mode(&self, from: &str, to: &str) {
        self.edit("sprag.toml", &format!("mode = '{from}'"), &format!("mode = '{to}'"));
    }

    fn assert_refused(&self, from: &str, to: &str, advice: &str) {
        self.change_mode(from, to);
        let mut host = self.client.spawn(&["run"]);
        assert_eq!(host.wait(PATIENCE).code(), Some(78), "{}", host.log());
        assert!(host.log().contains("SPR0509") && host.log().contains(advice), "{}", host.log());
        self.change_mode(to, from);
    }
}

/// Moves the client to the PostgreSQL engine, and returns another directory with the same configuration.
fn add_second_host(fixture: &Fixture, database_url: &str) -> Place {
    fs::write(fixture.client.path().join("database.txt"), database_url).expect("written");
    let engine = "store.db = { kind = 'postgres', url = 'file:database.txt' }\n[host]\nengine = 'db'";
    fixture.edit("sprag.toml", "[host]", engine);
    let other = Place::new("", &[("test-ledger", "ledger")]);
    for file in ["sprag.toml", "database.txt", "connection.txt", "key.txt"] {
        fs::copy(fixture.client.path().join(file), other.path().join(file)).expect("copied");
    }
    other
}

fn stop_when_sent(host: Host) {
    until("the outbox is empty", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));
    assert_eq!(host.stop(), Some(0));
}

#[test]
fn the_mode_changes_only_without_unfinished_work_and_keeps_the_inbox() {
    let fixture = Fixture::new(BROKER, "", &format!("{TOPIC}, mode = 'direct'"));
    let mut host = fixture.client.run();
    for (from, to) in [("direct", "connector"), ("connector", "direct")] {
        let blocker = format!("{from}-blocker");
        fixture.broker.send("shop", &[event("s", &blocker, "never"), event("s", from, "ok")]);
        host.outcome(from, "deferred");
        stop_when_sent(host);
        fixture.assert_refused(from, to, "`sprag events --endpoint work --outcome failed,handoff`");

        host = fixture.client.run();
        fixture.client.sprag(&["skip", &blocker, "--reason", "test"]).done();
        host.outcome(from, "completed");
        until("the drain has ended", PATIENCE, || host.items("/api/sessions").is_empty().then_some(()));
        stop_when_sent(host);
        fixture.change_mode(from, to);
        host = fixture.client.run();
        let marker = format!("{from}-marker");
        fixture.broker.send("shop", &[event("s", from, "ok"), event("s", &marker, "ok")]);
        host.outcome(&marker, "completed");
        assert_eq!(host.outcome(from, "completed")["duplicates"], 1);
    }
    let stranded = fixture.client.sprag(&["send", "work.inbound", "--type", "Work", "--session", "s"]);
    assert!(stranded.stderr.contains("does not accept messages"), "{}", stranded.stderr);
}

#[test]
fn a_connector_reads_a_subscription_and_reports_its_dead_letters() {
    let source = format!("{TOPIC}, forward = false, mode = 'connector'");
    let fixture = Fixture::new(BROKER, "dead_letter_interval = '1s'", &source);
    assert!(!fixture.client.sprag(&["topology", "show"]).done().stdout.contains("queue "));
    fixture.broker.send("shop", &[json!({ "id": "expired", "session": "t", "type": "Work", "ttl_ms": 1 })]);
    until("it has expired", PATIENCE, || fixture.broker.items("/api/dead-letters?entity=shop/work").pop());
    let advice = "`sprag dead-letters --entity shop/work`";
    assert!(fixture.client.sprag(&["check", "--json"]).stdout.contains(advice));

    let host = fixture.client.run();
    fixture.broker.send("shop", &[event("s", "first", "ok")]);
    host.outcome("first", "completed");
    let is_reported = || host.get("/api/health").to_string().contains(advice);
    until("the dead letter is reported", PATIENCE, || is_reported().then_some(()));
    assert!(fixture.client.sprag(&["dead-letters", "--entity", "shop/work"]).done().stdout.contains("expired"));
    fixture.client.sprag(&["dead-letters", "drop", "shop/work", "--all", "--reason", "test"]).done();
    until("the report has ended", PATIENCE, || (!is_reported()).then_some(()));
}

#[test]
fn stored_messages_prevent_a_change_to_direct_mode() {
    let fixture = Fixture::new(BROKER, "", "queue = 'work', requires_session = false, mode = 'connector'");
    let host = fixture.client.run();
    fixture.client.sprag(&["endpoints", "pause", "work", "--reason", "test"]).done();
    fixture.broker.send("work", &[event("s", "waiting", "ok")]);
    until("it is stored", PATIENCE, || host.items("/api/peek?entity=work.inbound").pop());
    assert_eq!(host.stop(), Some(0));
    fixture.assert_refused("connector", "direct", "`sprag peek work.inbound`");
}

#[test]
fn scenarios_send_to_the_names_on_service_bus() {
    for source in ["queue = 'shop'", TOPIC, &format!("{TOPIC}, forward = false")] {
        let config = format!(
            "servicebus.a = {{}}\nhandler.ledger.grant = ['state']\n[[endpoint]]\nname = 'work'\ninbox = true\n\
             source = {{ transport = 'a', mode = 'connector', {source} }}"
        );
        let place = Place::new(&config, &[("test-ledger", "ledger")]);
        let scenario = "[[step]]\nsend = { to = 'shop', type = 'Work', session = 's', body = 'ok' }\n\
                        expect.published = [{ to = 'tally' }]";
        fs::create_dir(place.path().join("scenarios")).unwrap();
        fs::write(place.path().join("scenarios/work.toml"), scenario).unwrap();
        place.sprag(&["test"]).done();
    }
}

/// The old host's announcements expire at once. Like a host whose clocks stood still, it therefore runs on after the
/// change with valid locks and leases.
fn assert_fenced(from: &str, to: &str, has_sessions: bool) {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let fixture =
        Fixture::new(BROKER, "", &format!("queue = 'work', requires_session = {has_sessions}, mode = '{from}'"));
    let expire = "CREATE FUNCTION expire() RETURNS trigger LANGUAGE plpgsql AS \
                  $$ BEGIN NEW.expires_at = 0; RETURN NEW; END $$; \
                  CREATE TRIGGER expire BEFORE INSERT ON sprag_state FOR EACH ROW \
                  WHEN (NEW.endpoint LIKE '_event-types') EXECUTE FUNCTION expire()";
    runtime.block_on(async { database.client().await.batch_execute(expire).await }).expect("the SQL is valid");
    fixture.edit("sprag.toml", "single_host = true", "");
    let other = add_second_host(&fixture, database.url());
    fixture.change_mode(from, to);
    fixture.client.sprag(&["topology", "apply"]).done();
    let mut old = other.run();
    assert_eq!(fixture.client.run().stop(), Some(0));

    fixture.broker.send("work", &[event("s", "late", "ok")]);
    assert_eq!(old.wait(PATIENCE).code(), Some(78), "{}", old.log());
    assert_eq!(fixture.broker.items("/api/peek?entity=work").len(), 1, "{}", old.log());
    assert_eq!(fixture.client.run().outcome("late", "completed")["duplicates"], 0);
}

#[test]
fn a_change_fences_a_host_in_direct_mode() {
    assert_fenced("direct", "connector", true);
}

#[test]
#[ignore = "waits for three hosts to notice the change; the soak runs it"]
fn soak_a_change_fences_a_connector_and_a_source_without_sessions() {
    assert_fenced("direct", "connector", false);
    assert_fenced("connector", "direct", true);
    assert_fenced("connector", "direct", false);
}

#[test]
fn a_change_to_direct_mode_needs_the_engine_of_the_connector() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let fixture = Fixture::new(BROKER, "", "queue = 'work', requires_session = false, mode = 'connector'");
    fixture.edit("sprag.toml", "inbox = {}", "inbox = {}\nstore = 'db'");
    assert_eq!(add_second_host(&fixture, database.url()).run().stop(), Some(0));
    fixture.edit("sprag.toml", "engine = 'db'", "");
    fixture.assert_refused("connector", "direct", "in another engine");
}

#[test]
#[ignore = "waits 20 s for heartbeats; the soak runs it"]
fn soak_a_running_host_prevents_a_change_of_mode_and_a_frozen_one_stops_afterwards() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let fixture = Fixture::new(BROKER, "", "queue = 'work', mode = 'direct'");
    fixture.edit("sprag.toml", "single_host = true", "");
    let other = add_second_host(&fixture, database.url());
    let mut direct = other.run();
    fixture.broker.send("work", &[event("s", "first", "ok")]);
    direct.outcome("first", "completed");
    until("the outbox is empty", PATIENCE, || direct.items("/api/outbox").is_empty().then_some(()));
    fixture.assert_refused("direct", "connector", "another host still serves it in direct mode");

    direct.signal(libc::SIGSTOP).unwrap();
    fixture.change_mode("direct", "connector");
    assert_eq!(fixture.client.run().stop(), Some(0));
    fixture.broker.send("work", &[event("t", "late", "ok")]);
    direct.signal(libc::SIGCONT).unwrap();
    assert_eq!(direct.wait(PATIENCE).code(), Some(78), "{}", direct.log());
    assert_eq!(fixture.broker.items("/api/peek?entity=work").len(), 1);
}

//! Removed entities and unmatched messages, as an operator sees them on either engine.

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Ended, Host, PATIENCE, Place, until},
};

const POSTGRES: &str = "engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }";
const OLD: &str = ", { name = 'old', max_size = '4KiB' }";

fn config(engine: &str, subscriptions: &str) -> String {
    let (engine, store) = engine.split_once('\n').unwrap_or_default();
    format!(
        "{store}\n[host]\nconsole = '127.0.0.1:0'\n{engine}\n[[topic]]\nname = 'events'\n\
         subscriptions = [{{ name = 'new', requires_session = false, \
         filter = \"EventTypeId = 'Work'\" }}{subscriptions}]\n\
         [[endpoint]]\nname = 'work'\nsource = {{ topic = 'events', subscription = 'new' }}\n\
         inbox = {{ mode = 'record' }}\n[handler.ledger]\nlimits.time = '1h'\ngrant = ['state']\n"
    )
}

fn sprag(place: &Place, line: &str) -> Ended {
    place.sprag(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn assert_fails(ended: &Ended, code: i32, text: &str) {
    assert!(ended.code == Some(code) && ended.stderr.contains(text), "{ended:?}");
}

fn failing_checks(host: &Host) -> Vec<Value> {
    let health = host.get("/api/health");
    health["checks"].as_array().expect("a list").iter().filter(|it| it["name"] == "entities").cloned().collect()
}

fn send_batch(host: &Host, prefix: &str, count: usize) -> u16 {
    let message = |n| json!({ "id": format!("{prefix}{n}"), "type": "Work", "body": "x".repeat(500) });
    host.api().send("events", &Vec::from_iter((0..count).map(message))).expect("a response").status
}

fn a_removed_subscription_is_named_and_deleted(engine: &str, url: &str) {
    let place = flow::place(&config(engine, OLD), url);
    let host = place.run();
    assert_eq!(send_batch(&host, "a", 7), 200);
    assert_fails(&sprag(&place, "entities delete events/old --yes"), 1, "this host's configuration declares");
    assert_eq!(host.stop(), Some(0));

    fs::write(place.path().join("sprag.toml"), config(engine, "")).expect("the file can be written");
    let warning = "subscription events/old is not in the configuration, but still exists with 7 messages (7 active) \
        and accepts more; declare it again, or run `sprag entities delete events/old`";
    let has_log = || place.database().with_extension("db-wal").exists();
    let had_log = has_log();
    assert_fails(&sprag(&place, "check"), 0, warning);
    assert_eq!(has_log(), had_log, "check leaves no files");
    let host = place.run();
    assert!(host.log().contains(warning), "{}", host.log());
    assert_fails(&sprag(&place, "check"), 0, warning);
    let check = until("the health check reports it", PATIENCE, || failing_checks(&host).pop());
    assert_eq!(check, json!({ "name": "entities", "ok": false, "needed": false, "reason": warning }));
    assert_ne!(send_batch(&host, "b", 2), 200, "the full subscription blocks its topic");

    let preview = sprag(&place, "entities delete events/old");
    assert_fails(&preview, 2, "--yes");
    assert_eq!(preview.stdout, "would delete subscription events/old with 7 messages (7 active)\n");
    assert_fails(&sprag(&place, "entities delete events --yes"), 1, "this host's configuration declares");
    let token = host.api().post("/api/tokens", "t", &json!({ "name": "on-call", "role": "operator" }));
    let operator = host.api().with_token(token.expect("a response").ok()["token"].as_str().expect("a token"));
    let refused = operator.post("/api/entities/delete", "d", &json!({ "entity": "events/old" }));
    assert_eq!(refused.expect("a response").status, 403);

    sprag(&place, "entities delete events/old --yes --reason unused").done();
    let audit = &host.items("/api/audit?verb=delete-entity")[0];
    assert_eq!(
        [&audit["target"], &audit["reason"], &audit["count"]],
        [&json!("events/old"), &json!("unused"), &json!(7)]
    );
    assert_eq!(send_batch(&host, "b", 12), 200);
    assert!(failing_checks(&host).is_empty());
    assert!(!sprag(&place, "check").done().stderr.contains("events/old"));
    assert_fails(&sprag(&place, "entities delete events/old --yes"), 1, "SPR0201");

    unmatched_messages_are_reported(&place, &host);
}

fn unmatched_messages_are_reported(place: &Place, host: &Host) {
    assert_eq!(sprag(place, "send events --type Work --body ok --json").done().json()["unmatched"], false);
    let sent = sprag(place, "send events --type Wrok --id typo --json");
    assert_fails(&sent, 0, "matched no subscription");
    assert_eq!(sent.json()["unmatched"], true);
    assert_fails(&sprag(place, "send events --type Wrok --id waited --wait"), 1, "waited matched no subscription");
    let lines = format!("{{\"type\": \"Work\"}}\n{}", "{\"type\": \"Other\"}\n".repeat(30));
    fs::write(place.path().join("messages.jsonl"), lines).expect("the file can be written");
    assert_fails(&sprag(place, "send events --file messages.jsonl"), 0, "30 of 31 matched no subscription");

    assert!(host.scrape().text.contains("\nsprag_unmatched_messages_total{topic=\"events\"} 32\n"));
    let log = host.log();
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains("matched no subscription")));
    assert_eq!(lines.len(), 10, "{log}");
    assert!(["events", "Wrok", "typo"].iter().all(|word| lines[0].contains(word)), "{}", lines[0]);
}

#[test]
fn repeated_and_expired_messages_are_reported() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let queue = "[[queue]]\nname = 'brief'\nttl = '1s'\ndead_letter_on_expiry = false\nduplicate_window = '1h'";
    for engine in ["", POSTGRES] {
        let place = flow::place(&(config(engine, "") + queue), database.url());
        let host = place.run();
        for _ in 0..2 {
            assert_eq!(sprag(&place, "send brief --type Work --id same --json").done().json()["unmatched"], false);
        }
        until("the expiry is logged", PATIENCE, || host.log().contains("expired and was discarded").then_some(()));
        assert_eq!(host.log().matches("repeated an id").count(), 1, "{}", host.log());
    }
}

#[test]
fn on_the_embedded_engine() {
    a_removed_subscription_is_named_and_deleted("", "");
}

#[test]
fn on_the_postgresql_engine() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    a_removed_subscription_is_named_and_deleted(POSTGRES, database.url());
}

#[test]
fn an_entity_stays_while_another_host_declares_it() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let [old_place, place] = [OLD, ""].map(|more| flow::place(&config(POSTGRES, more), database.url()));
    let (old, host) = (old_place.run(), place.run());
    assert_eq!(host.items("/api/entities")[2]["origin"], "other-host");
    assert!(failing_checks(&host).is_empty());
    assert_fails(&sprag(&place, "entities delete events/old --yes"), 1, "another running host declares");
    assert_eq!(old.stop(), Some(0));
    sprag(&place, "entities delete events/old --yes").done();
}

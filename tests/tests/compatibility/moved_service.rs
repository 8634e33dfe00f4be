//! The upgrade of a service that must leave its endpoint. `markers.py` has left it a failed event and a timer there.

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::tds::Fake;
use sprag_tests::{host::Place, orders::version_claiming, service::FakeWorker};
use tokio::runtime::Runtime;

use super::{
    fixtures::{Postgres, Release, replace_in},
    interruption::open_embedded,
    upgrading::{apply, assert_start_refused, report},
};

const OLD_KEYS: &str = "url = \"SERVICE\"\nsecret = \"env:BILLING_SECRET\"";
const SPLIT: &str = r#"[[endpoint]]
name = "billing"
handlers = ["orders"]

[[endpoint]]
name = "billing-service"
handlers = ["billing"]
"#;

#[track_caller]
fn assert_findings(place: &Place, status: &str, expected: &[&str]) -> Vec<Value> {
    let report = report(place);
    let services = report["services"].as_array().expect("a list");
    let found = Vec::from_iter(services.iter().map(|service| &service["status"]));
    assert_eq!(json!([report["status"], found]), json!([status, expected]), "{report}");
    services.clone()
}

#[track_caller]
fn assert_detail(finding: &Value, part: &str) {
    assert!(finding["detail"].as_str().expect("a text").contains(part), "{finding}");
}

/// The statements stand in for the old release.
struct Changes<'a> {
    /// Moves the messages `Paid` and `Scan` from the queue `out` to the endpoint.
    queue_messages: &'a str,
    skip_event: &'a str,
    /// Leaves only `Paid`, which is the component's.
    finish_messages: &'a str,
}

fn check_split(place: &Place, changes: &Changes<'_>, execute: impl Fn(&str)) {
    let findings = assert_findings(place, "blocked", &["removed-keys"]);
    assert_detail(&findings[0], "replace `url`, `secret` in [handler.billing] with `service = true`");

    execute(changes.queue_messages);
    fs::create_dir_all(place.path().join("handlers")).expect("a writable directory");
    fs::write(place.handler("orders"), version_claiming("round-down", "Paid")).expect("a writable directory");
    replace_in(place, "sprag.toml", "[handler.billing]", "[handler.orders]\ngrant = ['state']\n[handler.billing]");
    let findings = assert_findings(place, "blocked", &["removed-keys", "shares-endpoint", "has-messages", "moves"]);
    assert_eq!(findings[1]["split"], SPLIT);
    assert_detail(&findings[2], "at billing (queued or scheduled: 2, unresolved: 1)");
    assert!(place.sprag(&["upgrade"]).stdout.contains(SPLIT));

    replace_in(place, "sprag.toml", OLD_KEYS, "service = true");
    replace_in(place, "sprag.toml", "[[endpoint]]\nname = \"billing\"\n", SPLIT);
    let findings = assert_findings(place, "blocked", &["has-messages", "moves"]);
    assert_detail(&findings[0], "at billing (queued or scheduled: 2, unresolved: 1)");
    let refused = place.sprag(&["upgrade", "--apply", "--hold", "--yes"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("let the old release finish"), "{refused:?}");

    execute(changes.skip_event);
    assert_detail(&assert_findings(place, "blocked", &["has-messages", "moves"])[0], "2, unresolved: 0");
    execute(changes.finish_messages);
    assert_detail(&assert_findings(place, "ready", &["moves"])[0], "will no longer match");
    assert_start_refused(place);
    apply(place, &[]);
    assert_findings(place, "up-to-date", &[]);
}

#[test]
fn a_service_leaves_a_shared_endpoint_of_a_data_directory_once_it_has_no_messages_there() {
    let place = Release::V0_6.unpack_engine("markers", "embedded");
    let changes = Changes {
        queue_messages: "UPDATE message SET entity = (SELECT id FROM entity WHERE name = 'billing')",
        skip_event: "UPDATE event SET outcome = 4 WHERE event_id = 'unconfirmed'",
        finish_messages: "DELETE FROM message WHERE seq > (SELECT min(seq) FROM message)",
    };
    check_split(&place, &changes, |sql| open_embedded(&place).execute_batch(sql).expect("the statement succeeds"));
}

#[test]
fn a_service_leaves_a_shared_endpoint_of_a_postgresql_engine_once_it_has_no_messages_there() {
    let place = Release::V0_6.unpack_engine("markers", "postgres");
    let postgres = Postgres::restore(&place);
    let changes = Changes {
        queue_messages: "UPDATE sprag_message SET entity = (SELECT id FROM sprag_entity WHERE name = 'billing')",
        skip_event: "UPDATE sprag_event SET outcome = 'skipped' WHERE event_id = 'unconfirmed'",
        finish_messages: "DELETE FROM sprag_message WHERE position('Zo'::bytea IN body) = 0",
    };
    check_split(&place, &changes, |sql| postgres.execute(sql));
}

#[test]
fn an_endpoint_whose_routing_keys_can_change_is_named() {
    let place = Release::V0_6.unpack_engine("markers", "embedded");
    replace_in(&place, "sprag.toml", OLD_KEYS, "service = true");
    assert_findings(&place, "ready", &[]);
    replace_in(&place, "sprag.toml", "[[endpoint]]\n", "[[endpoint]]\npublish_format = \"wolverine\"\n");
    assert_detail(&assert_findings(&place, "ready", &["full-types"])[0], "its messages from billing");
    apply(&place, &[]);
    assert_findings(&place, "up-to-date", &[]);
}

#[test]
fn the_steps_for_a_configuration_are_named_without_stored_data() {
    let config = r#"
        endpoint = [{ name = "shop", handlers = ["orders", "mail"] }]
        handler.mail = { url = "env:UNSET", secret = "env:UNSET", types = ["Invite", "Remind"] }
        handler.unused.service = true
    "#;
    let place = Place::new(config, &[]);
    let findings = assert_findings(&place, "blocked", &["removed-keys", "wrong-endpoints", "shares-endpoint", "moves"]);
    assert_detail(&findings[0], "`url`, `secret`, `types`");
    assert_detail(&findings[2], "send Invite, Remind to mail");
}

mod variants {
    use super::*;

    /// No recorded release has this store, so the test removes the completion mark from this release's.
    #[test]
    fn the_unresolved_events_of_a_service_are_found_in_a_fake_sql_server() {
        let runtime = Runtime::new().expect("a runtime");
        let server = runtime.block_on(Fake::start_migrated());
        let config = r#"
            host.console = "127.0.0.1:0"
            store.db = { kind = "sqlserver", url = "file:database.txt" }
            endpoint = [{ name = "shop", store = "db", handlers = ["billing"] }]
            handler.billing.service = true
        "#;
        let place = Place::new(config, &[]);
        fs::write(place.path().join("database.txt"), server.url()).expect("a writable directory");
        let host = place.run();
        let worker = FakeWorker::connect(&host, "billing");
        host.send("shop", &[json!({ "id": "m", "session": "s", "type": "Pay", "body": {} })]);
        worker.finish(&worker.run_of("m"), json!({ "result": "failed", "kind": "declined" }));
        host.outcome("m", "failed");
        assert_eq!(host.stop(), Some(0));

        runtime.block_on(server.batch("DELETE FROM sprag.schema_version WHERE one = 3"));
        let split = r#"handlers = ["orders"] }, { name = "billing", handlers = ["billing"]"#;
        replace_in(&place, "sprag.toml", r#"handlers = ["billing"]"#, split);
        assert_detail(&assert_findings(&place, "blocked", &["has-messages", "moves"])[0], "unresolved: 1");
    }
}

//! While PostgreSQL builds its indexes after an upgrade, a listing's first page can be empty although events match.

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{flow, host::Place};

const CONFIG: &str = r#"
host = { console = "127.0.0.1:0", engine = "db", mask = ["$.card"] }
store.db = { kind = "postgres", url = "file:database.txt" }
queue = [{ name = "orders", requires_session = true }]
endpoint = [{ name = "orders", source.queue = "orders", inbox = false }]
handler.orders = { limits.time = "1h", grant = ["state", "http:unused.test"], config = {} }
"#;

/// The lock stops the fold, so the failures stay uncounted.
const REMOVE_INDEXES: &str = "SELECT pg_advisory_lock('sprag_failure'::regclass::integer, 0); \
    INSERT INTO sprag_failure_backfill VALUES ('failed'); DROP INDEX sprag_event_session_history";

/// More newer events of each outcome than one page reads. Triggers and the purge index would only slow this down.
const ADD_NEWER_EVENTS: &str = "SET session_replication_role = replica; DROP INDEX sprag_event_purge; \
    UPDATE sprag_event SET at = at - 60000; \
    INSERT INTO sprag_event (hash, endpoint, event_id, event_type, outcome, attempts, enqueued_at, at) \
    SELECT outcome::bytea || int4send(n), endpoint, n, 'Other', outcome, 1, at, at + n \
    FROM sprag_event, generate_series(1, 20010) n";

#[test]
fn sessions_masks_and_erasures_read_past_an_empty_page() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let place = Place::new(CONFIG, &[("conformance-rust", "orders")]);
    flow::set_url(&place, database.url());
    let host = place.run();
    let message = |id: &str, body: Value| json!({ "id": id, "session": id, "type": "Conformance", "body": body });
    let end = json!({ "as": "failed", "kind": "declined", "text": "card secret was declined" });
    host.send("orders", &[message("old", json!({})), message("failed", json!({ "card": "secret", "end": end }))]);
    host.outcome("old", "completed");
    host.outcome("failed", "failed");
    let client = runtime.block_on(database.client());
    for sql in [REMOVE_INDEXES, ADD_NEWER_EVENTS] {
        runtime.block_on(client.batch_execute(sql)).unwrap();
    }
    let group = host.get("/api/groups")["items"][0]["key"].take();
    for filter in ["session=old", &format!("group={}", group.as_str().unwrap())] {
        let page = host.get(&format!("/api/events?{filter}"));
        assert!(page["items"] == json!([]) && page["next"].is_string(), "{filter}: {page}");
    }

    let detail = host.get("/api/sessions/detail?session=old");
    assert_eq!(detail["events"]["items"][0]["event_id"], "old");
    let blocked = host.get("/api/sessions/detail?session=failed");
    assert_eq!(blocked["waiting"][0]["event_id"], "failed");
    assert!(place.sprag(&["events", "--session", "old"]).done().stdout.contains("Conformance"));

    let token = place.sprag(&["token", "create", "reader", "--role", "reader"]).done().stdout;
    let groups = host.api().with_token(token.trim()).get("/api/groups").unwrap().ok();
    assert_eq!(groups["items"][0]["first_line"], "card *** was declined");
    let resubmit = format!("/api/groups/{}/resubmit", group.as_str().unwrap());
    assert_eq!(host.api().post(&resubmit, "key", &json!({ "dry_run": true })).unwrap().ok()["count"], 1);

    place.sprag(&["forget", "--session", "old", "--reason", "requested", "--yes"]).done();
    let left = runtime.block_on(client.execute("SELECT FROM sprag_event WHERE event_id = 'old'", &[]));
    assert_eq!(left.unwrap(), 0);
}

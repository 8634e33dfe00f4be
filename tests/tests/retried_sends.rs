//! A send that is repeated with its `Idempotency-Key` stores its messages once, also after a crash.
#![expect(clippy::unwrap_used, reason = "a failed request in a helper fails the test")]

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Answer, Api, Place},
};

const EMBEDDED: &str = "embedded = { listen = 'off', administration = 'off' }";
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }";
/// Nothing reads the queues, so they show every stored copy.
const CONFIG: &str = r#"
host.console = "127.0.0.1:0"
queue = [{ name = "orders" }, { name = "small", max_size = "1KiB" }, { name = "work", requires_session = false }]
topic = [{ name = "news" }]
endpoint = [{ name = "work", source.queue = "work", inbox = false }]
"#;

fn send(api: &Api, entity: &str, key: &str, messages: &Value) -> Answer {
    api.post(&format!("/api/send/{entity}"), key, messages).unwrap()
}

fn column(sent: &Value, name: &str) -> Value {
    sent["items"].as_array().unwrap().iter().map(|item| item[name].clone()).collect()
}

/// `lose_responses` puts the host's records into their state after a crash between a send's commit and its response.
fn a_retry_stores_nothing(engine: &str, url: &str, lose_responses: impl Fn()) {
    let place = Place::new(&format!("{engine}{CONFIG}"), &[("test-noop", "noop")]);
    flow::set_url(&place, url);
    let host = place.run();
    let batch = json!([{ "type": "Order", "id": "a" }, { "type": "Order" }, { "type": "Order", "id": "a" }]);
    let large = json!([{ "type": "Order", "body": "x".repeat(700) }]);
    let first = send(&host.api(), "orders", "batch", &batch).ok();
    let stored = column(&host.get("/api/peek?entity=orders"), "sequence_number");
    assert_eq!(column(&first, "sequence_number"), stored);
    assert_eq!(send(&host.api(), "orders", "batch", &batch).ok(), first);
    send(&host.api(), "small", "large", &large).ok();
    assert_eq!(column(&send(&host.api(), "news", "unmatched", &large).ok(), "unmatched"), json!([true]));
    host.kill();
    lose_responses();

    let host = place.run();
    let repeated = send(&host.api(), "orders", "batch", &batch).ok();
    // Only a response that was saved with the messages has the random id.
    let ids = column(&repeated, "message_id");
    assert!(ids == column(&first, "message_id") || ids == json!(["a", null, "a"]), "{ids}");
    // The first attempt has left no room for a second copy.
    send(&host.api(), "small", "large", &large).ok();
    let reused = send(&host.api(), "orders", "unmatched", &large);
    assert!(reused.status == 422 && reused.json["code"] == "SPR0216", "{reused:?}");
    assert_eq!(column(&host.get("/api/peek?entity=orders"), "sequence_number"), stored);
    assert_eq!(host.items("/api/peek?entity=small").len(), 1);

    let token = place.sprag(&["token", "create", "shop", "--role", "app", "--entity", "orders"]).done().stdout;
    send(&host.api().with_token(token.trim()), "orders", "batch", &batch).ok();
    assert_eq!(host.items("/api/peek?entity=orders").len(), 6, "a key belongs to its caller");
}

#[test]
fn on_the_embedded_engine() {
    // Responses are only in memory.
    a_retry_stores_nothing(EMBEDDED, "", || {});
}

#[test]
fn on_the_postgresql_engine() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let client = runtime.block_on(database.client());
    // Each row is saved as it was inserted, with whether its transaction has also taken a message's sequence number.
    let watch = "CREATE TABLE inserted (key bytea, value bytea, is_with_send bool); \
        CREATE FUNCTION save() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
            INSERT INTO inserted VALUES (NEW.key, NEW.value, \
                EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation = 'sprag_sequence'::regclass)); \
            RETURN NULL; END $$; \
        CREATE CONSTRAINT TRIGGER save AFTER INSERT ON sprag_state INITIALLY DEFERRED FOR EACH ROW \
            WHEN (NEW.key LIKE 'request/%') EXECUTE FUNCTION save()";
    runtime.block_on(client.batch_execute(watch)).unwrap();
    a_retry_stores_nothing(POSTGRES, database.url(), || {
        let sql = "WITH lost AS (UPDATE sprag_state s SET value = i.value FROM inserted i WHERE s.key = i.key \
            RETURNING i.is_with_send) SELECT count(*) FROM lost WHERE is_with_send";
        assert_eq!(flow::number(&runtime, &client, sql), 3);
    });
    let fences = "SELECT count(*) FROM sprag_state WHERE key LIKE 'sent/%'";
    assert!(flow::number(&runtime, &client, fences) >= 3, "these stop a host whose reservation has expired");
}

/// A request of over 1 MiB reserves its key first, and that reservation expires after a crash.
#[test]
fn a_large_request_on_the_postgresql_engine() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let client = runtime.block_on(database.client());
    let place = Place::new(&format!("{POSTGRES}{CONFIG}"), &[("test-noop", "noop")]);
    flow::set_url(&place, database.url());
    let host = place.run();
    let batch = Value::from(vec![json!({ "type": "Order", "body": "x".repeat(600 << 10) }); 2]);
    send(&host.api(), "orders", "batch", &batch).ok();
    let sql = "WITH lost AS (DELETE FROM sprag_state WHERE key LIKE 'request/%' RETURNING 1) SELECT count(*) FROM lost";
    assert_eq!(flow::number(&runtime, &client, sql), 1);

    send(&host.api(), "orders", "batch", &batch).ok();
    assert_eq!(flow::number(&runtime, &client, sql), 1);
    let reused = send(&host.api(), "orders", "batch", &json!([{ "type": "Order" }]));
    assert!(reused.status == 422 && reused.json["code"] == "SPR0216", "{reused:?}");
    assert_eq!(flow::number(&runtime, &client, "SELECT count(*) FROM sprag_message"), 2);
}

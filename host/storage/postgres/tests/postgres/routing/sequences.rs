//! Sequences that are behind the stored rows, as after logical replication.

use sprag_core::ids::SequenceNumber;
use sprag_postgres::{PostgresEngine, PostgresStore};
use sprag_store::Records as _;
use sprag_testkit::databases::{Client, migrated_database};
use sprag_transport::{MessageBrowser as _, MessageReceiver as _, MessageSender as _, Part, Session, Settlement};

use super::{HOUR, count, host, ids, message, queue};
use crate::support::{HANG_GUARD, open, options, shop, success, until};

const RESET: &str = "SELECT setval(oid, 1, false) FROM pg_class WHERE relkind = 'S'";

/// A row with the number 500 for every sequence.
const ROWS: &str = "INSERT INTO sprag_lane (lane, entity, head) VALUES ('lane', 1, 500); \
    INSERT INTO sprag_state VALUES ('e', 'k', 500, ''); \
    INSERT INTO sprag_staged (id, entity, header) OVERRIDING SYSTEM VALUE VALUES (500, 1, ''); \
    INSERT INTO sprag_history (event, n, kind, at, attempt) OVERRIDING SYSTEM VALUE VALUES ('e', 500, '', 0, 0); \
    INSERT INTO sprag_outbox (id, endpoint, entity, created_at, header, body) OVERRIDING SYSTEM VALUE \
    VALUES (500, '', '', 0, '', ''); \
    INSERT INTO sprag_audit OVERRIDING SYSTEM VALUE VALUES (500, 0, '', '', '', '', '', 0); \
    INSERT INTO sprag_action (id, kind, endpoint, target, by_whom, at, state, audit) OVERRIDING SYSTEM VALUE \
    VALUES (500, '', '', '', '', 0, '', 0)";

async fn behind(client: &Client) -> i64 {
    count(client, "pg_sequences WHERE coalesce(last_value, 0) < 500").await
}

async fn send(engine: &PostgresEngine, session: &str, id: &str) {
    engine.send(&"q".into(), vec![message(id, Some(session))]).await.unwrap();
}

async fn take(session: &dyn Session, settlement: Settlement) -> String {
    let delivery = session.receive(HANG_GUARD).await.unwrap().expect("a message is delivered");
    session.settle(delivery.lock, settlement).await.unwrap();
    delivery.message.message_id.as_ref().unwrap().to_string()
}

#[tokio::test]
async fn opening_advances_every_sequence_and_inspecting_none() {
    let database = migrated_database().await;
    let (client, role) = (database.client().await, database.role().await);
    client.batch_execute(&format!("{ROWS}; {RESET}")).await.unwrap();
    PostgresStore::inspect(options(database.url())).await.unwrap();
    assert_eq!(behind(&client).await, 7);
    open(database.url()).await;
    assert_eq!(behind(&client).await, 0);

    // The permissions in docs/run/connections.md do not include setval.
    client.batch_execute(&format!("GRANT EXECUTE ON FUNCTION sprag_advance_sequences TO {role}")).await.unwrap();
    client
        .batch_execute(&format!("{RESET}; SET ROLE {role}; SELECT sprag_advance_sequences(); RESET ROLE"))
        .await
        .unwrap();
    assert_eq!(behind(&client).await, 0);
    assert_eq!(client.execute("SELECT sprag_advance_sequences()", &[]).await.unwrap(), 0);
}

#[tokio::test]
async fn an_insert_advances_the_sequence_of_its_table() {
    let database = migrated_database().await;
    let (store, client) = (open(database.url()).await, database.client().await);
    client.batch_execute(ROWS).await.unwrap();
    for table in ["staged", "history", "outbox", "audit", "action"] {
        let insert = format!("INSERT INTO sprag_{table} OVERRIDING USER VALUE SELECT * FROM sprag_{table} WHERE false");
        client.batch_execute(&format!("{RESET}; {insert}")).await.unwrap();
        assert_eq!(behind(&client).await, 0, "{table}");
    }
    client.batch_execute(RESET).await.unwrap();
    store.write(&shop(), success("m")).await.unwrap();
    assert_eq!(count(&client, "sprag_outbox WHERE id > 500").await, 1);
}

#[tokio::test]
async fn a_reset_under_a_running_host_keeps_sessions_in_order() {
    let database = migrated_database().await;
    let (engine, client) = (host(&database, vec![queue("q").with_sessions()]).await, database.client().await);
    client.batch_execute("SELECT setval('sprag_sequence', 500)").await.unwrap();
    send(&engine, "s", "a").await;
    let session = engine.accept(&"q".into(), &"s".into(), HOUR).await.unwrap();
    assert_eq!(take(&*session, Settlement::Complete).await, "a");
    for id in ["b", "c"] {
        client.batch_execute(RESET).await.unwrap();
        send(&engine, "s", id).await;
    }
    let dead = Settlement::DeadLetter { reason: "Test".into(), description: String::new() };
    assert_eq!(take(&*session, dead).await, "b");

    let letters = engine.peek(&"q".into(), Part::DeadLetters, None, SequenceNumber(0), 1).await.unwrap();
    client.batch_execute(RESET).await.unwrap();
    assert_eq!(engine.replay_dead_letters(&"q".into(), &[letters[0].sequence]).await.unwrap(), 1);
    for id in ["c", "b"] {
        assert_eq!(take(&*session, Settlement::Complete).await, id);
    }
}

#[tokio::test]
async fn sprag_send_keeps_its_order_across_a_reset() {
    let database = migrated_database().await;
    let (engine, client) = (host(&database, vec![queue("q").with_sessions()]).await, database.client().await);
    let send = |id| format!("SELECT sprag_send('q', 'x', session => 's', id => '{id}')");
    // No host sees the rows before the commit.
    let script =
        format!("BEGIN ISOLATION LEVEL SERIALIZABLE; {}; {}; {RESET}; {}; COMMIT", send("a"), send("b"), send("c"));
    client.batch_execute(&script).await.unwrap();
    until("all are routed", async || count(&client, "sprag_staged").await == 0).await;
    assert_eq!(ids(&engine, "q", Part::Active).await, ["a", "b", "c"]);
}

#[tokio::test]
async fn stranded_messages_are_delivered_in_the_order_of_their_arrival() {
    let database = migrated_database().await;
    let (old, client) = (host(&database, vec![queue("q").with_sessions()]).await, database.client().await);
    client.batch_execute("SELECT setval('sprag_sequence', 500)").await.unwrap();
    for (session, id) in [("s", "before"), ("s", "stranded"), ("s", "after"), ("laneless", "orphan")] {
        send(&old, session, id).await;
    }
    drop(old);
    // Stranded messages: a number below the lane's head, and a message whose lane was released as empty.
    let strand = "UPDATE sprag_message SET enqueued_at = seq; \
        UPDATE sprag_message SET seq = 5 WHERE position('stranded' IN header) > 0; \
        DELETE FROM sprag_lane WHERE position('laneless' IN lane) > 0";
    client.batch_execute(&format!("{strand}; {RESET}")).await.unwrap();
    crate::support::upgrade(database.url()).await;

    let engine = host(&database, Vec::new()).await;
    let mut delivered = Vec::new();
    for _ in 0..2 {
        let session = engine.accept_next(&"q".into(), HANG_GUARD).await.unwrap().unwrap();
        let expected = if session.id().as_str() == "s" { 3 } else { 1 };
        let mut messages = Vec::new();
        for _ in 0..expected {
            messages.push(take(&*session, Settlement::Complete).await);
        }
        delivered.push(messages.join(" "));
    }
    delivered.sort();
    assert_eq!(delivered, ["before stranded after", "orphan"]);
}

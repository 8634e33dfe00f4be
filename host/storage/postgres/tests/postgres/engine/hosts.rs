//! Several hosts on one database: atomic commits, races and outages.

use std::time::Duration;

use futures_util::future::join_all;
use sprag_core::effect::StoreWrite;
use sprag_engine::{CommitError, Inbound, Ingress, Parked, Written};
use sprag_postgres::{Options, PostgresEngine};
use sprag_store::Records as _;
use sprag_testkit::{
    databases::{Client, Database, Server, Setup, migrated_database},
    store::sample::{self, statement},
};
use sprag_transport::{EntityMonitor as _, Error, MessageReceiver as _, MessageSender as _, Part};
use tokio::time::timeout;

use super::{
    DEADLINE, ORDERS, PAYMENTS, assert_consistent, claim, commit, complete, count, id, ids, message, open, peek, send,
    two_hosts,
};
use crate::support::{ask, options, shop, success, until, until_blocking};

/// Ends a session's lease or delay in the database, without notifying any host.
async fn expire(client: &Client, session: &str) {
    let sql = "UPDATE sprag_lane SET ready_at = (extract(epoch FROM now()) * 1000)::bigint - 1 \
        WHERE lane IN (SELECT lane FROM sprag_message WHERE session = $1)";
    assert_eq!(client.execute(sql, &[&session]).await.expect("the statement is valid"), 1);
}

async fn host_with_sql() -> (PostgresEngine, Client, Database) {
    let database = migrated_database().await;
    let (role, client) = (database.role().await, database.client().await);
    let create = format!("CREATE TABLE ledger (n integer UNIQUE INITIALLY DEFERRED); GRANT ALL ON ledger TO {role}");
    client.batch_execute(&create).await.expect("the table is created");
    (open(Options { sql_role: Some(role), ..options(database.url()) }).await, client, database)
}

/// The write of a successful run of message `m` that executed `text`.
async fn run_sql(host: &PostgresEngine, text: &str) -> StoreWrite {
    let store = host.store();
    let sql = store.sql().expect("the store has a role");
    let transaction = sql.begin(&shop()).await.expect("a transaction begins");
    sql.statement(transaction, statement(text, vec![])).await.expect("the statement is valid");
    let mut write = success("m");
    write.unit.transaction = Some(transaction);
    write.unit.writes.push(sample::put("k", "v"));
    write
}

async fn assert_effects(client: &Client, expected: i64) {
    for rows in ["ledger", "sprag_inbox", "sprag_state", "sprag_event", "sprag_message WHERE session IS NULL"] {
        assert_eq!(count(client, rows).await, expected, "{rows}");
    }
    assert_eq!(count(client, "sprag_message WHERE session = 's'").await, 1 - expected, "the input message");
    assert_consistent(client).await;
}

#[tokio::test]
async fn handler_sql_and_the_removal_of_the_message_are_one_transaction() {
    let (host, client, _database) = host_with_sql().await;
    send(&host, "s", "m").await;
    let (held, delivery) = claim(&host).await;
    // The deferred constraint fails at COMMIT, after every statement of the engine has succeeded.
    commit(&*held, &delivery, run_sql(&host, "INSERT INTO ledger VALUES (1), (1)").await).await.unwrap_err();
    assert_effects(&client, 0).await;

    expire(&client, "s").await;
    let (held, delivery) = claim(&host).await;
    let write = run_sql(&host, "INSERT INTO ledger VALUES (1)").await;
    assert_eq!(commit(&*held, &delivery, write).await.unwrap(), Written::Done);
    assert_effects(&client, 1).await;
}

#[tokio::test]
async fn the_sql_of_a_superseded_host_is_rolled_back() {
    let (host, client, database) = host_with_sql().await;
    send(&host, "s", "m").await;
    let (stale, delivery) = claim(&host).await;
    let write = run_sql(&host, "INSERT INTO ledger VALUES (1)").await;
    expire(&client, "s").await;
    let (_successor, redelivered) = claim(&open(options(database.url())).await).await;
    assert_eq!(redelivered.delivery_count, 2);
    let result = commit(&*stale, &delivery, write).await;
    assert!(matches!(result, Err(CommitError::LockLost)), "{result:?}");
    assert_effects(&client, 0).await;
}

#[tokio::test]
async fn a_stale_holder_does_not_fail_concurrent_commits() {
    let (first, second, database) = two_hosts().await;
    let client = database.client().await;
    let mut held = Vec::new();
    for session in (0..16).map(|n| n.to_string()) {
        send(&first, &session, &session).await;
        held.push(claim(&first).await);
    }
    expire(&client, "11").await;
    let (successor, redelivered) = claim(&second).await;

    let mut results = join_all(held.iter().map(|(claim, delivery)| complete(&**claim, delivery))).await;
    assert!(matches!(results.remove(11), Err(CommitError::LockLost)));
    assert!(results.iter().all(|result| matches!(result, Ok(Written::Done))), "{results:?}");
    assert_eq!(ids(&peek(&first, ORDERS, Part::Active).await), ["11"]);

    assert!(matches!(held[11].0.renew().await, Err(Error::LockLost)));
    assert!(matches!(held[11].0.release(Duration::ZERO).await, Ok(()) | Err(Error::LockLost)));
    assert_eq!(complete(&*successor, &redelivered).await.unwrap(), Written::Done);
    assert_eq!(peek(&first, PAYMENTS, Part::Active).await.len(), 16);
    assert_consistent(&client).await;
}

#[tokio::test]
async fn a_crash_on_a_parked_message_is_known_to_the_next_host() {
    let (first, second, database) = two_hosts().await;
    for id in ["parked", "active"] {
        send(&first, "s", id).await;
    }
    let session = first.accept(&ORDERS.into(), &"s".into(), DEADLINE).await.unwrap();
    let delivery = session.receive(DEADLINE).await.unwrap().unwrap();
    session.park(&delivery, 1, &delivery.message).await.unwrap();
    assert!(matches!(session.receive_parked().await, Ok(Parked::Copy(_))));
    expire(&database.client().await, "s").await;
    let (successor, _) = claim(&second).await;
    let Ok(Parked::Copy(parked)) = successor.fetch_parked().await else { panic!("the message is still parked") };
    assert_eq!(successor.provenance(&parked).counted_deliveries, Some(1));
}

#[tokio::test]
async fn a_read_of_session_state_waits_for_the_commit_that_changes_it() {
    let (host, _, database) = two_hosts().await;
    let blocker = database.client().await;
    let observer = database.client().await;
    send(&host, "s", "m").await;
    let (held, _) = claim(&host).await;
    blocker.batch_execute("BEGIN; SELECT FROM sprag_lane FOR UPDATE").await.unwrap();
    let read = async {
        let waiting = "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        until("the commit waits for the lane", async || count(&observer, waiting).await > 0).await;
        let (state, unblocked) = tokio::join!(held.state(), blocker.batch_execute("COMMIT"));
        unblocked.unwrap();
        state.unwrap()
    };
    let (written, state) = tokio::join!(held.set_state(Some("new".into())), read);
    written.unwrap();
    assert_eq!(state, Some("new".into()));
}

#[tokio::test]
async fn a_dropped_change_of_session_state_is_not_followed_by_the_old_state() {
    let (host, _, database) = two_hosts().await;
    let blocker = database.client().await;
    send(&host, "s", "m").await;
    let (held, _) = claim(&host).await;
    blocker.batch_execute("BEGIN; SELECT FROM sprag_lane FOR UPDATE").await.unwrap();
    tokio::select! {
        _ = held.set_state(Some("new".into())) => panic!("the lane is locked"),
        _ = until_blocking(&blocker) => {}
    }
    blocker.batch_execute("COMMIT").await.unwrap();
    until("the state is stored", async || count(&blocker, "sprag_lane WHERE state = 'new'").await == 1).await;
    assert!(matches!(held.state().await, Err(Error::LockLost)));
    held.release(Duration::ZERO).await.unwrap();
    assert_eq!(claim(&host).await.0.state().await.unwrap(), Some("new".into()));
}

/// Both statements start while a third connection locks the lane, so neither has the other in its first snapshot.
#[tokio::test]
async fn a_send_that_races_with_a_release_is_delivered() {
    let (holder, sender, database) = two_hosts().await;
    let (blocker, observer) = (database.client().await, database.client().await);
    let until_waiting = async |expected| {
        let waiting = "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        until("statements wait for the lane", async || count(&observer, waiting).await >= expected).await;
    };
    send(&sender, "s", "m").await;
    let (mut held, mut delivery) = claim(&holder).await;
    for (name, send_turn) in [("before", 0), ("after", 1)] {
        complete(&*held, &delivery).await.unwrap();
        blocker.batch_execute("BEGIN; SELECT FROM sprag_lane FOR UPDATE").await.unwrap();
        tokio::join!(
            async {
                until_waiting(send_turn).await;
                send(&sender, "s", name).await;
            },
            async {
                until_waiting(1 - send_turn).await;
                held.release(Duration::ZERO).await.unwrap();
            },
            async {
                until_waiting(2).await;
                blocker.batch_execute("COMMIT").await.unwrap();
            },
        );
        assert_consistent(&observer).await;
        (held, delivery) = claim(&holder).await;
        assert_eq!(id(&delivery), name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_hosts_that_send_and_consume_keep_each_senders_order() {
    const SESSIONS: usize = 4;
    let rounds = if std::env::var_os("SPRAG_SOAK").is_some() { 300 } else { 15 };
    let (first, second, database) = two_hosts().await;
    let hosts = [first, second, open(options(database.url())).await];
    let total = hosts.len() * SESSIONS * rounds;
    let produce = async |(sender, host): (usize, &PostgresEngine)| {
        for round in 0..rounds {
            // Each sender lists the sessions in a different order, which deadlocks unless locks are sorted.
            let sessions = (0..SESSIONS).map(|n| (n + sender) % SESSIONS);
            let batch = sessions.map(|session| message(&session.to_string(), &format!("{sender}-{session}-{round}")));
            host.send(&ORDERS.into(), batch.collect()).await.unwrap();
        }
    };
    let consume = async |host: &PostgresEngine| {
        let endpoint = host.endpoint(shop(), ORDERS.into());
        while host.describe(&PAYMENTS.into()).await.unwrap().active < total as u64 {
            for held in endpoint.claim(2, Duration::from_millis(50)).await.unwrap() {
                for delivery in held.fetch(3).await.unwrap() {
                    assert_eq!(complete(&*held, &delivery).await.unwrap(), Written::Done);
                }
                held.release(Duration::ZERO).await.unwrap();
            }
        }
        endpoint.suspend().await;
    };
    let work =
        async { tokio::join!(join_all(hosts.iter().enumerate().map(produce)), join_all(hosts.iter().map(consume))) };
    timeout(DEADLINE * rounds as u32 / 15, work).await.expect("every message is processed");

    let published = peek(&hosts[0], PAYMENTS, Part::Active).await;
    for prefix in (0..hosts.len() * SESSIONS).map(|n| format!("out-{}-{}-", n / SESSIONS, n % SESSIONS)) {
        let seen: Vec<_> = ids(&published).into_iter().filter_map(|id| id.strip_prefix(&prefix)).collect();
        assert_eq!(seen, (0..rounds).map(|round| round.to_string()).collect::<Vec<_>>(), "{prefix}");
    }
    assert_consistent(&database.client().await).await;
}

#[tokio::test]
async fn a_waiting_host_finds_work_without_a_notification() {
    let (first, second, database) = two_hosts().await;
    send(&first, "s", "m").await;
    claim(&first).await.0.release(Duration::from_secs(3_600)).await.unwrap();
    let endpoint = second.endpoint(shop(), ORDERS.into());
    let mut waiting = endpoint.claim(1, Duration::from_secs(3_600));
    assert!(timeout(Duration::from_millis(200), &mut waiting).await.is_err(), "the session is delayed");
    expire(&database.client().await, "s").await;
    assert_eq!(timeout(DEADLINE, waiting).await.expect("the host polls").unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_continue_after_a_server_crash() {
    let server = Server::start(Setup::default());
    let url = server.url("postgres");
    let (first, second) = (open(options(&url)).await, open(options(&url)).await);
    for id in ["1", "2"] {
        send(&second, "s", id).await;
    }
    let (held, delivery) = claim(&first).await;
    complete(&*held, &delivery).await.unwrap();
    let interrupted = held.fetch(1).await.unwrap().remove(0);

    server.stop();
    assert!(matches!(second.describe(&ORDERS.into()).await, Err(Error::Unavailable(_))));
    assert!(matches!(second.send(&ORDERS.into(), vec![message("s", "refused")]).await, Err(Error::Unavailable(_))));
    server.start_again();
    for host in [&first, &second] {
        until("the host reconnects", async || ask(&host.store(), "1").await.is_ok_and(|it| it.own_recorded)).await;
    }

    let client = server.client("postgres").await;
    expire(&client, "s").await;
    let (successor, redelivered) = claim(&second).await;
    assert!(matches!(complete(&*held, &interrupted).await, Err(CommitError::LockLost)));
    complete(&*successor, &redelivered).await.unwrap();
    successor.release(Duration::ZERO).await.unwrap();
    let ((_held, delivery), ()) = tokio::join!(claim(&first), send(&second, "s", "3"));
    assert_eq!(id(&delivery), "3");
    assert_eq!(ids(&peek(&first, PAYMENTS, Part::Active).await), ["out-1", "out-2"]);
    assert_consistent(&client).await;
}

/// A connector that loses its lease requeues its messages, which uses up a quorum queue's delivery limit.
#[tokio::test]
async fn a_feed_keeps_its_lease_while_the_database_rejects_messages() {
    let (host, _other, database) = two_hosts().await;
    let (client, feed) = (database.client().await, Ingress::acquire(&host, &ORDERS.into()).await.unwrap().unwrap());
    let reject = "CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END'; \
        CREATE TRIGGER reject BEFORE INSERT ON sprag_message EXECUTE FUNCTION reject()";
    client.batch_execute(reject).await.unwrap();
    let store = || feed.store(vec![Inbound { message: message("s", "m").into(), rejection: None }]);
    for _ in 0..3 {
        let result = store().await;
        assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    }
    client.batch_execute("DROP FUNCTION reject CASCADE").await.unwrap();
    store().await.unwrap();
    assert_eq!(ids(&peek(&host, ORDERS, Part::Active).await), ["m"]);
}

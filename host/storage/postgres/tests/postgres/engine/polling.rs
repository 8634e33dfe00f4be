//! What polls and claims cost, and that their lower bounds hide and reorder nothing.

use std::time::Duration;

use futures_util::future::select_all;
use sprag_entities::EntitySpec;
use sprag_postgres::{PostgresEngine, PostgresStore};
use sprag_sql::SqlStore;
use sprag_store::{Outbox as _, Records as _, Try};
use sprag_testkit::{
    databases::{Client, Server, Setup},
    store::sample,
    wait::guarded,
};
use sprag_transport::CallSupport as _;

use super::{DEADLINE, ORDERS, assert_consistent, claim, commit, complete, count, entities, id, message, open, send};
use crate::support::{options, shop, until};

/// Parts of the host's poll and of a claim.
const POLL: &str = "pg_snapshot_xip";
const CLAIM: &str = "set_config('sprag.lease_end'";

async fn logged_host() -> (Server, PostgresEngine) {
    let settings = vec![("log_statement".into(), "all".into()), ("autovacuum".into(), "off".into())];
    let server = Server::start(Setup { settings, ..Setup::default() });
    let host = open(options(&server.url("postgres"))).await;
    (server, host)
}

async fn until_polled(server: &Server, times: usize) {
    let polls = || server.log().matches(POLL).count();
    let expected = polls() + times;
    until("the host has polled", async || polls() >= expected).await;
}

async fn hold_snapshot(server: &Server) -> Client {
    let report = server.client("postgres").await;
    let begin = "SET application_name = report; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT";
    report.batch_execute(begin).await.expect("the transaction begins");
    report
}

/// The entries read from the matching indexes. Backends report them when they end, so drop the host first.
async fn entries_read(client: &Client, pattern: &str) -> i64 {
    let indexes = format!("pg_stat_user_indexes WHERE indexrelname ~ '{pattern}'");
    let backends = "pg_stat_activity WHERE application_name = 'sprag'";
    until("the host has disconnected", async || count(client, backends).await == 0).await;
    until("the scans are counted", async || count(client, &format!("{indexes} AND idx_scan > 1")).await > 0).await;
    let sum = format!("SELECT sum(idx_tup_read)::bigint FROM {indexes}");
    client.query_one(&sum, &[]).await.expect("the query is valid").get(0)
}

async fn publish(store: &SqlStore, session: &str, id: &str) {
    store.write(&shop(), sample::sends(&[("remote", Some(session), id)])).await.expect("the row is written");
}

/// Claims and deletes the due rows of the outbox, and returns their message ids.
async fn relay(store: &SqlStore) -> Vec<String> {
    let rows = store.outbox_claim(&[shop()], Try::First, 100, DEADLINE).await.expect("claiming works");
    store.outbox_sent(&Vec::from_iter(rows.iter().map(|row| row.id))).await.expect("deleting works");
    rows.into_iter().filter_map(|row| row.message.message_id).map(|id| id.to_string()).collect()
}

#[tokio::test]
async fn idle_endpoints_share_one_poll() {
    let (server, host) = logged_host().await;
    let mut queues = entities();
    queues.extend((0..8).map(|n| EntitySpec::queue(format!("idle-{n}"))));
    host.declare(queues.clone()).await.unwrap();
    host.join().await;
    let endpoints = Vec::from_iter(queues.iter().map(|queue| host.endpoint(shop(), queue.name.clone())));
    for endpoint in &endpoints {
        assert!(endpoint.claim(1, Duration::ZERO).await.unwrap().is_empty());
    }
    let start = server.log().len();
    assert!(server.log().contains(CLAIM));
    tokio::select! {
        _ = select_all(endpoints.iter().map(|endpoint| endpoint.claim(1, DEADLINE))) => panic!("nothing is ready"),
        () = until_polled(&server, 4) => {}
    }
    let log = server.log().split_off(start);
    assert_eq!(log.matches(CLAIM).count(), 0);
    assert!(!log.lines().any(|line| line.contains("sprag_host") && line.contains("pg_locks")), "{log}");
}

#[tokio::test]
async fn claims_skip_the_dead_entries_that_a_snapshot_keeps() {
    const DEAD: i64 = 2_000;
    const CLAIMS: i64 = 30;
    let (server, host) = logged_host().await;
    let _report = hold_snapshot(&server).await;
    let client = server.client("postgres").await;
    let history = format!(
        "INSERT INTO sprag_lane (lane, entity, ready_at) SELECT int8send(n), 1, n FROM generate_series(1, {DEAD}) n; \
         DELETE FROM sprag_lane"
    );
    client.batch_execute(&history).await.unwrap();
    for n in 0..CLAIMS {
        send(&host, &n.to_string(), &n.to_string()).await;
        let (held, delivery) = claim(&host).await;
        complete(&*held, &delivery).await.unwrap();
        held.release(Duration::ZERO).await.unwrap();
        if n == 0 {
            until_polled(&server, 3).await;
        }
    }
    assert_consistent(&client).await;
    let found = PostgresStore::diagnose(&options(&server.url("postgres"))).await.unwrap();
    assert!(found.len() == 1 && found[0].text.contains("application report"), "{found:?}");

    // Backends report their statistics when they end.
    drop(host);
    let index = "pg_stat_user_indexes WHERE indexrelname = 'sprag_lane_ready'";
    let backends = "pg_stat_activity WHERE application_name = 'sprag'";
    until("the host has disconnected", async || count(&client, backends).await == 0).await;
    until("the scans are counted", async || count(&client, &format!("{index} AND idx_scan > {CLAIMS}")).await > 0)
        .await;
    let read: i64 = client.query_one(&format!("SELECT idx_tup_read FROM {index}"), &[]).await.unwrap().get(0);
    // The first claim and full polls read them all.
    assert!((DEAD..DEAD * CLAIMS / 2).contains(&read), "{read} entries were read");
}

#[tokio::test]
async fn a_call_reads_the_versions_of_its_lane_once_and_polls_skip_cancelled_timers() {
    const DEAD: i64 = 500;
    const CALLS: i64 = 10;
    let (server, host) = logged_host().await;
    let _report = hold_snapshot(&server).await;
    let client = server.client("postgres").await;
    let history = format!(
        "DO $$ DECLARE place tid; BEGIN FOR n IN 1..{DEAD} LOOP \
         INSERT INTO sprag_lane (lane, entity) VALUES (int4send(1) || 'busy', 1) RETURNING ctid INTO place; \
         DELETE FROM sprag_lane WHERE ctid = place; END LOOP; END $$; \
         INSERT INTO sprag_message \
         (entity, part, id_assigned, enqueued_at, size, due_at, expires_at, lane, header, body) \
         SELECT 1, n % 2, false, 0, 0, 1e15, 1e15, '', '', '' FROM generate_series(1, {DEAD}) n; \
         DELETE FROM sprag_message"
    );
    client.batch_execute(&history).await.unwrap();
    let endpoint = host.endpoint(shop(), ORDERS.into());
    for n in 0..CALLS {
        assert!(endpoint.claim(8, Duration::ZERO).await.unwrap().is_empty());
        host.send_new_call(&ORDERS.into(), &shop(), &message("busy", &n.to_string())).await.unwrap();
        let held = endpoint.claim(8, DEADLINE).await.unwrap().remove(0);
        let delivery = held.fetch(1).await.unwrap().remove(0);
        commit(&*held, &delivery, sample::record(&[id(&delivery)])).await.unwrap();
        held.release(Duration::ZERO).await.unwrap();
    }
    let polls = || server.log().matches("coalesce(max(version), 0)").count();
    let earlier_polls = polls();
    until("upkeep has polled", async || polls() > earlier_polls).await;
    drop((endpoint, host));
    // A call looks up its lane nine times. One that is queued reads all versions again in its claim.
    let per_call = entries_read(&client, "sprag_lane_pkey").await / CALLS;
    assert!(per_call < 3 * DEAD, "{per_call} entries were read per call");
    assert_eq!(entries_read(&client, "sprag_message_(due|expiry)").await, 0);
}

#[tokio::test]
async fn outbox_claims_skip_sent_rows_and_keep_their_order() {
    const DEAD: i64 = 2_000;
    const CLAIMS: i64 = 40;
    let server = Server::start(Setup { settings: vec![("autovacuum".into(), "off".into())], ..Setup::default() });
    let store = crate::support::open(&server.url("postgres")).await;
    let client = server.client("postgres").await;
    client.batch_execute("VACUUM ANALYZE sprag_outbox").await.unwrap();
    let _report = hold_snapshot(&server).await;
    publish(&store, "s", "earlier").await;
    let history = format!(
        "CREATE TEMP TABLE saved AS TABLE sprag_outbox; \
         INSERT INTO sprag_outbox (endpoint, entity, created_at, header, body) \
         SELECT '', '', 0, '', '' FROM generate_series(1, {DEAD}); DELETE FROM sprag_outbox"
    );
    client.batch_execute(&history).await.unwrap();
    for id in (0..CLAIMS).map(|n| n.to_string()) {
        publish(&store, &id, &id).await;
        assert_eq!(relay(&store).await, [id]);
        assert!(store.outbox_claim(&[shop()], Try::Again, 100, DEADLINE).await.unwrap().is_empty());
    }

    client.batch_execute("BEGIN; INSERT INTO sprag_outbox OVERRIDING USER VALUE TABLE saved").await.unwrap();
    for id in ["a", "b", "c"] {
        publish(&store, id, id).await;
        assert_eq!(relay(&store).await, [id]);
    }
    client.batch_execute("COMMIT").await.unwrap();
    assert_eq!(relay(&store).await, ["earlier"], "the floor waits for a slow commit");

    // A failover can undo a deletion.
    client.batch_execute("INSERT INTO sprag_outbox OVERRIDING SYSTEM VALUE TABLE saved").await.unwrap();
    publish(&store, "s", "later").await;
    let mut relayed = relay(&store).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(10)).await;
    tokio::time::resume();
    relayed.extend(relay(&store).await);
    assert_eq!(relayed, ["earlier", "later"]);

    drop(store);
    // The first claims and full scans read them all.
    let read = entries_read(&client, "sprag_outbox").await;
    assert!(read < DEAD * CLAIMS / 2, "{read} entries were read");
}

#[tokio::test]
async fn lanes_below_the_floor_are_claimed() {
    let (server, host) = logged_host().await;
    let client = server.client("postgres").await;
    for session in ["late", "restored"] {
        send(&host, session, session).await;
        claim(&host).await.0.release(Duration::from_secs(3_600)).await.unwrap();
    }
    let make_ready = "BEGIN; SELECT pg_current_xact_id(); UPDATE sprag_lane \
        SET ready_at = extract(epoch FROM clock_timestamp()) * 1000 WHERE substring(lane FROM 5) = 'late'";
    client.batch_execute(make_ready).await.unwrap();
    until_polled(&server, 4).await;
    send(&host, "newer", "newer").await;
    client.batch_execute("COMMIT").await.unwrap();
    let claims = host.endpoint(shop(), ORDERS.into()).claim(1, Duration::ZERO).await.unwrap();
    assert_eq!(id(&claims[0].fetch(1).await.unwrap()[0]), "late", "a slow commit keeps its place in line");
    assert_eq!(id(&claim(&host).await.1), "newer");

    // A crash of the server can undo a claim, and ends the listener's connection.
    until_polled(&server, 2).await;
    let crash = "UPDATE sprag_lane SET ready_at = 5 WHERE substring(lane FROM 5) = 'restored'; \
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'NOTIFY%'";
    client.batch_execute(crash).await.unwrap();
    assert_eq!(id(&guarded("a full poll finds the lane", claim(&host)).await.1), "restored");
}

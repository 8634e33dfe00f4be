//! What polls and claims cost, and that their lower bounds hide no lane.

use std::time::Duration;

use futures_util::future::select_all;
use sprag_entities::EntitySpec;
use sprag_postgres::{PostgresEngine, PostgresStore};
use sprag_testkit::{
    databases::{Server, Setup},
    wait::guarded,
};

use super::{DEADLINE, ORDERS, assert_consistent, claim, complete, count, entities, id, open, send};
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
    let report = server.client("postgres").await;
    let client = server.client("postgres").await;
    report.batch_execute("SET application_name = report; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT").await.unwrap();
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

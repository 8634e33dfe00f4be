//! The send of a call claims its lane, if the host's worker has a slot for it.

use std::time::Duration;

use futures_util::{FutureExt as _, future::join_all};
use sprag_engine::{Engine, Written};
use sprag_postgres::PostgresEngine;
use sprag_store::Records as _;
use sprag_testkit::{store::sample, wait::until};
use sprag_transport::CallSupport as _;

use super::{DEADLINE, ORDERS, assert_consistent, claim, complete, count, id, message, send, two_hosts};
use crate::support::shop;

const HELD: &str = "sprag_lane WHERE entity > 0 AND token IS NOT NULL";

async fn call(host: &PostgresEngine, session: &str, id: &str) {
    host.send_new_call(&ORDERS.into(), &shop(), &message(session, id)).await.expect("the database is up");
}

/// The messages of the lanes that can be claimed now. The lanes stay held.
async fn poll(engine: &dyn Engine, slots: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for claim in engine.claim(slots, Duration::ZERO).await.expect("claiming works") {
        ids.extend(claim.fetch(8).await.expect("fetching works").iter().map(|delivery| id(delivery).to_owned()));
    }
    ids
}

#[tokio::test]
async fn other_hosts_get_only_the_calls_without_a_slot() {
    let (host, other, _database) = two_hosts().await;
    let local = host.endpoint(shop(), ORDERS.into());
    let remote = other.endpoint(shop(), ORDERS.into());
    assert!(poll(&*local, 3).await.is_empty());
    for session in ["a", "b", "c"] {
        call(&host, session, session).await;
    }
    assert_eq!(poll(&*remote, 8).await, ["c"]);
    assert_eq!(poll(&*local, 3).await, ["a", "b"]);
}

#[tokio::test]
async fn a_suspended_worker_releases_its_calls_without_a_delivery() {
    let (host, other, _database) = two_hosts().await;
    let local = host.endpoint(shop(), ORDERS.into());
    assert!(poll(&*local, 8).await.is_empty());
    call(&host, "a", "before").await;
    tokio::join!(biased; call(&host, "b", "during"), local.suspend());
    call(&host, "c", "after").await;
    for _ in 0..3 {
        assert_eq!(claim(&other).await.1.delivery_count, 1);
    }
}

#[tokio::test]
async fn a_call_passes_no_holder_delay_or_backlog() {
    let (host, other, database) = two_hosts().await;
    let local = host.endpoint(shop(), ORDERS.into());
    send(&host, "held", "1").await;
    let (holder, delivery) = claim(&other).await;
    send(&host, "delayed", "2").await;
    claim(&other).await.0.release(DEADLINE * 10).await.unwrap();
    assert!(poll(&*local, 8).await.is_empty());
    call(&host, "held", "3").await;
    call(&host, "delayed", "4").await;
    assert!(poll(&*local, 8).await.is_empty());
    assert_eq!(complete(&*holder, &delivery).await.unwrap(), Written::Done);

    for session in ["a", "b", "c"] {
        send(&host, session, session).await;
    }
    assert_eq!(poll(&*local, 2).await, ["a", "b"]);
    call(&host, "d", "d").await;
    assert_eq!(count(&database.client().await, HELD).await, 3);
}

/// The calls share a transaction, because all are queued before the single-threaded runtime can start any.
#[tokio::test]
async fn concurrent_calls_claim_their_session_once_and_keep_its_order() {
    let (host, _, database) = two_hosts().await;
    let local = host.endpoint(shop(), ORDERS.into());
    host.store().write(&shop(), sample::record(&["known"])).await.unwrap();
    assert!(poll(&*local, 8).await.is_empty());
    send(&host, "s", "sent").await;
    join_all(["known", "first", "second"].map(|id| call(&host, "s", id))).await;
    let client = database.client().await;
    assert_eq!(count(&client, HELD).await, 1);
    let claims = local.claim(8, DEADLINE).await.unwrap();
    assert_eq!(claims.len(), 1);
    let fetched = claims[0].fetch(8).await.unwrap();
    assert_eq!(Vec::from_iter(fetched.iter().map(id)), ["sent", "first", "second"]);
    assert_eq!(complete(&*claims[0], &fetched[0]).await.unwrap(), Written::Done);
    assert_consistent(&client).await;
}

#[tokio::test]
async fn the_call_of_a_disconnected_caller_reaches_the_worker() {
    let (host, _, database) = two_hosts().await;
    let local = host.endpoint(shop(), ORDERS.into());
    assert!(poll(&*local, 8).await.is_empty());
    assert_eq!(call(&host, "s", "call").now_or_never(), None);
    let client = database.client().await;
    until("the send has claimed the lane", async || count(&client, HELD).await == 1).await;
    assert_eq!(local.claim(8, DEADLINE).await.unwrap().len(), 1);
}

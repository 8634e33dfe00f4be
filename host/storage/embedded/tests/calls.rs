//! Which commits of a call are synced.

use std::time::Duration;

use sprag_core::{effect::StoreWrite, run::StateWrite};
use sprag_embedded::{Engine, EntitySpec};
use sprag_store::prelude::*;
use sprag_transport::{CallSupport as _, EntityMonitor as _, MessageSender as _};
use tempfile::TempDir;

use crate::support::{engine, in_session};

fn record(key: &str) -> StoreWrite {
    let mut write = StoreWrite::default();
    write.unit.writes.push(StateWrite { key: key.into(), value: Some("pending".into()), ttl: None });
    write
}

/// The endpoint `billing` reads `q`, and both counters have a block of numbers.
async fn serving() -> (Engine, TempDir) {
    let queue = EntitySpec { duplicate_detection: Some(Duration::from_secs(600)), ..EntitySpec::queue("q") };
    let forwarding = EntitySpec { forward_to: Some("q".into()), ..EntitySpec::queue("forwarding") };
    let (engine, dir) = engine(vec![queue, forwarding]).await;
    engine.endpoint("billing".into(), "q".into());
    call(&engine, "q", "billing", "first").await;
    engine.reserve_call(&"billing".into(), record("first")).await.expect("the record is new");
    assert_eq!(engine.stats().provisional_commits, 0, "a commit that moves a counter is synced");
    (engine, dir)
}

async fn call(engine: &Engine, entity: &str, endpoint: &str, id: &str) {
    engine.send_call(&entity.into(), &endpoint.into(), in_session("s", id)).await.expect("the call is accepted");
}

#[tokio::test]
async fn a_call_is_provisional_only_if_its_queue_and_its_store_are_this_engines() {
    let (engine, _dir) = serving().await;
    call(&engine, "forwarding", "billing", "forwarded").await;
    call(&engine, "q", "with-another-store", "split").await;
    engine.send(&"q".into(), vec![in_session("s", "sent")]).await.unwrap();
    assert_eq!(engine.stats().provisional_commits, 0);

    call(&engine, "q", "billing", "direct").await;
    engine.reserve_call(&"billing".into(), record("direct")).await.unwrap();
    assert_eq!(engine.stats().provisional_commits, 2);
    assert_eq!(engine.describe(&"q".into()).await.unwrap().active, 5);
    engine.sync_calls().await.unwrap();
}

#[tokio::test]
async fn a_send_that_duplicates_a_provisional_call_writes_to_the_log() {
    let (engine, _dir) = serving().await;
    let growth = async || {
        let before = engine.stats().log_bytes;
        engine.send(&"q".into(), vec![in_session("s", "call")]).await.unwrap();
        engine.stats().log_bytes - before
    };
    call(&engine, "q", "billing", "call").await;
    assert!(growth().await > 0, "SQLite syncs only a commit that writes");
    assert_eq!(growth().await, 0);
}

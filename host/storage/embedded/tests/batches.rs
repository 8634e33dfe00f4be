//! Prefetching and batch commits, beyond the engine conformance suite.

use std::time::Duration;

use sprag_core::{
    effect::{Commit, Effect, HistoryKind, HistoryLine, StoreWrite},
    message::{Body, Message},
    run::StateWrite,
    time::Timestamp,
};
use sprag_embedded::{EntitySpec, client::Mode};
use sprag_engine::CommitError;
use sprag_store::prelude::*;
use sprag_transport::{EntityMonitor as _, MessageSender as _};

use crate::support::{EVENTUALLY, claim, decided, engine, in_session, shorten_locks, timed};

fn queue() -> EntitySpec {
    EntitySpec::queue("q").with_sessions()
}

fn messages(count: usize) -> Vec<Message> {
    (0..count).map(|n| in_session("s", &n.to_string())).collect()
}

fn completing(event: &str) -> Commit {
    let history = Some(HistoryLine::new(event.into(), HistoryKind::Run, Timestamp(1)));
    let write = StoreWrite { history, ..StoreWrite::default() };
    Commit { endpoint: "billing".into(), effects: vec![Effect::Store(Box::new(write)), Effect::Complete] }
}

#[tokio::test]
async fn a_claim_takes_many_sessions_in_order() {
    let (engine, _dir) = engine(vec![queue()]).await;
    engine.send(&"q".into(), ["a", "b", "c"].map(|id| in_session(id, id)).to_vec()).await.unwrap();
    let endpoint = engine.endpoint("billing".into(), "q".into());
    for expected in [&["a", "b"][..], &["c"], &[]] {
        let claims = endpoint.claim(2, Duration::ZERO).await.unwrap();
        assert_eq!(claims.iter().map(|claim| claim.session().unwrap().as_str()).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn a_batch_is_one_transaction_and_repeats_no_event() {
    let (engine, _dir) = engine(vec![queue()]).await;
    engine.send(&"q".into(), messages(40)).await.unwrap();
    let (claim, deliveries) = claim(&engine, "q").await;
    let batch = |events: usize| {
        deliveries.iter().enumerate().map(|(n, it)| decided(it, completing(&(n % events).to_string()))).collect()
    };
    assert!(matches!(claim.commit(batch(39)).await, Err(CommitError::StateConflict)));
    assert!(engine.find_events("0").await.unwrap().is_empty());
    let before = engine.stats().commits;
    claim.commit(batch(40)).await.unwrap();
    assert_eq!(engine.stats().commits, before + 1);
    assert_eq!(engine.describe(&"q".into()).await.unwrap().active, 0);
}

#[tokio::test(start_paused = true)]
async fn an_expired_claim_counts_only_its_oldest_message() {
    let (engine, _dir, _clock) = timed(vec![queue()]).await;
    engine.send(&"q".into(), messages(3)).await.unwrap();
    for expected in [[1, 1, 1], [2, 1, 1]] {
        let (claim, deliveries) = claim(&engine, "q").await;
        assert_eq!(deliveries.iter().map(|it| it.delivery_count).collect::<Vec<_>>(), expected);
        shorten_locks(&engine, "q", async || assert!(claim.renew().await.is_ok())).await;
    }
}

#[tokio::test]
async fn size_bounds_a_prefetch_but_not_a_clients_credit() {
    let (engine, _dir) = engine(vec![queue()]).await;
    let large = |message| Message { body: Body::Data(vec![0; 200_000].into()), ..message };
    engine.send(&"q".into(), messages(5).into_iter().map(large).collect()).await.unwrap();
    let (claim, deliveries) = claim(&engine, "q").await;
    assert_eq!(deliveries.len(), 2);
    claim.release(Duration::ZERO).await.unwrap();
    let session = engine.source(&"q".into()).unwrap().accept(&"s".into(), EVENTUALLY).await.unwrap();
    for credit in [4, 1] {
        let received = session.receive(credit, EVENTUALLY, Mode::PeekLock).await.unwrap();
        assert_eq!(received.iter().map(|it| it.delivery_count).collect::<Vec<_>>(), vec![1; credit]);
    }
}

/// A scan always reads the file, so it is the reference for the cached lookup.
#[tokio::test]
async fn cached_state_equals_the_file() {
    let (engine, _dir) = engine(vec![]).await;
    let endpoint = "billing".into();
    let change =
        |size: Option<usize>, ttl| StateWrite { key: "k".into(), value: size.map(|size| vec![1; size].into()), ttl };
    let changes =
        [change(Some(1), None), change(None, None), change(Some(100_000), None), change(Some(2), Some(Duration::ZERO))];
    for first in &changes {
        for second in &changes {
            let mut write = StoreWrite::default();
            write.unit.writes = vec![first.clone(), second.clone()];
            engine.write(&endpoint, write).await.unwrap();
            let stored = engine.state_scan(&endpoint, "k", None, 1).await.unwrap().pop().map(|(_, entry)| entry);
            assert_eq!(stored.is_some(), second.value.is_some() && second.ttl.is_none());
            assert_eq!(engine.state_get(&endpoint, "k").await.unwrap(), stored);
        }
    }
}

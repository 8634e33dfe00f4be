//! Which commits of a call are synced, and how calls overtake a backlog.

use std::time::Duration;

use sprag_core::{effect::StoreWrite, message::Message, run::StateWrite, time::Timestamp};
use sprag_embedded::{Engine, EntitySpec, FilterSpec};
use sprag_store::prelude::*;
use sprag_transport::{Awaited, CallSupport as _, EntityMonitor as _, MessageSender as _};
use tempfile::TempDir;

use crate::support::{T0, claim, engine, in_session, timed};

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

fn with_sessions() -> Vec<EntitySpec> {
    vec![EntitySpec { requires_session: true, ..EntitySpec::queue("q") }]
}

#[tokio::test]
async fn callers_come_first_while_they_wait_and_the_backlog_gets_every_fourth_claim() {
    let (engine, _dir) = engine(with_sessions()).await;
    let prioritize = |id: &str| engine.prioritize(&"q".into(), Awaited::Session(id.into())).unwrap();
    drop(prioritize("gone"));
    let _callers = ["a", "b", "c", "d"].map(prioritize);
    let sessions = ["old", "older", "gone", "a", "b", "c", "d"];
    engine.send(&"q".into(), sessions.map(|id| in_session(id, id)).into()).await.unwrap();
    let claims = engine.endpoint("billing".into(), "q".into()).claim(10, Duration::ZERO).await.unwrap();
    let order: Vec<_> = claims.iter().map(|claim| claim.session().unwrap().as_str()).collect();
    assert_eq!(order, ["a", "b", "c", "old", "d", "older", "gone"]);
}

#[tokio::test]
async fn a_caller_does_not_shorten_a_backoff() {
    let (engine, _dir) = engine(with_sessions()).await;
    let _caller = engine.prioritize(&"q".into(), Awaited::Session("s".into()));
    call(&engine, "q", "billing", "call").await;
    claim(&engine, "q").await.0.release(Duration::from_secs(3_600)).await.unwrap();
    assert!(engine.endpoint("billing".into(), "q".into()).claim(1, Duration::ZERO).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_awaited_sessions_timers_overtake_due_timers_in_their_order() {
    let (engine, _dir, clock) = timed(with_sessions()).await;
    let timer =
        |session, id: &str, ms: i64| Message { scheduled_for: Some(Timestamp(T0 + ms)), ..in_session(session, id) };
    let backlog = (0..600).map(|n| timer("backlog", &n.to_string(), 100));
    engine.send(&"q".into(), backlog.chain([timer("s", "first", 200)]).collect()).await.unwrap();
    let _caller = engine.prioritize(&"q".into(), Awaited::Session("s".into()));
    let last_sent = engine.send(&"q".into(), vec![timer("s", "second", 300)]).await.unwrap()[0];
    clock.advance(1);
    let claims = engine.endpoint("billing".into(), "q".into()).claim_awaited(1).await.unwrap();
    let timers = claims[0].fetch(10).await.unwrap();
    let ids: Vec<_> = timers.iter().map(|timer| timer.message.message_id.as_ref().unwrap().as_str()).collect();
    assert_eq!(ids, ["first", "second"]);
    assert!(timers[1].sequence.0 < last_sent.0 + 600, "they were activated before the end of the backlog");
}

#[tokio::test]
async fn a_call_through_a_topic_overtakes_the_backlog_of_each_subscription() {
    let topic = "news".into();
    let subscription = |name| EntitySpec::subscription(&topic, name, FilterSpec::All);
    let entities = vec![EntitySpec::topic("news"), subscription("a"), subscription("b")];
    let (host, _dir) = engine(entities).await;
    host.send(&topic, vec![Message::default()]).await.unwrap();
    let call = Message { message_id: Some("call".into()), ..Message::default() };
    let sent = host.send_call(&topic, &"billing".into(), call).await.unwrap();
    assert_eq!(sent.copies.len(), 2);
    for (source, copy) in sent.copies {
        let _caller = host.prioritize(&source, copy);
        let claims = host.endpoint("billing".into(), source).claim(1, Duration::ZERO).await.unwrap();
        assert_eq!(claims[0].fetch(1).await.unwrap()[0].message.message_id, Some("call".into()));
    }
}

#[tokio::test(start_paused = true)]
async fn other_sessions_timers_are_no_earlier_input_of_an_awaited_session() {
    let (engine, _dir, _clock) = timed(with_sessions()).await;
    let due = Timestamp(T0 + 3_600_000);
    let timer = |n: u32| Message { scheduled_for: Some(due), ..in_session("backlog", &n.to_string()) };
    engine.send(&"q".into(), (0..4_100).map(timer).collect()).await.unwrap();
    for (session, has_input) in [("s", false), ("backlog", true)] {
        let _caller = engine.prioritize(&"q".into(), Awaited::Session(session.into()));
        let pending = engine.pending_input(&"q".into(), &session.into(), due).await.unwrap().unwrap();
        assert_eq!(pending.is_upstream, has_input);
    }
}

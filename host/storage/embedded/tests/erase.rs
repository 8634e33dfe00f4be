//! Erasing sessions under network clients and readers. `tests/tests/forget.rs` covers the whole command.

use std::{fs, path::Path, time::Duration};

use sprag_core::message::{Body, Message};
use sprag_embedded::{
    EntitySpec,
    client::{Mode, Settle},
};
use sprag_engine::{Eraser as _, QueueCounts, Selection};
use sprag_store::Records as _;
use sprag_transport::MessageSender as _;

use crate::support::*;

const SECRET: &str = "ada@example.com";

fn selection() -> Selection {
    Selection { sessions: ["s".into()].into(), ..Selection::default() }
}

fn personal(id: &str, copies: usize) -> Message {
    Message { body: Body::Data(SECRET.repeat(copies).into()), ..in_session("s", id) }
}

fn has_secret(directory: &Path) -> bool {
    let files = fs::read_dir(directory).expect("a directory").map(|file| file.expect("an entry").path());
    files.map(|path| fs::read(path).expect("a file")).any(|bytes| String::from_utf8_lossy(&bytes).contains(SECRET))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_loses_the_messages_that_it_has_locked_or_deferred() {
    let (engine, dir) = engine(vec![EntitySpec::queue("plain"), EntitySpec::queue("ordered").with_sessions()]).await;
    for entity in ["plain", "ordered"] {
        let messages = vec![personal("a", 1), personal("b", 1), personal("c", 1), in_session("other", "d")];
        engine.send(&entity.into(), messages).await.unwrap();
    }
    let defer = || Settle::Defer { modified: Vec::new() };
    let plain = engine.source(&"plain".into()).unwrap();
    let locked = plain.receive(2, EVENTUALLY, Mode::PeekLock).await.unwrap();
    plain.settle(locked[0].lock.unwrap().token, defer()).await.unwrap();
    let session = engine.source(&"ordered".into()).unwrap().accept(&"s".into(), EVENTUALLY).await.unwrap();
    let in_order = session.receive(2, EVENTUALLY, Mode::PeekLock).await.unwrap();
    session.settle(in_order[0].lock.unwrap().token, defer()).await.unwrap();
    session.set_state(Some(SECRET.into())).await.unwrap();

    let expected = QueueCounts { active: 4, deferred: 2, session_states: 1, ..QueueCounts::default() };
    assert_eq!(engine.count_messages(&selection()).await.unwrap(), expected);
    assert_eq!(engine.erase_messages(&selection()).await.unwrap(), expected);
    assert_eq!(engine.erase_messages(&selection()).await.unwrap(), QueueCounts::default());

    plain.settle(locked[1].lock.unwrap().token, defer()).await.unwrap_err();
    session.settle(in_order[1].lock.unwrap().token, defer()).await.unwrap_err();
    session.release().await.unwrap();
    let counts =
        |engine: &sprag_embedded::Engine| Vec::from_iter(engine.inventory().iter().map(|it| (it.active, it.parked)));
    assert_eq!(counts(&engine), [(1, 0); 2]);
    assert_eq!(counts(&reopen(engine, &dir).await), [(1, 0); 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_does_not_redeliver_an_erased_message_that_a_worker_held() {
    for spec in [EntitySpec::queue("q"), EntitySpec::queue("q").with_sessions()] {
        let (engine, dir) = engine(vec![spec]).await;
        engine.send(&"q".into(), vec![personal("a", 1)]).await.unwrap();
        let _held = claim(&engine, "q").await;
        let selection = Selection { sources: ["q".into()].into(), ..selection() };
        for pass in 1..=2 {
            assert!(engine.erase_messages(&selection).await.unwrap().in_flight > 0, "pass {pass} misses the worker");
        }
        engine.crash();
        assert_eq!(open_inline(dir.path()).inventory()[0].active, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_removes_old_remnants_once_readers_have_ended() {
    let (engine, dir) = engine(vec![EntitySpec::queue("q")]).await;
    // Small bodies leave remnants inside live pages, and large ones in free pages.
    for copies in [1, 10_000, 1] {
        engine.send(&"q".into(), vec![personal("a", copies), in_session("other", "b")]).await.unwrap();
    }
    let deadline = sprag_clock::real::instant() + EVENTUALLY;
    let reader = engine.snapshot(&"billing".into(), deadline).await.unwrap().unwrap();
    assert_eq!(engine.erase_messages(&selection()).await.unwrap().active, 3);

    let error = engine.compact(Duration::ZERO).await.unwrap_err();
    assert!(error.to_string().contains("still hold the old pages") && has_secret(dir.path()), "{error}");
    drop(reader);
    engine.compact(EVENTUALLY).await.unwrap();
    assert!(!has_secret(dir.path()));

    engine.send(&"q".into(), vec![message("later")]).await.unwrap();
    engine.crash();
    assert_eq!(open_inline(dir.path()).inventory()[0].active, 4);
}

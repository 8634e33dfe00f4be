//! Entities that go by themselves when nobody uses them.

#![expect(clippy::unwrap_used, reason = "helpers of tests, where a panic is the answer")]

use std::time::Duration;

use crate::support::*;
use sprag_core::{ids::EntityName, message::Message, time::Timestamp};
use sprag_embedded::{Engine, EntitySpec, FilterSpec, client::Mode};

fn brief(spec: EntitySpec) -> EntitySpec {
    EntitySpec { auto_delete_on_idle: Some(Duration::from_secs(300)), ..spec }
}

fn names(names: &[&str]) -> Vec<EntityName> {
    names.iter().map(|name| EntityName::from(*name)).collect()
}

async fn send(engine: &Engine, to: &str, message: Message) {
    engine.target(&to.into()).unwrap().send(vec![message]).await.unwrap();
}

/// Each way to use an entity keeps it; the others go, with what they hold.
#[tokio::test(start_paused = true)]
async fn what_nobody_uses_goes() {
    let (engine, _dir, clock) = timed(vec![EntitySpec::queue("stays"), EntitySpec::topic("shop")]).await;
    let error = EntitySpec { auto_delete_on_idle: Some(Duration::from_secs(299)), ..EntitySpec::queue("q") };
    let error = engine.create_entity(error, vec![]).await.unwrap_err();
    assert!(error.to_string().contains("at least 5 min"), "{error}");
    for name in ["left", "sent", "received", "peeked", "scheduled", "awaited"] {
        engine.create_entity(brief(EntitySpec::queue(name)), vec![]).await.unwrap();
    }
    engine.create_entity(brief(EntitySpec::queue("held").with_sessions()), vec![]).await.unwrap();
    let forwards = EntitySpec { forward_to: Some("stays".into()), ..EntitySpec::queue("forwards") };
    engine.create_entity(brief(forwards), vec![]).await.unwrap();
    engine.create_entity(brief(EntitySpec::topic("t")), vec![]).await.unwrap();
    for (topic, name) in [("t", "used"), ("shop", "unused")] {
        let spec = EntitySpec::subscription(&topic.into(), name, FilterSpec::All);
        engine.create_entity(brief(spec), vec![]).await.unwrap();
    }
    send(&engine, "left", message("1")).await;
    send(&engine, "scheduled", Message { scheduled_for: Some(Timestamp(T0 + 86_400_000)), ..message("1") }).await;
    let session = engine.source(&"held".into()).unwrap().accept(&"a".into(), Duration::ZERO).await.unwrap();
    let awaited = engine.source(&"awaited".into()).unwrap();
    let mut waiting = Box::pin(awaited.receive(1, EVENTUALLY, Mode::PeekLock));
    assert!(futures_poll(&mut waiting).await.is_none());

    clock.advance(299);
    assert_eq!(engine.remove_idle().await.unwrap(), []);
    send(&engine, "sent", message("1")).await;
    // What a subscription gets is no use of it.
    send(&engine, "shop", message("1")).await;
    for name in ["received", "t/used"] {
        engine.source(&name.into()).unwrap().receive(1, Duration::ZERO, Mode::PeekLock).await.unwrap();
    }
    engine.source(&"peeked".into()).unwrap().peek(sprag_core::ids::SequenceNumber(0), 1, None).await.unwrap();
    clock.advance(1);
    assert_eq!(engine.remove_idle().await.unwrap(), names(&["left", "shop/unused"]));
    assert!(engine.source(&"left".into()).is_err());

    clock.advance(300);
    drop((waiting, session));
    let gone = engine.remove_idle().await.unwrap();
    assert_eq!(gone, names(&["sent", "received", "peeked", "t"]), "and not what was let go just now");
    clock.advance(300);
    assert_eq!(engine.remove_idle().await.unwrap(), names(&["awaited", "held"]));
    let left: Vec<_> = engine.all_entities().into_iter().map(|it| it.spec.name).collect();
    assert_eq!(left, names(&["stays", "shop", "scheduled", "forwards"]));
}

/// A restart is no use, and takes no time away.
#[tokio::test(start_paused = true)]
async fn the_last_use_is_known_after_a_restart() {
    let (engine, dir, clock) = timed(vec![]).await;
    engine.create_entity(brief(EntitySpec::queue("q")), vec![]).await.unwrap();
    clock.advance(200);
    send(&engine, "q", message("1")).await;
    clock.advance(50);
    assert_eq!(engine.remove_idle().await.unwrap(), []);
    engine.close().await;
    drop(engine);
    clock.advance(249);
    let engine = open_inline(dir.path());
    assert_eq!(engine.entity(&"q".into()).unwrap().accessed_at, Timestamp(T0 + 200_000));
    assert_eq!(engine.remove_idle().await.unwrap(), []);
    clock.advance(1);
    assert_eq!(engine.remove_idle().await.unwrap(), names(&["q"]));
}

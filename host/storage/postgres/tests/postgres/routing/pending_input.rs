//! What both engines report about the input that a workflow's timer has to wait for.

use sprag_core::{message::Message, time::Timestamp};
use sprag_engine::Ingress;
use sprag_entities::EntitySpec;
use sprag_store::{Store, Try};
use sprag_testkit::store::sample;
use sprag_transport::{Error, Part, PendingInput, ReceivingTransport, Watermark};

use super::{Engines, HOUR, forwarding, from_now, message, peek, queue, subscription};

async fn engines() -> Engines {
    let topic = EntitySpec::topic("topic");
    Engines::new(vec![queue("q").with_sessions(), queue("other"), topic, forwarding(subscription("all"), "q")]).await
}

fn in_hours(hours: i64) -> Timestamp {
    from_now(hours * 3_600_000).unwrap()
}

async fn pending(engine: &dyn ReceivingTransport, session: &str, hours: i64) -> PendingInput {
    engine.pending_input(&"q".into(), &session.into(), in_hours(hours)).await.unwrap().unwrap()
}

#[tokio::test]
async fn only_a_sessions_own_scheduled_and_queued_messages_are_pending() {
    let engines = engines().await;
    for entity in ["q", "topic", "other"] {
        engines.send(entity, vec![Message { scheduled_for: Some(in_hours(2)), ..message("m", Some(entity)) }]).await;
    }
    engines.send("q", vec![message("a", Some("one")), message("b", Some("two")), message("c", Some("two"))]).await;
    for engine in engines.both() {
        for (session, hours, expected) in [("q", 1, false), ("q", 3, true), ("topic", 3, true), ("other", 3, false)] {
            assert_eq!(pending(engine, session, hours).await.is_upstream, expected, "{session} in {hours} h");
        }
        assert_eq!(pending(engine, "one", 3).await, PendingInput::default());
        assert!(pending(engine, "two", 3).await.is_queued);
    }
}

#[tokio::test]
async fn a_due_time_in_the_past_does_not_backdate_a_message() {
    let engines = engines().await;
    engines.send("topic", vec![Message { scheduled_for: Some(in_hours(-2)), ..message("m", Some("s")) }]).await;
    for engine in engines.both() {
        assert!(peek(engine, "q", Part::Active).await[0].message.first_stored_at > Some(in_hours(-1)));
    }
}

#[tokio::test]
async fn an_outbox_row_is_pending_until_it_needs_an_operator() {
    let engines = engines().await;
    let exercise = async |engine: &dyn ReceivingTransport, store: &dyn Store| {
        store.write(&sample::endpoint(), sample::sends(&[("topic", Some("s"), "m")])).await.unwrap();
        let row = store.outbox_claim(&[sample::endpoint()], Try::First, 1, HOUR).await.unwrap().remove(0);
        assert!((in_hours(-1)..in_hours(1)).contains(&row.created_at));
        for (session, hours, expected) in [("s", 1, true), ("s", -1, false), ("other", 1, false)] {
            assert_eq!(pending(engine, session, hours).await.is_upstream, expected, "{session} in {hours} h");
        }
        store.outbox_failed(&[row.id], "refused", 1, None).await.unwrap();
        assert!(!pending(engine, "s", 1).await.is_upstream);
    };
    exercise(&engines.embedded, &engines.embedded).await;
    exercise(&engines.postgres, &engines.postgres.store()).await;
}

#[tokio::test]
async fn a_staged_row_is_pending_even_behind_a_long_backlog() {
    let engines = engines().await;
    let client = engines.database.client().await;
    let stage = async |sql: &str| {
        client.batch_execute(&format!("{sql}; UPDATE sprag_staged SET retry_at = 1e15")).await.unwrap();
    };
    stage(r#"SELECT sprag_send('topic', '', session => 'a"é')"#).await;
    for (session, hours, expected) in [("a\"é", 1, true), ("a\"é", -1, false), ("a", 1, false)] {
        assert_eq!(pending(&engines.postgres, session, hours).await.is_upstream, expected, "{session} in {hours} h");
    }
    stage("SELECT sprag_send('q', '', session => n::text) FROM generate_series(1, 600) n").await;
    assert!(pending(&engines.postgres, "600", 1).await.is_upstream);
    assert!(!pending(&engines.postgres, "600", -1).await.is_upstream);
}

#[tokio::test]
async fn a_watermark_is_set_under_the_lease_and_outlasts_it() {
    let engines = engines().await;
    let exercise = async |engine: &dyn ReceivingTransport, ingress: &dyn Ingress| {
        let feed = ingress.acquire(&"q".into()).await.unwrap().unwrap();
        assert_eq!(pending(engine, "s", 0).await.watermark, Watermark::Unknown);
        feed.set_watermark(2 * HOUR).await.unwrap();
        feed.release().await.unwrap();
        assert!(matches!(feed.set_watermark(9 * HOUR).await, Err(Error::LockLost)));
        let successor = ingress.acquire(&"q".into()).await.unwrap().unwrap();
        let watermark = pending(engine, "s", 0).await.watermark;
        assert!(matches!(watermark, Watermark::At(at) if (in_hours(-3)..in_hours(-1)).contains(&at)), "{watermark:?}");
        assert_eq!(successor.watermark().map(Watermark::At), Some(watermark));
        successor
    };
    exercise(&engines.embedded, &engines.embedded).await;
    exercise(&engines.postgres, &engines.postgres).await;
}

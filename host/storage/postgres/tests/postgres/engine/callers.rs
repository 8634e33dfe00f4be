//! What the engine does for waiting callers.

use futures_util::future::join_all;
use sprag_core::{message::Message, time::Timestamp};
use sprag_engine::Engine;
use sprag_entities::{EntitySpec, FilterSpec};
use sprag_postgres::PostgresEngine;
use sprag_store::Records as _;
use sprag_testkit::store::sample;
use sprag_transport::{Awaited, CallSupport as _, EntityMonitor as _, MessageSender as _, Part, Priority};
use tokio::time::timeout;

use super::{DEADLINE, ORDERS, PAYMENTS, assert_consistent, count, id, ids, message, peek, send, two_hosts};
use crate::support::shop;

fn wait_for(host: &PostgresEngine, session: &str) -> Priority {
    host.prioritize(&ORDERS.into(), Awaited::Session(session.into())).expect("the queue has sessions")
}

/// The first message of each awaited lane that one claim takes. The lanes stay held.
async fn claim_awaited(engine: &dyn Engine) -> Vec<String> {
    let claims = timeout(DEADLINE, engine.claim_awaited(16)).await.expect("a lane is ready").expect("claiming works");
    let mut messages = Vec::new();
    for claim in claims {
        messages.push(id(&claim.fetch(1).await.expect("fetching works")[0]).to_owned());
    }
    messages
}

#[tokio::test]
async fn callers_get_three_of_four_claims_while_they_wait() {
    let (host, _, _database) = two_hosts().await;
    for session in ["old1", "old2", "gone", "a", "b", "c", "d"] {
        send(&host, session, session).await;
    }
    drop(wait_for(&host, "gone"));
    let _callers = ["a", "b", "c", "d"].map(|session| wait_for(&host, session));
    let engine = host.endpoint(shop(), ORDERS.into());
    let mut claims = Vec::new();
    for _ in 0..7 {
        claims.extend(engine.claim(1, DEADLINE).await.unwrap());
    }
    let order = Vec::from_iter(claims.iter().map(|claim| claim.session().unwrap().as_str()));
    assert_eq!(order, ["a", "b", "c", "old1", "d", "old2", "gone"]);
}

#[tokio::test]
async fn a_full_endpoint_claims_only_for_callers() {
    let (host, other, _database) = two_hosts().await;
    let engine = host.endpoint(shop(), ORDERS.into());
    let _callers = ["local", "remote"].map(|session| wait_for(&host, session));
    send(&host, "backlog", "backlog").await;
    for (sender, session) in [(&host, "local"), (&other, "remote")] {
        send(sender, session, session).await;
        assert_eq!(claim_awaited(&*engine).await, [session]);
    }

    let sequences = host.send(&PAYMENTS.into(), ["backlog", "call"].map(sample::message).into()).await.unwrap();
    let _caller = host.prioritize(&PAYMENTS.into(), Awaited::Message(sequences[1]));
    assert_eq!(claim_awaited(&*host.endpoint(shop(), PAYMENTS.into())).await, ["call"]);
}

#[tokio::test]
async fn a_callers_timer_does_not_wait_for_the_activation_of_others() {
    let (host, _, database) = two_hosts().await;
    let timer = |id| Message { scheduled_for: Some(Timestamp(1 << 45)), ..message(id, id) };
    host.send(&ORDERS.into(), ["backlog"; 600].into_iter().chain(["call"]).map(timer).collect()).await.unwrap();
    let _caller = wait_for(&host, "call");
    // Another host holds the lease for upkeep, and is far behind.
    let stall = "INSERT INTO sprag_lane (lane, entity, token, ready_at) VALUES (int4send(0) || 'upkeep', 0, 1, 1e15); \
        UPDATE sprag_message SET due_at = 1";
    database.client().await.batch_execute(stall).await.unwrap();
    assert_eq!(claim_awaited(&*host.endpoint(shop(), ORDERS.into())).await, ["call"]);
    assert_eq!(count(&database.client().await, "sprag_message WHERE part = 1").await, 600);
    let pending = host.pending_input(&ORDERS.into(), &"call".into(), Timestamp(2)).await.unwrap().unwrap();
    assert!(!pending.is_upstream, "the timer may fire");
}

/// The calls share a transaction, because all are queued before the single-threaded runtime can start any.
#[tokio::test]
async fn a_call_with_a_known_id_leaves_nothing_and_fails_no_other() {
    let (host, _, database) = two_hosts().await;
    let endpoint = shop();
    let orders = ORDERS.into();
    let _engine = host.endpoint(shop(), ORDERS.into());
    host.store().write(&endpoint, sample::record(&["known"])).await.unwrap();
    let calls = ["first", "known", "last"].map(|id| message(id, id));
    let sent = join_all(calls.iter().map(|call| host.send_new_call(&orders, &endpoint, call))).await;
    assert_eq!(Vec::from_iter(sent.into_iter().map(|call| call.unwrap().is_some())), [true, false, true]);
    assert_eq!(ids(&peek(&host, ORDERS, Part::Active).await), ["first", "last"]);
    let client = database.client().await;
    assert_eq!(count(&client, "sprag_lane").await, 2);
    assert_consistent(&client).await;
}

#[tokio::test]
async fn a_call_through_a_topic_overtakes_the_backlog_of_each_subscription() {
    let topic = "news".into();
    let subscription = |name| EntitySpec::subscription(&topic, name, FilterSpec::All);
    let entities = vec![EntitySpec::topic("news"), subscription("a"), subscription("b")];
    let (host, _, _database) = two_hosts().await;
    host.declare(entities).await.unwrap();
    host.send(&topic, vec![Message::default()]).await.unwrap();
    let call = Message { message_id: Some("call".into()), ..Message::default() };
    let sent = host.send_call(&topic, &"billing".into(), call).await.unwrap();
    assert_eq!(sent.copies.len(), 2);
    for (source, copy) in sent.copies {
        let _caller = host.prioritize(&source, copy);
        let claims = host.endpoint("billing".into(), source).claim(1, DEADLINE).await.unwrap();
        assert_eq!(claims[0].fetch(1).await.unwrap()[0].message.message_id, Some("call".into()));
    }
}

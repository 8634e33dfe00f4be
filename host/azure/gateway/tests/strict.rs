//! Tier emulation, compared with the default mode, for requests that the official SDKs refuse to make.

use bytes::Bytes;
use sprag_amqp::{
    message::{BATCH_FORMAT, write_data},
    performative::DeliveryState,
    value::Value,
};
use sprag_core::message::{self as core, Body, Message};
use sprag_embedded::{EntitySpec, FilterSpec, Operation, Tier};
use sprag_transport::MessageSender as _;
use tokio::net::TcpStream;

use crate::support::{Broker, Client, condition, in_session, map, message};

const TOO_LARGE: &str = "amqp:link:message-size-exceeded";
const BUSY: &str = "com.microsoft:server-busy";

fn with_properties(count: usize, value: &core::Value) -> Message {
    Message { properties: (0..count).map(|n| (format!("p{n}").into(), value.clone())).collect(), ..Message::default() }
}

#[tokio::test]
async fn message_limits_apply_to_clients_and_to_the_host() {
    let text = |size| core::Value::String("x".repeat(size).into());
    let id = |id: String| Message { message_id: Some(id.into()), ..Message::default() };
    let body = |size| Message { body: Body::Data(vec![0; size].into()), ..Message::default() };
    let cases = [
        (id("é".repeat(128)), "Accepted"),
        (id("x".repeat(129)), "amqp:not-allowed"),
        (id("😀".repeat(65)), "amqp:not-allowed"),
        (with_properties(1, &core::Value::Binary(Bytes::from_static(b"x"))), TOO_LARGE),
        (with_properties(1, &text(32_768)), "Accepted"),
        (with_properties(1, &text(32_769)), TOO_LARGE),
        (with_properties(63, &text(1_024)), "Accepted"),
        (with_properties(64, &text(1_024)), TOO_LARGE),
        (body(255 << 10), "Accepted"),
        (Message { body: body(255 << 10).body, ..with_properties(1, &text(1_024)) }, TOO_LARGE),
    ];
    for tier in [None, Some(Tier::Standard)] {
        let broker = Broker::emulating(tier, vec![EntitySpec::queue("q")]).await;
        let mut client = broker.client().await;
        let sender = client.sender("q").await.unwrap();
        for (index, (message, on_azure)) in cases.iter().enumerate() {
            let expected = tier.map_or("Accepted", |_| on_azure);
            let mut encoded = Vec::new();
            sprag_messages::write_bare(&mut encoded, message);
            assert_eq!(condition(&client.send(sender, &encoded).await), expected, "{tier:?}, case {index}");
            let sent = broker.engine.send(&"q".into(), vec![message.clone()]).await;
            assert_eq!(sent.is_ok(), expected == "Accepted", "{tier:?}, case {index}");
        }
    }
}

#[tokio::test]
async fn premium_accepts_a_large_message_but_not_as_a_batch() {
    let (large, mut batch) = (message(&"x".repeat(1 << 20)), Vec::new());
    write_data(&mut batch, &large);
    for (tier, expected) in [(None, "Accepted"), (Some(Tier::Premium), TOO_LARGE)] {
        let queue = EntitySpec { max_message_size: 2 << 20, ..EntitySpec::queue("q") };
        let broker = Broker::emulating(tier, vec![queue]).await;
        let mut client = broker.client().await;
        let sender = client.sender("q").await.unwrap();
        assert_eq!(client.send(sender, &large).await, DeliveryState::Accepted);
        let id = client.transfer_as(BATCH_FORMAT, sender, &batch, false).await;
        assert_eq!(condition(&client.outcome(id).await), expected);
    }
}

#[tokio::test]
async fn requests_of_earlier_sprag_clients_work_only_in_the_default_mode() {
    for (tier, found, allowed) in [(None, 200, 200), (Some(Tier::Standard), 204, 400)] {
        let broker = Broker::emulating(tier, vec![EntitySpec::queue("q").with_sessions()]).await;
        let mut client = broker.client().await;
        let sender = client.sender("q").await.unwrap();
        client.send(sender, &in_session("s", "one")).await;
        let node = client.requests("q/$management").await.unwrap();

        let since = |time| map([("last-updated-time", Value::Timestamp(time))]);
        assert_eq!(client.manage(&node, "get-message-sessions", since(253_402_300_799_999)).await.0, found);
        assert_eq!(client.manage(&node, "get-message-sessions", since(253_402_300_800_000)).await.0, 200);

        let peek = map([("from-sequence-number", Value::Long(0)), ("session-id", "s".into())]);
        assert_eq!(client.manage(&node, "peek-message", peek.clone()).await.0, found);
        let receiver = client.attach(Client::<TcpStream>::of_session("q", Some("s"), None)).await.unwrap().0;
        assert_eq!(client.manage(&node, "peek-message", peek).await.0, 200);

        let state = map([("session-id", "s".into()), ("session-state", Value::Binary(vec![0; 257 << 10].into()))]);
        assert_eq!(client.manage(&node, "set-session-state", state).await.0, allowed);

        client.give(receiver, 0, 1, false).await;
        let locks = Value::List(vec![client.receive(receiver).await.lock_token()]);
        let unlock = map([("disposition-status", "unlocked".into()), ("lock-tokens", locks)]);
        assert_eq!(client.manage(&node, "update-disposition", unlock).await.0, allowed);
    }
}

#[tokio::test]
async fn throttled_operations_are_counted_and_have_no_effect() {
    let subscription = |name| EntitySpec::subscription(&"t".into(), name, FilterSpec::All);
    let entities = vec![EntitySpec::topic("t"), subscription("a"), subscription("b").with_sessions()];
    let broker = Broker::emulating(Some(Tier::Standard), entities).await;
    let meter = broker.engine.meter();
    for operation in [Operation::Send, Operation::Peek, Operation::AcceptSession, Operation::Receive] {
        meter.throttle_next(operation, 1);
    }
    let mut client = broker.client().await;
    let sender = client.sender("t").await.unwrap();
    assert_eq!(condition(&client.send(sender, &in_session("s", "throttled")).await), BUSY);
    assert_eq!(client.send(sender, &in_session("s", "retried")).await, DeliveryState::Accepted);

    let node = client.requests("t/a/$management").await.unwrap();
    for status in [503, 200] {
        let peek = map([("from-sequence-number", Value::Long(0))]);
        assert_eq!(client.manage(&node, "peek-message", peek).await.0, status);
    }
    let refusal = client.attach(Client::<TcpStream>::of_session("t/b", None, None)).await.unwrap_err();
    assert_eq!(refusal.condition.as_str(), BUSY);
    let receiver = client.receiver("t/a", 1).await.unwrap();
    let received = client.receive(receiver).await;
    assert_eq!(received.body(), "retried");
    client.settle(received.id, DeliveryState::Accepted).await;

    let counts = meter.snapshot().into_iter().filter(|count| count.calls > 0);
    assert_eq!(
        counts.map(|count| (count.label, count.calls, count.throttled)).collect::<Vec<_>>(),
        [("send", 2, 1), ("receive", 1, 1), ("peek", 2, 1), ("settle", 1, 0), ("accept-session", 1, 1)]
    );
    assert_eq!(meter.credits(), 5, "one message sent, evaluated by two filters, peeked and received");
}

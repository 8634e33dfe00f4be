//! Behaviour that Azure's limits require, against the strict broker.

use std::{collections::BTreeSet, time::Duration};

use sprag_core::{
    ids::{EntityName, SequenceNumber},
    message::{Body, IdKind, Message, Value, property},
};
use sprag_embedded::{EntitySpec, Operation, Tier};
use sprag_servicebus::{Config, ServiceBus, administration::Path};
use sprag_testkit::transport::parked_copy;
use sprag_transport::{
    EntityMonitor as _, MessageBrowser as _, MessageReceiver as _, MessageSender as _, Metered as _, Parked, Part,
    SCAN_LIMIT, Settlement,
};

use crate::{
    namespace::Namespace,
    support::{
        Broker, EVENTUALLY, HOUR, config, message, queue,
        simulated::{SimulatedBroker, simulate},
        transport, with_sessions,
    },
};

const START: SequenceNumber = SequenceNumber(0);

fn specs() -> Vec<EntitySpec> {
    let mails = EntitySpec { duplicate_detection: Some(Duration::from_secs(600)), ..queue("mails") };
    vec![with_sessions("orders"), with_sessions("orders.deferred"), mails]
}

async fn start() -> (Namespace, ServiceBus) {
    let namespace = Namespace::start().await;
    namespace.broker.engine.declare(specs()).await.expect("valid entities");
    let config = Config {
        administration_port: Some(namespace.port),
        throttle_delay: Duration::from_millis(5),
        ..config(namespace.broker.address(), &specs())
    };
    (namespace, ServiceBus::new(config).expect("valid configuration"))
}

async fn fill(namespace: &Namespace, entity: &str, count: usize, session: impl Fn(usize) -> String) {
    let messages = (0..count).map(|n| message(Some(&session(n)), &n.to_string()));
    namespace.broker.engine.send(&entity.into(), messages.collect()).await.expect("sent");
}

#[tokio::test]
async fn throttled_operations_are_retried_without_a_redelivery() {
    use Operation::{AcceptSession, GetSessionState, RenewSessionLock, Send, Settle, UpdateDisposition};
    let (namespace, client) = start().await;
    let (meter, orders) = (namespace.broker.engine.meter(), "orders".into());
    for operation in [Send, AcceptSession, GetSessionState, RenewSessionLock, UpdateDisposition] {
        meter.throttle_next(operation, 2);
    }
    meter.throttle_next(Settle, 1);
    client.send(&orders, vec![message(Some("s"), "1"), message(Some("s"), "2")]).await.unwrap();
    let session = client.accept_next(&orders, EVENTUALLY).await.unwrap().unwrap();
    session.state().await.unwrap();
    session.renew().await.unwrap();
    for id in ["1", "2"] {
        let delivery = session.receive(EVENTUALLY).await.unwrap().unwrap();
        assert_eq!(delivery.message.message_id, Some(id.into()));
        session.settle(delivery.lock, Settlement::Complete).await.unwrap();
    }
    assert_eq!((client.throttled(), meter.count(Operation::Receive), meter.count(UpdateDisposition)), (11, 2, 3));
    assert_eq!(client.describe(&orders).await.unwrap().active, 0);
}

#[test]
fn settlement_falls_back_to_a_request_when_the_link_is_lost() {
    simulate(async {
        let broker = SimulatedBroker::start(specs()).await;
        let ((client, network), mails) = (broker.connect(|_| {}), "mails".into());
        client.send(&mails, vec![message(None, "1")]).await.unwrap();
        let delivery = client.receive(&mails, 1, EVENTUALLY).await.unwrap().remove(0);
        network.cut();
        crate::support::until("the connection is closed", || broker.connections() == 0).await;
        crate::support::eventually(|| client.settle(&mails, delivery.lock, Settlement::Complete)).await;
        assert_eq!(broker.engine.meter().count(Operation::UpdateDisposition), 1);
    });
}

#[tokio::test]
async fn duplicate_detection_drops_neither_replays_nor_control_messages() {
    let (_namespace, client) = start().await;
    let (mails, mut sent) = ("mails".into(), message(None, "7"));
    sent.rare_mut().message_id_kind = IdKind::Ulong;
    let take = async |settlement| {
        let delivery = client.receive(&mails, 1, EVENTUALLY).await.unwrap().remove(0);
        assert_eq!(*delivery.message, sent);
        client.settle(&mails, delivery.lock, settlement).await.unwrap();
    };
    for _ in 0..2 {
        client.send(&mails, vec![sent.clone()]).await.unwrap();
    }
    take(Settlement::DeadLetter { reason: "test".into(), description: String::new() }).await;
    assert_eq!(client.describe(&mails).await.unwrap().active, 0, "the broker drops a producer's duplicate");
    let dead = client.peek(&mails, Part::DeadLetters, None, START, 1).await.unwrap();
    client.replay_dead_letters(&mails, &[dead[0].sequence]).await.unwrap();
    take(Settlement::Complete).await;
    client.enqueue(&mails, sent.clone()).await.unwrap();
    take(Settlement::Complete).await;
}

#[tokio::test]
async fn a_stored_copy_loses_its_expiry_and_its_binary_signature() {
    let (_namespace, client) = start().await;
    let orders = "orders".into();
    client.send(&orders, vec![message(Some("s"), "1")]).await.unwrap();
    let session = client.accept_next(&orders, EVENTUALLY).await.unwrap().unwrap();
    let delivery = session.receive(EVENTUALLY).await.unwrap().unwrap();
    let (mut copy, now) = (parked_copy(&delivery, 0), sprag_clock::now());
    copy.set_property(property::SIGNATURE, Value::Binary("abc".into()));
    copy.rare_mut().creation_time = Some(now);
    copy.rare_mut().absolute_expiry_time = Some(now.after(Duration::from_secs(600)));
    session.park(&delivery, 0, &copy).await.unwrap();
    client.enqueue(&orders, copy).await.unwrap();
    session.settle(delivery.lock, Settlement::Complete).await.unwrap();
    let Parked::Copy(parked) = session.receive_parked().await.unwrap() else { panic!("nothing is parked") };
    for copy in [parked.message, session.receive(EVENTUALLY).await.unwrap().unwrap().message] {
        assert_eq!((copy.time_to_live, copy.text_property(property::SIGNATURE)), (None, Some("YWJj")));
    }
}

#[tokio::test]
async fn a_single_message_may_exceed_the_batch_limit() {
    let dir = tempfile::tempdir().unwrap();
    let specs = vec![EntitySpec { max_message_size: 4 << 20, ..queue("large") }];
    let broker = Broker::emulating(Some(Tier::Premium), dir.path(), specs.clone()).await;
    let (client, large) = (transport(broker.address(), &specs), "large".into());
    let sent = Message { body: Body::Data(vec![7; 2 << 20].into()), ..message(None, "1") };
    client.send(&large, vec![sent.clone()]).await.unwrap();
    assert!(client.receive(&large, 1, EVENTUALLY).await.unwrap()[0].message.body == sent.body);
}

#[tokio::test]
async fn bodies_and_responses_may_span_several_frames() {
    let (_namespace, client) = start().await;
    let (orders, text) = ("orders".into(), "x".repeat(200_000));
    let session = client.accept(&orders, &"s".into(), EVENTUALLY).await.unwrap();
    let value = Value::string(text.as_str());
    for body in [Body::Data(text.clone().into()), Body::Value(value.clone()), Body::Lists(vec![vec![value]])] {
        let sent = Message { body, ..message(Some("s"), "1") };
        client.send(&orders, vec![sent.clone()]).await.unwrap();
        assert!(client.peek(&orders, Part::Active, None, START, 1).await.unwrap()[0].message == sent);
        let delivery = session.receive(EVENTUALLY).await.unwrap().unwrap();
        assert!(*delivery.message == sent);
        session.settle(delivery.lock, Settlement::Complete).await.unwrap();
    }
    session.set_state(Some(text.clone().into())).await.unwrap();
    assert!(session.state().await.unwrap() == Some(text.into()));
}

#[tokio::test]
async fn counts_are_cached_and_capped_only_without_the_administration_api() {
    let (namespace, client) = start().await;
    let (meter, orders) = (namespace.broker.engine.meter(), "orders".into());
    fill(&namespace, "orders", 700, |_| "s".into()).await;
    for _ in 0..3 {
        let depth = client.depth(&orders).await.unwrap();
        assert_eq!((depth.info.active, depth.caveat), (700, None));
    }
    assert_eq!((meter.count(Operation::Administration), meter.total()), (2, 2));
    let capped = transport(namespace.broker.address(), &specs()).depth(&orders).await.unwrap();
    assert_eq!((capped.info.active, meter.messages(Operation::Peek)), (500, 500));
    assert!(capped.caveat.unwrap().contains("administration_port"));
}

#[tokio::test]
async fn a_retry_and_the_start_of_a_drain_cost_the_same_with_any_backlog() {
    let (namespace, client) = start().await;
    let (meter, orders) = (namespace.broker.engine.meter(), "orders".into());
    for _ in 0..if std::env::var_os("SPRAG_SOAK").is_some() { 100 } else { 1 } {
        fill(&namespace, "orders", 1_000, |_| "s".into()).await;
        fill(&namespace, "orders.deferred", 1_000, |_| "s".into()).await;
    }
    let later = sprag_clock::now().after(Duration::from_secs(600));
    client.enqueue(&orders, Message { scheduled_for: Some(later), ..message(Some("s"), "retry") }).await.unwrap();
    assert!(client.cancel_scheduled_id(&orders, &"retry".into()).await.unwrap());
    assert!(!client.cancel_scheduled_id(&orders, &"unknown".into()).await.unwrap());
    assert_eq!(meter.total(), 3);
    let session = client.accept(&orders, &"s".into(), EVENTUALLY).await.unwrap();
    assert!(matches!(session.receive_parked().await, Ok(Parked::Copy(_))));
    assert_eq!((meter.total(), meter.messages(Operation::Peek)), (7, 200));
}

#[tokio::test]
async fn a_zero_count_replaces_a_failed_peek_of_transfer_dead_letters() {
    let (namespace, _) = start().await;
    let peek = async |administration_port| {
        // A delay beyond the operation timeout turns throttling into an error.
        let config = config(namespace.broker.address(), &specs());
        let config = Config { administration_port, throttle_delay: Duration::from_secs(60), ..config };
        namespace.broker.engine.meter().throttle_next(Operation::Peek, 1);
        let queue = "orders/$Transfer/$DeadLetterQueue".into();
        ServiceBus::new(config).unwrap().peek(&queue, Part::Active, None, START, 1).await
    };
    assert!(peek(None).await.is_err());
    assert_eq!(peek(Some(namespace.port)).await.unwrap(), []);
}

#[tokio::test]
async fn a_session_held_elsewhere_is_scanned_in_bounded_steps() {
    let (namespace, client) = start().await;
    let (engine, orders, late) = (&namespace.broker.engine, EntityName::from("orders"), "late".into());
    fill(&namespace, "orders", SCAN_LIMIT + 1, |n| if n < SCAN_LIMIT { "early" } else { "late" }.into()).await;
    let scan = async |from| client.scan(&orders, Part::Active, Some(&late), from, 10).await.unwrap();
    assert_eq!((scan(START).await.messages.len(), engine.meter().messages(Operation::Peek)), (1, 1));
    let _held = engine.accept(&orders, &late, EVENTUALLY).await.unwrap();
    let first = scan(START).await;
    let second = scan(first.resume_at.unwrap()).await;
    assert_eq!((first.messages.len(), second.messages.len(), second.resume_at), (0, 1, None));
}

#[tokio::test]
async fn session_pages_list_each_session_once() {
    let (namespace, client) = start().await;
    fill(&namespace, "orders", 7, |n| format!("s{n}")).await;
    fill(&namespace, "orders.deferred", 7, |n| format!("s{}", n + 4)).await;
    let (orders, mut cursor, mut listed) = ("orders".into(), Some("0".to_owned()), BTreeSet::new());
    while cursor.is_some() {
        let page = client.session_page(&orders, cursor.as_deref(), false, 3).await.unwrap();
        assert!(page.sessions.len() <= 3 && page.sessions.into_iter().all(|info| listed.insert(info.session)));
        cursor = page.next;
    }
    assert_eq!(listed.len(), 11);
    assert!(client.session_page(&orders, Some("-1"), false, 3).await.is_err());
}

#[tokio::test]
async fn an_entity_can_be_deleted() {
    let (namespace, path) = (Namespace::start().await, Path::queue("temporary"));
    namespace.administration.create(&path, &[], None).await.unwrap();
    namespace.administration.delete(&path).await.unwrap();
    assert!(namespace.administration.delete(&path).await.unwrap_err().is_not_found());
}

#[tokio::test]
async fn a_held_session_requests_nothing_while_the_namespace_throttles() {
    let (namespace, _) = start().await;
    let config = Config { throttle_delay: HOUR, ..config(namespace.broker.address(), &specs()) };
    let (client, meter) = (ServiceBus::new(config).unwrap(), namespace.broker.engine.meter());
    fill(&namespace, "orders", 10, |_| "s".into()).await;
    let session = client.accept_next(&"orders".into(), EVENTUALLY).await.unwrap().unwrap();
    session.prefetch(2);
    crate::support::until("two messages are prefetched", || meter.count(Operation::Receive) == 2).await;
    // The response to a request follows the transfers and flow frames that were sent before it.
    session.state().await.unwrap();
    meter.throttle_next(Operation::RenewSessionLock, 1);
    session.renew().await.unwrap_err();
    session.prefetch(8);
    assert_eq!(session.receive_many(8).await.unwrap().len(), 2);
    tokio::select! {
        biased;
        received = session.receive_many(8) => panic!("received during the pause: {received:?}"),
        () = async { for _ in 0..3 { session.state().await.unwrap(); } } => {}
    }
    assert_eq!(meter.count(Operation::Receive), 2);
}

#[tokio::test]
async fn a_session_prefetches_at_most_16_mib_of_the_largest_messages() {
    let (namespace, _) = start().await;
    let config = Config { max_message_size: 4 << 20, ..config(namespace.broker.address(), &specs()) };
    let (client, meter) = (ServiceBus::new(config).unwrap(), namespace.broker.engine.meter());
    fill(&namespace, "orders", 20, |_| "s".into()).await;
    let session = client.accept_next(&"orders".into(), EVENTUALLY).await.unwrap().unwrap();
    session.prefetch(64);
    crate::support::until("messages are prefetched", || meter.count(Operation::Receive) >= 4).await;
    session.state().await.unwrap();
    assert_eq!(meter.count(Operation::Receive), 4);
}

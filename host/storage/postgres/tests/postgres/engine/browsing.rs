//! Operators' queries and actions that the transport suite does not cover, from a host that did not send the messages.

use std::time::Duration;

use sprag_core::{
    ids::{EntityName, SequenceNumber},
    message::Message,
};
use sprag_engine::{Inbound, Ingress};
use sprag_entities::EntitySpec;
use sprag_postgres::PostgresEngine;
use sprag_testkit::store::sample;
use sprag_transport::{
    EntityMonitor as _, MessageBrowser as _, MessageReceiver as _, MessageSender as _, Part, Settlement,
};

use super::{
    DEADLINE, ORDERS, PAYMENTS, assert_consistent, claim, count, entities, id, ids, message, peek, send, two_hosts,
};
use crate::support::until;

const HOUR: Duration = Duration::from_secs(3_600);

async fn declare(hosts: [&PostgresEngine; 2], more: &[EntitySpec]) {
    for host in hosts {
        host.declare([&entities(), more].concat()).await.expect("the entities are valid");
    }
}

fn dead_letter() -> Settlement {
    Settlement::DeadLetter { reason: "Invalid".into(), description: "a\0b".into() }
}

#[tokio::test]
async fn concurrent_replays_append_each_dead_letter_once_and_in_order() {
    let (first, second, database) = two_hosts().await;
    let orders = EntityName::from(ORDERS);
    let session = first.accept(&orders, &"s".into(), DEADLINE).await.unwrap();
    let mut sequences = Vec::new();
    for id in ["1", "2", "3"] {
        first.send(&orders, vec![Message { time_to_live: Some(HOUR), ..message("s", id) }]).await.unwrap();
        let delivery = session.receive(DEADLINE).await.unwrap().unwrap();
        session.settle(delivery.lock, dead_letter()).await.unwrap();
        sequences.extend([delivery.sequence; 2]);
    }
    session.release(Duration::ZERO).await.unwrap();
    sequences.extend(first.send(&orders, vec![message("s", "active")]).await.unwrap());
    let dead = peek(&second, "orders/$deadletterqueue", Part::Active).await;
    assert_eq!((ids(&dead), dead[0].dead_letter_description.as_deref()), (vec!["1", "2", "3"], Some("a\0b")));
    assert_eq!(second.remove_dead_letters(&PAYMENTS.into(), &sequences).await.unwrap(), 0);

    let (one, other) =
        tokio::join!(first.replay_dead_letters(&orders, &sequences), second.replay_dead_letters(&orders, &sequences));
    assert_eq!(one.unwrap() + other.unwrap(), 3);
    assert_eq!(ids(&peek(&second, ORDERS, Part::Active).await), ["active", "1", "2", "3"]);
    let client = database.client().await;
    assert_eq!(count(&client, "sprag_message WHERE expires_at = enqueued_at + 3600000").await, 3);
    assert_consistent(&client).await;
}

#[tokio::test]
async fn an_unreadable_row_is_listed_as_a_dead_letter_and_blocks_nothing() {
    let (first, second, database) = two_hosts().await;
    send(&first, "s", "corrupt").await;
    database.client().await.batch_execute("UPDATE sprag_message SET header = ''").await.unwrap();
    send(&first, "s", "intact").await;
    assert_eq!(id(&claim(&first).await.1), "intact");
    let dead = peek(&second, ORDERS, Part::DeadLetters).await.remove(0);
    assert_eq!(dead.dead_letter_reason.as_deref(), Some("InvalidMessage"));
    assert_eq!(dead.message, Message { message_id: None, ..message("s", "corrupt") });
}

#[tokio::test]
async fn a_dead_letter_without_its_required_session_is_not_replayed() {
    let (first, second, _database) = two_hosts().await;
    let feed = Ingress::acquire(&first, &ORDERS.into()).await.unwrap().unwrap();
    feed.store(vec![Inbound { message: sample::message("m").into(), rejection: None }]).await.unwrap();
    let dead = peek(&second, ORDERS, Part::DeadLetters).await;
    assert_eq!(second.replay_dead_letters(&ORDERS.into(), &[dead[0].sequence]).await.unwrap(), 0);
    assert_eq!(peek(&second, ORDERS, Part::DeadLetters).await, dead);
}

#[tokio::test]
async fn a_transfer_dead_letter_is_forwarded_when_replayed() {
    let (first, second, database) = two_hosts().await;
    let inlet = EntityName::from("inlet");
    let forwarding = |to: &str| [EntitySpec { forward_to: Some(to.into()), ..EntitySpec::queue("inlet") }];
    declare([&first, &second], &forwarding(ORDERS)).await;
    first.send(&inlet, vec![sample::message("1"), sample::message("2")]).await.unwrap();
    assert_eq!(second.describe(&inlet).await.unwrap().dead_letters, 2, "they have no session");
    assert!(peek(&second, "inlet", Part::DeadLetters).await.is_empty());

    declare([&first, &second], &forwarding(PAYMENTS)).await;
    let transfer = second.transfer_dead_letters(&inlet).unwrap();
    let dead = peek(&second, transfer.as_str(), Part::DeadLetters).await;
    assert_eq!(second.remove_dead_letters(&transfer, &[dead[0].sequence]).await.unwrap(), 1);
    assert_eq!(second.replay_dead_letters(&transfer, &[dead[1].sequence]).await.unwrap(), 1);
    until("it is forwarded", async || ids(&peek(&first, PAYMENTS, Part::Active).await) == ["2"]).await;
    let left = first.describe(&inlet).await.unwrap();
    assert_eq!((left.active, left.scheduled, left.dead_letters), (0, 0, 0));
    assert_consistent(&database.client().await).await;
}

#[tokio::test]
async fn a_cancelled_message_can_be_sent_again_despite_duplicate_detection() {
    let (first, second, _database) = two_hosts().await;
    declare([&first, &second], &[EntitySpec { duplicate_detection: Some(HOUR), ..EntitySpec::queue("once") }]).await;
    let once = EntityName::from("once");
    let later = vec![Message { scheduled_for: Some(sprag_clock::now().after(HOUR)), ..sample::message("m") }];
    let sequence = first.send(&once, later.clone()).await.unwrap()[0];
    second.cancel_scheduled(&once, sequence).await.unwrap();
    first.send(&once, later).await.unwrap();
    assert!(second.cancel_scheduled_id(&once, &"m".into()).await.unwrap());
    first.send(&once, vec![sample::message("m"); 2]).await.unwrap();
    assert_eq!(ids(&peek(&second, "once", Part::Active).await), ["m"]);
}

#[tokio::test]
async fn sessions_are_paged_and_filtered_by_their_exact_ids() {
    let (first, second, _database) = two_hosts().await;
    let sessions = ["%", "'", "B", "a", "a b", "ab", "é", "\u{10FFFF}0"];
    for session in sessions.into_iter().rev() {
        send(&first, session, session).await;
        first.send(&PAYMENTS.into(), vec![message(session, session)]).await.unwrap();
    }
    let mut after = None;
    for expected in sessions {
        let info = second.sessions(&ORDERS.into(), after.as_ref(), 1).await.unwrap().remove(0);
        assert_eq!((info.session.as_str(), info.active), (expected, 1));
        after = Some(info.session);
        for queue in [ORDERS, PAYMENTS] {
            let found = second.peek(&queue.into(), Part::Active, after.as_ref(), SequenceNumber(0), 9).await.unwrap();
            assert_eq!(ids(&found), [expected], "{queue}");
        }
    }
    assert_eq!(second.sessions(&ORDERS.into(), after.as_ref(), 1).await.unwrap(), []);
    assert_eq!(second.session(&ORDERS.into(), &"a ".into()).await.unwrap(), None);
}

#[tokio::test]
async fn pages_of_parked_messages_skip_none() {
    let (first, second, database) = two_hosts().await;
    for id in ["1", "2", "3"] {
        send(&first, "s", id).await;
    }
    let park_in_reverse = "UPDATE sprag_message SET part = 2, parked_as = (SELECT max(seq) FROM sprag_message) - seq";
    database.client().await.batch_execute(park_in_reverse).await.unwrap();
    let page = async |from| second.peek(&ORDERS.into(), Part::Parked, Some(&"s".into()), from, 2).await.unwrap();
    let lowest = page(SequenceNumber(0)).await;
    assert_eq!(ids(&lowest), ["2", "1"]);
    assert_eq!(ids(&page(SequenceNumber(lowest[0].sequence.0 + 1)).await), ["3"]);
}

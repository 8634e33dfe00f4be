//! Many links at once, and links that nobody waits for any more.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{
    ids::SequenceNumber,
    message::{Delivery, Message, Value, property},
};
use sprag_servicebus::ServiceBus;
use sprag_testkit::{network::Network, transport::parked_copy, wait};
use sprag_transport::{
    Error, MessageBrowser as _, MessageReceiver as _, MessageSender as _, Parked, Part, Session, Settlement,
};
use tokio::task::JoinSet;

use crate::support::{
    self, EVENTUALLY, HOUR, LONG_LOCK, SHORT_LOCK, message, queue,
    simulated::{SimulatedBroker, simulate},
    until, with_sessions,
};

async fn bench() -> (SimulatedBroker, Network, ServiceBus) {
    let specs = vec![with_sessions("orders"), with_sessions("orders.deferred"), queue("mails")];
    let broker = SimulatedBroker::start(specs).await;
    let (transport, network) = broker.connect(|_| {});
    (broker, network, transport)
}

async fn next_session(transport: &ServiceBus) -> Arc<dyn Session> {
    transport.accept_next(&"orders".into(), EVENTUALLY).await.expect("accepting works").expect("a session is offered")
}

async fn send(transport: &ServiceBus, entity: &str, messages: Vec<Message>) {
    for some in messages.chunks(100) {
        transport.send(&entity.into(), some.to_vec()).await.expect("they are taken");
    }
}

/// Takes this many at least.
async fn take(transport: &ServiceBus, entity: &str, many: usize) -> Vec<Delivery> {
    let mut taken = Vec::new();
    while taken.len() < many {
        taken.extend(transport.receive(&entity.into(), many - taken.len(), EVENTUALLY).await.expect("receiving works"));
    }
    taken
}

fn id_of(delivery: &Delivery) -> &str {
    delivery.message.message_id.as_ref().expect("it has one").as_str()
}

/// A12: whoever stops waiting for a session, at whatever point, holds none.
#[test]
fn an_accept_that_is_dropped_holds_nothing() {
    simulate(async {
        const ROUNDS: u64 = 60;
        let (broker, network, transport) = bench().await;
        network.set_latency(Duration::from_millis(10));
        let orders = "orders".into();
        send(&transport, "mails", vec![message(None, "warm")]).await;
        for round in 0..ROUNDS {
            let name = format!("s{round}");
            let sent = {
                let transport = transport.clone();
                tokio::spawn(async move { transport.send(&"orders".into(), vec![message(Some(&name), &name)]).await })
            };
            // From before the attach is sent to after the session was granted.
            tokio::select! {
                biased;
                session = transport.accept_next(&orders, EVENTUALLY) => drop(session),
                () = tokio::time::sleep(Duration::from_millis(round)) => {}
            }
            sent.await.expect("no panic").expect("it is taken");
        }
        wait::until("no session is held", async || broker.held_sessions("orders").await == 0).await;
        let mut seen = BTreeSet::new();
        while seen.len() < ROUNDS as usize {
            let session = next_session(&transport).await;
            let delivery = session.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
            assert_eq!(delivery.delivery_count, 1, "{} was never handed to anybody", id_of(&delivery));
            session.settle(delivery.lock, Settlement::Complete).await.expect("it is completed");
            assert!(seen.insert(session.id().clone()), "{} is offered once", session.id());
            session.release(Duration::ZERO).await.expect("it is given back");
        }
        assert_eq!(transport.counts().await.connections, 1, "no room was lost");
    });
}

/// A28, A29: a delivery that stays in hand holds up none of the thousands that pass it on the same link, wherever a window ends: ours, of 1,024
/// transfers, ends twice, and 2,047 is where others stopped.
#[test]
fn one_unsettled_delivery_starves_nobody() {
    simulate(async {
        const MANY: usize = 2_200;
        let (_broker, _network, transport) = bench().await;
        send(&transport, "mails", (0..=MANY).map(|n| message(None, &format!("m{n}"))).collect()).await;
        let held = take(&transport, "mails", 1).await.remove(0);
        let mut seen = BTreeSet::new();
        while seen.len() < MANY {
            let got = take(&transport, "mails", 50.min(MANY - seen.len())).await;
            let mut settling = JoinSet::new();
            for delivery in got {
                assert!(seen.insert(id_of(&delivery).to_owned()), "{} comes once", id_of(&delivery));
                let transport = transport.clone();
                settling
                    .spawn(async move { transport.settle(&"mails".into(), delivery.lock, Settlement::Complete).await });
            }
            while let Some(settled) = settling.join_next().await {
                settled.expect("no panic").expect("it is completed");
            }
        }
        transport.settle(&"mails".into(), held.lock, Settlement::Complete).await.expect("its lock still holds");
        let left = transport.peek(&"mails".into(), Part::Active, None, SequenceNumber(0), 10).await;
        assert!(left.expect("peeking works").is_empty());
    });
}

/// All that is parked is looked at once, and not for each copy again.
#[test]
fn parked_messages_are_looked_at_once() {
    simulate(async {
        const MANY: u32 = 250;
        let (broker, _network, transport) = bench().await;
        send(&transport, "orders", vec![message(Some("s"), "m")]).await;
        let session = next_session(&transport).await;
        let delivery = session.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
        let numbers: Vec<u32> = (0..MANY).collect();
        let shuffled = numbers.chunks(90).flat_map(|chunk| chunk.iter().rev());
        let copies = shuffled.map(|number| Message { session_id: Some("s".into()), ..parked_copy(&delivery, *number) });
        send(&transport, "orders.deferred", copies.collect()).await;
        session.settle(delivery.lock, Settlement::Complete).await.expect("it is completed");
        let peeked = || broker.engine.meter().messages(sprag_embedded::Operation::Peek);
        let before = peeked();
        for number in 0..MANY {
            let Parked::Copy(copy) = session.receive_parked().await.expect("the look works") else {
                panic!("{number} is parked")
            };
            assert_eq!(copy.message.property(property::DEFERRAL_SEQUENCE), Some(&Value::Uint(number)));
            session.settle(copy.lock, Settlement::Complete).await.expect("it is completed");
        }
        assert!(matches!(session.receive_parked().await, Ok(Parked::Empty { .. })));
        assert_eq!(peeked() - before, u64::from(MANY));
    });
}

async fn complete_all(transport: &ServiceBus, entity: &str, all: &[Delivery]) -> Vec<Result<(), Error>> {
    let mut settling = JoinSet::new();
    for (at, delivery) in all.iter().enumerate() {
        let (transport, entity, lock) = (transport.clone(), entity.into(), delivery.lock);
        settling.spawn(async move { (at, transport.settle(&entity, lock, Settlement::Complete).await) });
    }
    let mut results = settling.join_all().await;
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

/// A30: of concurrent completions, each hears of its own: a lock that was lost is its owner's alone.
#[test]
fn a_lost_lock_is_its_owners_alone() {
    simulate(async {
        let (broker, _network, transport) = bench().await;
        let mails = "mails".into();
        send(&transport, "mails", vec![message(None, "lost")]).await;
        broker.set_lock_duration("mails", SHORT_LOCK).await;
        let lost = take(&transport, "mails", 1).await.remove(0);
        broker.set_lock_duration("mails", LONG_LOCK).await;
        // The redelivery shows that the first lock has expired.
        let again = take(&transport, "mails", 1).await.remove(0);
        assert_eq!((id_of(&again), again.delivery_count), ("lost", 2));
        transport.renew(&mails, again.lock).await.expect("the second holder has it");
        send(&transport, "mails", (0..20).map(|n| message(None, &format!("m{n}"))).collect()).await;
        let mut all = take(&transport, "mails", 20).await;
        all.insert(10, lost);
        let results = complete_all(&transport, "mails", &all).await;
        for (delivery, result) in all.iter().zip(results) {
            match id_of(delivery) {
                "lost" => support::is_lost(result),
                id => result.unwrap_or_else(|error| panic!("{id}: {error}")),
            }
        }
        let left = transport.peek(&mails, Part::Active, None, SequenceNumber(0), 10).await.expect("peeking works");
        assert_eq!(left.len(), 1, "what was lost is there, and nothing else: {left:?}");
        transport.settle(&mails, again.lock, Settlement::Complete).await.expect("the second holder still has it");
    });
}

/// A86: a message that comes in the moment in which its receiver stops waiting is not left locked for nobody.
#[test]
fn what_comes_too_late_is_not_stuck() {
    simulate(async {
        const MANY: usize = 100;
        let (_broker, network, transport) = bench().await;
        network.set_latency(Duration::from_millis(1));
        let sending = {
            let transport = transport.clone();
            tokio::spawn(async move {
                for n in 0..MANY {
                    send(&transport, "mails", vec![message(None, &format!("m{n}"))]).await;
                }
            })
        };
        let mut seen = BTreeSet::new();
        let until = tokio::time::Instant::now() + EVENTUALLY;
        let (mails, wait) = ("mails".into(), Duration::from_millis(1));
        while seen.len() < MANY {
            assert!(tokio::time::Instant::now() < until, "{} of {MANY} came", seen.len());
            // One that is dropped while it waits, and one that ends by itself.
            let dropped = tokio::time::timeout(wait, transport.receive(&mails, 3, EVENTUALLY)).await;
            let got = dropped.unwrap_or(Ok(Vec::new())).expect("receiving works");
            let late = transport.receive(&mails, 3, wait).await.expect("receiving works");
            for delivery in got.into_iter().chain(late) {
                assert_eq!(delivery.delivery_count, 1, "it was given back uncounted");
                transport.settle(&"mails".into(), delivery.lock, Settlement::Complete).await.expect("it is completed");
                assert!(seen.insert(id_of(&delivery).to_owned()));
            }
        }
        sending.await.expect("no panic");
    });
}

#[test]
fn consecutive_sessions_share_an_amqp_session_and_prefetch_only_on_request() {
    simulate(async {
        let (broker, _network, transport) = bench().await;
        let delivered = || broker.engine.meter().messages(sprag_embedded::Operation::Receive);
        let mut begins = BTreeSet::new();
        for round in 0..5 {
            send(&transport, "orders", vec![message(Some(&format!("s{round}")), "m"); 10]).await;
            let session = next_session(&transport).await;
            assert!(session.prefetch(1));
            session.state().await.expect("state is read");
            let mut all = session.receive_many(1).await.expect("receiving works");
            session.renew().await.expect("the lock is renewed");
            assert_eq!(delivered(), round * 10 + 1);
            session.prefetch(20);
            until("the rest is prefetched", || delivered() == round * 10 + 10).await;
            while all.len() < 10 {
                all.extend(session.receive_many(20).await.expect("receiving works"));
            }
            let peeked = || broker.engine.meter().messages(sprag_embedded::Operation::Peek);
            let before = peeked();
            assert!(session.receive_many(20).await.expect("receiving works").is_empty());
            assert_eq!(peeked(), before, "unsettled messages are not taken for waiting ones");
            for delivery in all {
                session.settle(delivery.lock, Settlement::Complete).await.expect("it is completed");
            }
            session.release(Duration::ZERO).await.expect("it is released");
            begins.insert(transport.counts().await.begins);
        }
        assert_eq!(begins.len(), 1, "{begins:?}");
    });
}

#[test]
fn a_session_that_is_held_for_a_backoff_keeps_no_message_locked() {
    simulate(async {
        let (broker, _network, transport) = bench().await;
        send(&transport, "orders", vec![message(Some("s"), "m"); 3]).await;
        let session = next_session(&transport).await;
        let mut received = 0;
        while received < 3 {
            received += session.receive_many(20).await.expect("receiving works").len();
        }
        session.release(HOUR).await.expect("it is released");
        until("all are released", || broker.engine.meter().count(sprag_embedded::Operation::Settle) == 3).await;
        let held = transport.accept(&"orders".into(), &"s".into(), Duration::ZERO).await.map(drop);
        assert!(matches!(held, Err(Error::SessionHeld(_))), "{held:?}");
        assert_eq!(
            broker.engine.meter().messages(sprag_embedded::Operation::Receive),
            3,
            "the leftover credit is revoked"
        );
    });
}

mod stress {
    use super::*;

    /// More sessions than one connection has room for: a broker allows 256 links with AMQP sessions of their own.
    #[test]
    fn six_hundred_sessions_are_held() {
        simulate(async {
            const SESSIONS: usize = 600;
            let (broker, _network, transport) = bench().await;
            let names: Vec<_> = (0..SESSIONS).map(|n| format!("s{n}")).collect();
            send(&transport, "orders", names.iter().map(|name| message(Some(name), name)).collect()).await;
            let mut accepting = JoinSet::new();
            let mut held = Vec::new();
            for n in 0..SESSIONS {
                let transport = transport.clone();
                accepting.spawn(async move { next_session(&transport).await });
                if n % 32 == 31 {
                    held.extend(accepting.join_next().await.map(|session| session.expect("no panic")));
                }
            }
            while let Some(session) = accepting.join_next().await {
                held.push(session.expect("no panic"));
            }
            let ids: BTreeSet<_> = held.iter().map(|session| session.id().clone()).collect();
            assert_eq!(ids.len(), SESSIONS, "each is held once");
            assert_eq!(broker.held_sessions("orders").await, SESSIONS);
            let connections = transport.counts().await.connections;
            assert!((3..=10).contains(&connections), "{connections} connections");

            // Each of them works, over whatever connection it is held.
            let mut working = JoinSet::new();
            for session in held {
                working.spawn(async move {
                    let name = session.id().to_string();
                    let delivery =
                        session.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
                    assert_eq!(id_of(&delivery), name);
                    session.set_state(Some(Bytes::from(name.clone()))).await.expect("state is written");
                    session.renew().await.expect("the lock is renewed");
                    assert_eq!(session.state().await.expect("state is read"), Some(Bytes::from(name)));
                    session.settle(delivery.lock, Settlement::Complete).await.expect("it is completed");
                    session.release(Duration::ZERO).await.expect("it is given back");
                });
            }
            while let Some(worked) = working.join_next().await {
                worked.expect("no panic");
            }
            wait::until("no session is held any more", async || broker.held_sessions("orders").await == 0).await;
            // Room that was given back is used again.
            send(&transport, "orders", vec![message(Some("again"), "again")]).await;
            assert_eq!(next_session(&transport).await.id().as_str(), "again");
            assert_eq!(transport.counts().await.connections, connections);
        });
    }
}

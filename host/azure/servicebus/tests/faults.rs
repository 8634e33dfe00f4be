//! Latency, lost connections and expired locks between a client and its broker.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{ids::EntityName, message::Message};
use sprag_embedded::EntitySpec;
use sprag_servicebus::{Config, ServiceBus, Settle};
use sprag_testkit::network::Network;
use sprag_transport::{
    Error, MessageBrowser as _, MessageReceiver as _, MessageSender as _, Part, Session, Settlement,
};
use tokio::time::{self, Instant};

use crate::support::{
    self, Broker, EVENTUALLY, GatewayConfig, HOUR, LONG_LOCK, SHORT_LOCK, any_port, config, eventually, is_lost,
    message, queue,
    simulated::{SimulatedBroker, simulate},
    with_sessions,
};

/// The latency of a remote broker, in each direction.
const LATENCY: Duration = Duration::from_millis(10);

fn specs() -> Vec<EntitySpec> {
    let mails = EntitySpec { max_delivery_count: 2_000, ..queue("mails") };
    vec![with_sessions("orders"), with_sessions("orders.deferred"), mails]
}

struct Bench {
    broker: SimulatedBroker,
    network: Network,
    transport: ServiceBus,
}

async fn bench(change: impl FnOnce(&mut Config)) -> Bench {
    let broker = SimulatedBroker::start(specs()).await;
    let (transport, network) = broker.connect(|config| {
        config.backoff = (Duration::from_millis(20), Duration::from_millis(200));
        change(config);
    });
    Bench { broker, network, transport }
}

async fn session(transport: &ServiceBus) -> Arc<dyn Session> {
    transport.accept_next(&"orders".into(), EVENTUALLY).await.expect("accepting works").expect("a session is offered")
}

/// Accepts a session with one message, and then stalls the network.
async fn stall_with_session(idle: Duration, operation: Duration) -> (Bench, Arc<dyn Session>) {
    let bench = bench(|config| (config.idle_timeout, config.operation_timeout) = (idle, operation)).await;
    bench.transport.send(&"orders".into(), vec![message(Some("s"), "1")]).await.expect("it is taken");
    let held = session(&bench.transport).await;
    bench.network.set_stalled(true);
    (bench, held)
}

#[test]
fn a_send_waits_for_a_slow_broker_but_not_for_a_dead_connection() {
    simulate(async {
        let operation = Duration::from_secs(5);
        let (bench, _held) = stall_with_session(Duration::from_secs(30), operation).await;
        let orders = "orders".into();
        let recover = async {
            time::sleep(operation * 2).await;
            bench.network.set_stalled(false);
        };
        let (sent, ()) = tokio::join!(bench.transport.send(&orders, vec![message(Some("s"), "2")]), recover);
        sent.expect("the broker confirms the first attempt");

        bench.network.set_stalled(true);
        let error = bench.transport.send(&orders, vec![message(Some("s"), "3")]).await.expect_err("no response");
        assert!(error.to_string().contains("the connection is gone"), "{error}");

        let begun = Instant::now();
        let send = || bench.transport.send(&orders, vec![message(Some("s"), "4")]);
        let results = <[_; 4]>::from(tokio::join!(send(), send(), send(), send()));
        assert!(results.iter().all(Result::is_err));
        assert!(begun.elapsed() < operation * 2, "the sends share one attempt to connect");
    });
}

/// A86, A27: who holds a session over a connection that is cut learns of it at the next call, and the session comes anew.
#[test]
fn a_session_is_lost_with_its_connection() {
    simulate(async {
        let bench = bench(|config| config.idle_timeout = HOUR).await;
        let orders = "orders".into();
        bench
            .transport
            .send(&orders, vec![message(Some("s"), "1"), message(Some("s"), "2")])
            .await
            .expect("it is taken");
        let held = session(&bench.transport).await;
        let delivery = held.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
        let waiting = {
            let held = Arc::clone(&held);
            tokio::spawn(async move { held.receive(HOUR).await })
        };
        bench.network.cut();
        is_lost(time::timeout(EVENTUALLY, waiting).await.expect("the receive ends").expect("no panic"));
        is_lost(held.settle(delivery.lock, Settlement::Complete).await);
        is_lost(held.set_state(Some(Bytes::from_static(b"late"))).await);
        is_lost(held.renew().await);
        assert_eq!(held.remaining(), Duration::ZERO);
        let again = eventually(|| async {
            bench.transport.accept_next(&orders, EVENTUALLY).await?.ok_or(Error::Unavailable("none yet".into()))
        })
        .await;
        let first = again.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
        assert_eq!(first.message.message_id.as_ref().map(|id| id.as_str()), Some("1"), "in its place");
        again.settle(first.lock, Settlement::Complete).await.expect("it is completed");
    });
}

/// A broker that is not near answers long after a wait of no time is over: what is there is handed over all the same, and nothing is said only when
/// there is nothing.
#[test]
fn what_is_there_is_received_from_afar() {
    simulate(async {
        let bench = bench(|_| {}).await;
        let orders = "orders".into();
        let (transport, network) = bench.broker.connect(|_| {});
        network.set_latency(LATENCY);
        let later = Message { scheduled_for: Some(sprag_clock::now().after(HOUR)), ..message(Some("s"), "later") };
        bench.transport.send(&orders, vec![later]).await.expect("it is taken");
        for id in ["1", "2", "3"] {
            bench.transport.send(&orders, vec![message(Some("s"), id)]).await.expect("it is taken");
        }
        let held = session(&transport).await;
        for id in ["1", "2", "3"] {
            let delivery = held.receive(Duration::ZERO).await.expect("receiving works").expect("it is there");
            assert_eq!(delivery.message.message_id.as_ref().map(|id| id.as_str()), Some(id));
            held.settle(delivery.lock, Settlement::Complete).await.expect("it is completed");
        }
        assert!(
            held.receive(Duration::ZERO).await.expect("receiving works").is_none(),
            "what is left has its time to wait for"
        );
    });
}

/// What is asked for together comes together, and not one by one over a long way.
#[test]
fn what_waits_comes_together_from_afar() {
    simulate(async {
        let bench = bench(|_| {}).await;
        let mails = "mails".into();
        let (transport, network) = bench.broker.connect(|_| {});
        network.set_latency(LATENCY);
        bench
            .transport
            .send(&mails, (0..9).map(|n| message(None, &n.to_string())).collect())
            .await
            .expect("they are taken");
        for (max, many) in [(8, 8), (8, 1)] {
            assert_eq!(transport.receive(&mails, max, EVENTUALLY).await.expect("receiving works").len(), many);
        }
    });
}

/// A27: who waits for a session and is frozen is granted none that comes later: the broker knows of no question that is older than a part of a lock.
#[test]
fn a_frozen_host_is_granted_nothing() {
    simulate(async {
        let bench = bench(|config| {
            config.idle_timeout = HOUR;
            config.entities.iter_mut().for_each(|entity| entity.lock_duration = SHORT_LOCK);
        })
        .await;
        let (orders, frozen) = ("orders".into(), bench.transport.clone());
        let waiting = tokio::spawn(async move { frozen.accept_next(&"orders".into(), HOUR).await.map(drop) });
        // The host freezes in the middle of its wait, and the locks that it held would then expire.
        time::sleep(SHORT_LOCK * 10 + LATENCY).await;
        assert_eq!((bench.broker.connections(), waiting.is_finished()), (1, false));
        bench.network.set_stalled(true);
        time::sleep(SHORT_LOCK).await;
        let (other, _network) = bench.broker.connect(|_| {});
        other.send(&orders, vec![message(Some("s"), "1")]).await.expect("it is taken");
        let session = other.accept(&orders, &"s".into(), Duration::ZERO).await.expect("nobody has it");
        assert!(session.receive(EVENTUALLY).await.expect("receiving works").is_some());
        waiting.abort();
    });
}

/// A79, A87: sends and receives heal, each with the first call that finds the connection gone or the next.
#[test]
fn connections_are_made_again() {
    simulate(async {
        let bench = bench(|_| {}).await;
        let mails = "mails".into();
        for round in 0..5 {
            let id = format!("m-{round}");
            eventually(|| bench.transport.send(&mails, vec![message(None, &id)])).await;
            let got = eventually(|| async {
                let got = bench.transport.receive(&mails, 1, Duration::from_secs(5)).await?;
                got.into_iter().next().ok_or(Error::Unavailable("none yet".into()))
            })
            .await;
            bench.network.cut();
            // The lock is the entity's, so it outlives the connection.
            eventually(|| bench.transport.settle(&mails, got.lock, Settlement::Complete)).await;
            support::until("the old connection is gone", || bench.broker.connections() <= 1).await;
        }
        let left =
            eventually(|| bench.transport.peek(&mails, Part::Active, None, sprag_core::ids::SequenceNumber(0), 100))
                .await;
        assert!(left.is_empty(), "{left:?}");
    });
}

/// The broker stops and starts on the same folder: what was accepted is there, and the transport finds it again by itself.
#[tokio::test]
async fn a_broker_that_was_away_is_found_again() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let broker = Broker::start(dir.path(), specs(), any_port()).await;
    let address = broker.address();
    let mut config = config(address, &specs());
    config.backoff = (Duration::from_millis(20), Duration::from_millis(200));
    let transport = ServiceBus::new(config).expect("it needs nothing");
    transport.send(&"orders".into(), vec![message(Some("s"), "1")]).await.expect("it is taken");
    let held = session(&transport).await;
    held.set_state(Some(Bytes::from_static(b"{}"))).await.expect("state is written");
    let accepting = {
        let transport = transport.clone();
        tokio::spawn(async move { transport.accept_next(&"orders".into(), EVENTUALLY).await.map(|it| it.is_some()) })
    };
    broker.stop().await;
    is_lost(held.state().await);
    let waited = accepting.await.expect("no panic");
    assert!(matches!(waited, Err(Error::Unavailable(_)) | Ok(false)), "{waited:?}");
    let away = transport.send(&"orders".into(), vec![message(Some("s"), "never")]).await;
    assert!(matches!(away, Err(Error::Unavailable(_))), "{away:?}");

    let _broker = Broker::start(dir.path(), specs(), address).await;
    let again = eventually(|| async {
        transport
            .accept_next(&"orders".into(), Duration::from_secs(2))
            .await?
            .ok_or(Error::Unavailable("none yet".into()))
    })
    .await;
    assert_eq!(again.state().await.expect("state is read"), Some(Bytes::from_static(b"{}")));
    let first = again.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
    assert_eq!(first.message.message_id.as_ref().map(|id| id.as_str()), Some("1"));
}

/// A12: a way that lets nothing through and closes nothing is noticed by the broker's silence, and calls end.
#[test]
fn a_broken_way_is_noticed() {
    simulate(async {
        let (idle, operation) = (Duration::from_secs(30), Duration::from_secs(60));
        let (bench, held) = stall_with_session(idle, operation).await;
        let orders = "orders".into();
        let begun = Instant::now();
        is_lost(held.receive(HOUR).await);
        assert!(begun.elapsed() < 5 * idle, "noticed after {:?}", begun.elapsed());
        let begun = Instant::now();
        let accepted = bench.transport.accept_next(&orders, Duration::from_millis(30)).await.map(|it| it.is_some());
        assert!(matches!(accepted, Err(Error::Unavailable(_))), "{accepted:?}");
        assert!(begun.elapsed() < 5 * operation, "given up after {:?}", begun.elapsed());
        bench.network.set_stalled(false);
        bench.network.cut();
        eventually(|| bench.transport.send(&orders, vec![message(Some("s"), "2")])).await;
    });
}

/// A request that nobody waits for any more leaves nothing: the next one gets its own answer (azservicebus hands out the last one's).
#[test]
fn a_dropped_request_is_nobodys() {
    simulate(async {
        let bench = bench(|_| {}).await;
        let orders = "orders".into();
        for id in ["a", "b"] {
            bench.transport.send(&orders, vec![message(Some(id), id)]).await.expect("it is taken");
        }
        let (a, b) = (session(&bench.transport).await, session(&bench.transport).await);
        for held in [&a, &b] {
            held.set_state(Some(Bytes::copy_from_slice(held.id().as_str().as_bytes())))
                .await
                .expect("state is written");
        }
        for _ in 0..50 {
            tokio::select! {
                biased;
                _answered = a.state() => {}
                () = tokio::task::yield_now() => {}
            }
            let state = b.state().await.expect("state is read");
            assert_eq!(state.as_deref(), Some(b.id().as_str().as_bytes()));
        }
    });
}

/// A07, A30: a session whose lock has lapsed says so once, at every call, and the next holder is not disturbed.
#[test]
fn a_lapsed_lock_is_seen() {
    simulate(async {
        let bench = bench(|config| config.idle_timeout = HOUR).await;
        let orders = "orders".into();
        bench.transport.send(&orders, vec![message(Some("s"), "1")]).await.expect("it is taken");
        let held = session(&bench.transport).await;
        let delivery = held.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
        time::sleep(LONG_LOCK).await;
        is_lost(held.settle(delivery.lock, Settlement::Complete).await);
        let next = session(&bench.transport).await;
        let again = next.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
        drop(held);
        next.settle(again.lock, Settlement::Complete).await.expect("it is the next one's");
    });
}

/// `settle = "management"`: the same, as far as it can be seen.
#[test]
fn settling_by_request() {
    simulate(async {
        let bench = bench(|config| config.settle = Settle::Management).await;
        let orders = "orders".into();
        bench
            .transport
            .send(&orders, vec![message(Some("s"), "1"), message(Some("s"), "2")])
            .await
            .expect("it is taken");
        let held = session(&bench.transport).await;
        for (id, settlement) in [
            ("1", Settlement::Complete),
            ("2", Settlement::DeadLetter { reason: "Why".into(), description: "because".into() }),
        ] {
            let delivery = held.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
            assert_eq!(delivery.message.message_id.as_ref().map(|id| id.as_str()), Some(id));
            held.settle(delivery.lock, settlement).await.expect("it is settled");
        }
        let dead = eventually(|| async {
            let dead =
                bench.transport.peek(&orders, Part::DeadLetters, None, sprag_core::ids::SequenceNumber(0), 10).await?;
            dead.into_iter().next().ok_or(Error::Unavailable("not yet".into()))
        })
        .await;
        assert_eq!(
            (dead.dead_letter_reason.as_deref(), dead.dead_letter_description.as_deref()),
            (Some("Why"), Some("because"))
        );
    });
}

/// A30: a settlement on a link that the broker refuses is refused to the one who asked for it.
#[test]
fn a_refusal_on_a_link_is_heard() {
    simulate(async {
        let bench = bench(|config| config.settle = Settle::Link).await;
        let mails = "mails".into();
        bench.transport.send(&mails, vec![message(None, "1")]).await.expect("it is taken");
        let take = async || bench.transport.receive(&mails, 1, EVENTUALLY).await.expect("receiving works").remove(0);
        bench.broker.set_lock_duration("mails", SHORT_LOCK).await;
        let lost = take().await;
        bench.broker.set_lock_duration("mails", LONG_LOCK).await;
        // The redelivery shows that the first lock has expired.
        let again = take().await;
        assert_eq!(again.delivery_count, 2);
        is_lost(bench.transport.settle(&mails, lost.lock, Settlement::Complete).await);
        bench.transport.settle(&mails, again.lock, Settlement::Complete).await.expect("it is the second one's");
    });
}

/// A wrong key is no reason to hang, and says what is wrong.
#[test]
fn a_wrong_key_is_named() {
    simulate(async {
        let bench = bench(|config| {
            let key =
                sprag_servicebus::Credential::Key { name: "RootManageSharedAccessKey".into(), key: "guess".into() };
            config.connection.credential = key;
        })
        .await;
        let refused = bench.transport.send(&"mails".into(), vec![message(None, "1")]).await;
        assert!(matches!(&refused, Err(Error::Unavailable(text)) if text.contains("not authorized")), "{refused:?}");
    });
}

/// A12, A79: a way that lets nothing through while something is being opened is noticed within the idle timeout, and what was asked for next works as
/// soon as the way does. Nobody tells the transport that it does.
#[test]
fn what_was_being_opened_heals() {
    simulate(async {
        let (idle, operation) = (Duration::from_secs(30), Duration::from_secs(300));
        let (bench, held) = stall_with_session(idle, operation).await;
        let orders = "orders".into();
        let begun = Instant::now();
        // A session that is waited for, one that is asked for, a request, a send: all under way when nothing comes any more.
        let named = "another".into();
        let (next, named, state, sent) = tokio::join!(
            bench.transport.accept_next(&orders, HOUR),
            bench.transport.accept(&orders, &named, Duration::ZERO),
            held.state(),
            bench.transport.send(&orders, vec![message(Some("s"), "lost")]),
        );
        let gone = |name: &str, error: Option<Error>| {
            assert!(matches!(error, Some(Error::Unavailable(_) | Error::LockLost)), "{name}: {error:?}");
        };
        gone("accept_next", next.err());
        gone("accept", named.err());
        gone("state", state.err());
        gone("send", sent.err());
        // The idle timeout ends the pending calls. A call that reconnects then waits for one operation timeout.
        assert!(begun.elapsed() < operation + 5 * idle, "given up after {:?}", begun.elapsed());
        is_lost(held.renew().await);
        bench.network.set_stalled(false);
        let again = eventually(|| async {
            bench
                .transport
                .accept_next(&orders, Duration::from_secs(2))
                .await?
                .ok_or(Error::Unavailable("none yet".into()))
        })
        .await;
        let first = again.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
        assert_eq!(first.message.message_id.as_ref().map(|id| id.as_str()), Some("1"));
        assert_eq!(bench.transport.counts().await.connections, 1);
    });
}

/// A79: a broker that is there and has nothing to say is not taken for one that is gone, and a link that was idle for longer than the idle
/// timeout hands over what comes then.
#[test]
fn idle_is_not_gone() {
    simulate(async {
        let idle = Duration::from_millis(400);
        let bench = bench(|config| config.idle_timeout = idle).await;
        let (orders, mails) = ("orders".into(), "mails".into());
        bench.transport.send(&orders, vec![message(Some("s"), "1")]).await.expect("it is taken");
        let held = session(&bench.transport).await;
        let first = held.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes");
        let waiting = {
            let transport = bench.transport.clone();
            tokio::spawn(async move { transport.receive(&"mails".into(), 1, EVENTUALLY).await })
        };
        time::sleep(idle * 3).await;
        held.settle(first.lock, Settlement::Complete).await.expect("it is held still");
        bench.transport.send(&orders, vec![message(Some("s"), "2")]).await.expect("it is taken");
        let second = held.receive(EVENTUALLY).await.expect("receiving works").expect("the idle link hands it over");
        held.settle(second.lock, Settlement::Complete).await.expect("it is completed");
        bench.transport.send(&mails, vec![message(None, "m")]).await.expect("it is taken");
        assert_eq!(waiting.await.expect("no panic").expect("receiving works").len(), 1);
        assert_eq!(bench.broker.connections(), 1, "one connection for all of it");
    });
}

/// A79: the broker detaches links on which nothing happens, and keeps the connection. Whoever waits on one goes on waiting, and the next send and the next
/// receive work at the first try.
#[test]
fn links_that_were_idle_are_made_again() {
    simulate(async {
        let config = GatewayConfig { link_idle: Some(Duration::from_secs(1)), ..GatewayConfig::default() };
        let broker = SimulatedBroker::with(specs(), config).await;
        let (transport, _network) = broker.connect(|_| {});
        let mails = EntityName::from("mails");
        transport.send(&mails, vec![message(None, "1")]).await.expect("it is taken");
        let first = transport.receive(&mails, 1, EVENTUALLY).await.expect("receiving works").remove(0);
        transport.settle(&mails, first.lock, Settlement::Complete).await.expect("it is completed");
        let waiting = {
            let (transport, mails) = (transport.clone(), mails.clone());
            tokio::spawn(async move { transport.receive(&mails, 1, EVENTUALLY).await })
        };
        for _ in 0..2 {
            transport
                .send(&"orders".into(), vec![message(Some("s"), "m")])
                .await
                .expect("it is taken at the first try");
            let begins = transport.counts().await.begins;
            time::sleep(Duration::from_secs(5)).await;
            assert!(transport.counts().await.begins > begins, "the broker detached the receiver, which attached again");
        }
        transport.send(&mails, vec![message(None, "2")]).await.expect("it is taken at the first try");
        let second = waiting.await.expect("no panic").expect("receiving works").remove(0);
        transport.settle(&mails, second.lock, Settlement::Complete).await.expect("it is completed");
        assert_eq!(transport.counts().await.connections, 1);
    });
}

/// A87: cut again and again under load. What was accepted comes, no session is mixed up, and nothing is kept of the connections that were.
#[test]
fn cut_again_and_again_under_load() {
    simulate(async {
        let rounds = if std::env::var_os("SPRAG_SOAK").is_some() { 25 } else { 8 };
        let many = 8 * rounds;
        let bench = bench(|_| {}).await;
        bench.network.set_latency(LATENCY);
        // A message that is in flight at a cut is redelivered only when its lock expires.
        bench.broker.set_lock_duration("mails", SHORT_LOCK).await;
        let mails = EntityName::from("mails");
        let sending = {
            let transport = bench.transport.clone();
            let mails = mails.clone();
            tokio::spawn(async move {
                for n in 0..many {
                    let id = format!("m{n}");
                    // Not known to have been taken is sent again, so it may come twice.
                    eventually(|| transport.send(&mails, vec![message(None, &id)])).await;
                }
            })
        };
        let mut seen = std::collections::BTreeSet::new();
        let mut cuts = 0;
        let until = Instant::now() + EVENTUALLY;
        while seen.len() < many {
            assert!(Instant::now() < until, "{} of {many} came, {cuts} cuts", seen.len());
            let Ok(got) = bench.transport.receive(&mails, 4, Duration::from_millis(500)).await else { continue };
            if cuts < rounds && !got.is_empty() {
                cuts += 1;
                bench.network.cut();
            }
            for delivery in got {
                eventually(|| async {
                    match bench.transport.settle(&mails, delivery.lock, Settlement::Complete).await {
                        // The lock expired, or the message was completed and the answer was cut off.
                        Err(Error::LockLost) => Ok(()),
                        other => other,
                    }
                })
                .await;
                seen.insert(delivery.message.message_id.clone().expect("it has one"));
            }
        }
        sending.await.expect("no panic");
        assert_eq!(cuts, rounds);
        support::until("the old connections are gone", || bench.broker.connections() <= 2).await;
    });
}

#[test]
fn dropping_the_transport_closes_its_connection() {
    simulate(async {
        let Bench { broker, network, transport } = bench(|_| {}).await;
        network.set_latency(LATENCY);
        transport.send(&"mails".into(), vec![message(None, "1")]).await.expect("it is taken");
        assert_eq!(transport.receive(&"mails".into(), 1, EVENTUALLY).await.expect("receiving works").len(), 1);
        assert_eq!(broker.connections(), 1);
        drop(transport);
        time::sleep(HOUR).await;
        assert_eq!(broker.connections(), 0);
    });
}

#[test]
fn refused_connections_are_retried_with_backoff() {
    simulate(async {
        let bench = bench(|config| config.backoff = (Duration::from_secs(1), Duration::from_secs(8))).await;
        let (mails, start) = ("mails".into(), Instant::now());
        bench.network.set_refusing(true);
        for _ in 0..6 {
            let refused = bench.transport.send(&mails, vec![message(None, "1")]).await;
            assert!(matches!(&refused, Err(Error::Unavailable(text)) if text.contains("refused")), "{refused:?}");
        }
        // Five delays of 1, 2, 4, 8 and 8 s, of which jitter may take a quarter.
        assert!(start.elapsed() >= Duration::from_millis(17_250), "{:?}", start.elapsed());
        bench.network.set_refusing(false);
        bench.transport.send(&mails, vec![message(None, "1")]).await.expect("it is taken");
    });
}

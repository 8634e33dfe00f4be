//! Brokers that refuse a login or a link, and links that keep failing.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use sprag_amqp::{
    frame::{self, Layer},
    performative::{Attach, Performative, Role, Sasl, Source, Target, TargetNode},
};
use sprag_core::message::{Body, Message};
use sprag_servicebus::{Config, Connector, ServiceBus};
use sprag_transport::{Error, MessageReceiver as _, MessageSender as _, Settlement};
use tokio::{
    io::{AsyncWriteExt as _, duplex},
    time::{Instant, sleep},
};

use crate::support::{
    EVENTUALLY, HOUR, any_port, config, is_lost,
    log::Warnings,
    message,
    proxy::{Action, Peer, Proxy},
    queue,
    simulated::{SimulatedBroker, simulate},
    with_sessions,
};

const SECOND: Duration = Duration::from_secs(1);
const DETACH_DELAY: Duration = Duration::from_millis(200);
const SIZE_LIMIT_ERROR: &str = "max-message-size of 1024";
/// The end of each kind of link's name, and of its address.
const LINKS: [(&str, &str); 7] = [
    ("ask", "$cbs"),
    ("answer", "$cbs"),
    ("send", "mails"),
    ("receive", "mails"),
    ("session", "orders"),
    ("ask", "$management"),
    ("answer", "$management"),
];

async fn start_broker() -> SimulatedBroker {
    SimulatedBroker::start(vec![with_sessions("orders"), queue("mails")]).await
}

async fn use_every_link(client: &ServiceBus) -> Result<(), Error> {
    client.send(&"mails".into(), vec![message(None, "1")]).await?;
    client.receive(&"mails".into(), 1, EVENTUALLY).await?;
    client.accept(&"orders".into(), &"s".into(), Duration::ZERO).await?.state().await.map(drop)
}

/// Makes the broker refuse one of [`LINKS`], by giving it the address of a missing entity.
fn misdirect(attach: &mut Attach, (name, address): (&str, &str)) {
    let requested = match (attach.role, &mut attach.source, &mut attach.target) {
        (Role::Receiver, Some(Source { address, .. }), _) => address,
        (Role::Sender, _, Some(Target::Node(TargetNode { address, .. }))) => address,
        _ => return,
    };
    if attach.name.ends_with(name) && requested.as_ref().is_some_and(|it| it.ends_with(address)) {
        *requested = Some("missing".to_owned());
    }
}

/// Who first detached a link or ended an AMQP session.
fn first_to_close(proxy: &Proxy) -> Option<Peer> {
    let is_closing = |frame: &Performative| matches!(frame, Performative::Detach(_) | Performative::End(_));
    proxy.forwarded().into_iter().find(|(_, frame)| is_closing(frame)).map(|(peer, _)| peer)
}

fn detaches(proxy: &Proxy, sender: Peer) -> usize {
    let frames = proxy.forwarded().into_iter();
    frames.filter(|(peer, frame)| *peer == sender && matches!(frame, Performative::Detach(_))).count()
}

/// As `AmqpLink.OnReceiveAttach` does in Microsoft's library.
#[test]
fn every_kind_of_link_waits_for_the_reason_of_its_refusal() {
    for link in LINKS {
        simulate(async {
            let broker = start_broker().await;
            let proxy = Proxy::new(move |peer, frame| {
                match (peer, frame) {
                    (Peer::Client, Performative::Attach(attach)) => misdirect(attach, link),
                    (Peer::Broker, Performative::Detach(detach)) => {
                        if let Some(error) = &mut detach.error {
                            error.condition = "test:refused".into();
                            return Action::Delay(DETACH_DELAY);
                        }
                    }
                    _ => {}
                }
                Action::Forward
            });
            let (client, _network) = proxy.connect(&broker);
            let error = use_every_link(&client).await.expect_err("one link is refused");
            assert!(error.to_string().contains("test:refused"), "{link:?}: {error}");
            assert_eq!(first_to_close(&proxy), Some(Peer::Broker), "{link:?}");
        });
    }
}

#[test]
fn an_idle_wait_and_a_held_session_keep_their_reasons() {
    simulate(async {
        let broker = start_broker().await;
        let orders = "orders".into();
        let proxy = Proxy::new(|peer, frame| match (peer, frame) {
            (Peer::Broker, Performative::Detach(_)) => Action::Delay(DETACH_DELAY),
            _ => Action::Forward,
        });
        let (client, _network) = proxy.connect(&broker);
        assert!(client.accept_next(&orders, SECOND).await.expect("a timeout is no error").is_none());
        assert_eq!(first_to_close(&proxy), Some(Peer::Broker));

        let _held = client.accept(&orders, &"s".into(), Duration::ZERO).await.expect("the session is free");
        let refused = client.accept(&orders, &"s".into(), Duration::ZERO).await.map(drop);
        assert!(matches!(refused, Err(Error::SessionHeld(_))), "{refused:?}");
        sleep(SECOND).await;
        assert_eq!((detaches(&proxy, Peer::Broker), detaches(&proxy, Peer::Client)), (2, 2), "each is answered once");
    });
}

#[test]
fn a_refusal_whose_detach_never_arrives_fails_and_leaves_the_connection_usable() {
    for link in LINKS {
        simulate(async {
            let broker = start_broker().await;
            let is_refusing = Arc::new(AtomicBool::new(true));
            let switch = Arc::clone(&is_refusing);
            let proxy = Proxy::new(move |peer, frame| {
                match (peer, frame) {
                    (Peer::Client, Performative::Attach(attach)) if switch.load(Relaxed) => misdirect(attach, link),
                    (Peer::Broker, Performative::Detach(detach)) if detach.error.is_some() => return Action::Drop,
                    _ => {}
                }
                Action::Forward
            });
            let (client, _network) = proxy.connect(&broker);
            let error = use_every_link(&client).await.expect_err("one link is refused");
            assert!(error.to_string().contains("refused it without a reason"), "{link:?}: {error}");

            is_refusing.store(false, Relaxed);
            sleep(SECOND).await;
            use_every_link(&client).await.expect("no link is refused");
            let opens = proxy.forwarded().into_iter().filter(|(_, frame)| matches!(frame, Performative::Open(_)));
            assert_eq!(opens.count(), 2, "{link:?}: one from each peer");
        });
    }
}

fn oversized(session: Option<&str>) -> Message {
    Message { body: Body::Data(vec![b'x'; 2_000].into()), ..message(session, "large") }
}

#[test]
fn a_failing_session_names_its_cause_and_backs_off_alone() {
    simulate(async {
        let broker = start_broker().await;
        let proxy = Proxy::with_size_limit(1_024);
        let (client, _network) = proxy.connect(&broker);
        let orders = "orders".into();
        client.send(&orders, vec![oversized(Some("poisoned"))]).await.expect("the broker takes it");
        let accept = async || client.accept_next(&orders, HOUR).await.expect("no error").expect("a session");
        let mut attempts = Vec::new();
        let warnings = Warnings::capture();
        for _ in 0..12 {
            let session = accept().await;
            attempts.push(Instant::now());
            is_lost(session.receive(EVENTUALLY).await);
            warnings.assert_logged(SIZE_LIMIT_ERROR);
            assert_eq!(session.remaining(), Duration::ZERO);
            is_lost(session.renew().await);
            session.release(Duration::ZERO).await.expect("it is released");
        }
        // No delay, and then from 200 ms to 30 s, of which jitter may take a quarter.
        let delays = [0, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 30_000, 30_000];
        for (pair, full) in attempts.windows(2).zip(delays) {
            let delay = (pair[1] - pair[0]).as_millis();
            assert!((full * 3 / 4..full + 100).contains(&delay), "{delay} ms instead of {full} ms");
        }
        assert!(proxy.accepts() <= 2 * attempts.len(), "{} accepts", proxy.accepts());

        let sent_at = Instant::now();
        client.send(&orders, vec![message(Some("healthy"), "1")]).await.expect("the broker takes it");
        let other = accept().await;
        assert_eq!(other.id().as_str(), "healthy");
        assert!(other.receive(EVENTUALLY).await.expect("its link works").is_some());
        assert!(sent_at.elapsed() < SECOND, "{:?} of virtual time", sent_at.elapsed());
    });
}

/// The broker answers such a request with a lost lock.
#[test]
fn a_request_that_follows_the_failure_names_its_cause() {
    simulate(async {
        let broker = start_broker().await;
        let (client, network) = Proxy::with_size_limit(1_024).connect(&broker);
        let latency = Duration::from_millis(10);
        network.set_latency(latency);
        let orders = "orders".into();
        client.send(&orders, vec![oversized(Some("s"))]).await.expect("the broker takes it");
        let session = client.accept_next(&orders, HOUR).await.expect("no error").expect("a session");
        session.state().await.expect("the link works");
        let warnings = Warnings::capture();
        session.prefetch(1);
        // The client's detach is in transit.
        sleep(3 * latency).await;
        is_lost(session.state().await);
        warnings.assert_logged(SIZE_LIMIT_ERROR);
    });
}

#[test]
fn a_receiver_without_sessions_names_the_same_cause() {
    simulate(async {
        let broker = start_broker().await;
        let (client, _network) = Proxy::with_size_limit(1_024).connect(&broker);
        client.send(&"mails".into(), vec![oversized(None)]).await.expect("the broker takes it");
        let error = client.receive(&"mails".into(), 1, EVENTUALLY).await.expect_err("the link fails");
        assert!(matches!(&error, Error::Unavailable(text) if text.contains(SIZE_LIMIT_ERROR)), "{error:?}");
    });
}

#[test]
fn a_lost_lock_is_reported_as_such_and_a_settlement_resets_the_backoff() {
    simulate(async {
        let broker = start_broker().await;
        let (client, _network) = broker.connect(|config| config.backoff = (HOUR, HOUR));
        // The client still assumes five minutes, so only the broker knows of the expiry.
        broker.set_lock_duration("orders", SECOND).await;
        let orders = "orders".into();
        let messages = ["1", "2", "3"].map(|id| message(Some("s"), id));
        client.send(&orders, messages.into()).await.expect("the broker takes them");
        for _ in 0..3 {
            let session = client.accept_next(&orders, SECOND).await.expect("no error").expect("it has no delay");
            let delivery = session.receive(EVENTUALLY).await.expect("the link works").expect("a message");
            session.settle(delivery.lock, Settlement::Complete).await.expect("the lock is held");
            sleep(10 * SECOND).await;
            is_lost(session.state().await);
            session.release(Duration::ZERO).await.expect("it is released");
        }
    });
}

/// Holding the session is impossible here, so its caller has to pause.
#[test]
fn a_session_whose_link_fails_without_credit_fails_the_accept() {
    simulate(async {
        let broker = start_broker().await;
        let (client, network) = broker.connect(|config| config.backoff = (SECOND, HOUR));
        let orders = "orders".into();
        client.send(&orders, vec![message(Some("s"), "1")]).await.expect("the broker takes it");
        broker.set_lock_duration("orders", SECOND).await;
        network.set_latency(Duration::from_millis(1));
        // Each lock expires early, also that of a hold.
        let mut attempts = 0;
        let error = loop {
            let session = match client.accept_next(&orders, HOUR).await {
                Ok(session) => session.expect("a session"),
                Err(error) => break error,
            };
            attempts += 1;
            assert!(attempts < 10, "the delay has outgrown the lock");
            sleep(10 * SECOND).await;
            is_lost(session.state().await);
        };
        let text = error.to_string();
        assert!(text.contains("session s keeps failing") && text.contains("session-lock-lost"), "{text}");
    });
}

#[test]
fn a_server_without_sasl_anonymous_is_reported_with_its_mechanisms() {
    simulate(async {
        let fake_server = Connector::new(|| async {
            let (client, mut server) = duplex(1_024);
            let mut greeting = Layer::Sasl.header().to_vec();
            frame::write_sasl(&mut greeting, &Sasl::Mechanisms(vec!["MSSBCBS".into(), "PLAIN".into()]));
            server.write_all(&greeting).await?;
            tokio::spawn(async move { tokio::io::copy(&mut server, &mut tokio::io::sink()).await });
            Ok(client)
        });
        let client = ServiceBus::new(Config { connector: Some(fake_server), ..config(any_port(), &[]) });
        let sent = client.expect("it is valid").send(&"mails".into(), vec![message(None, "1")]).await;
        let text = sent.expect_err("there is no common mechanism").to_string();
        assert!(text.contains(r#"offers the SASL mechanisms ["MSSBCBS", "PLAIN"]"#), "{text}");
        assert!(text.contains("enable ANONYMOUS on the server"), "{text}");
    });
}

//! Scans of a remote queue end, report their limit, and stop cleanly when they are cancelled.

use std::{io, time::Duration};

use sprag_amqp::{
    message::{write_application_properties, write_value},
    value::{Map, Value},
};
use sprag_core::ids::SequenceNumber;
use sprag_embedded::{EntitySpec, Operation};
use sprag_servicebus::{Connector, ServiceBus};
use sprag_testkit::network::Network;
use sprag_transport::{
    Cancellation, DeadLetterAction, Error, MessageBrowser as _, MessageReceiver as _, MessageSender as _, Metered as _,
    Part, Peeked, SEARCH_LIMIT, Settlement,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, duplex, split},
    time::sleep,
};

use crate::support::{
    EVENTUALLY, LONG_LOCK, message, queue,
    simulated::{SimulatedBroker, simulate},
    until, with_sessions,
};

/// The shortest lock that Azure allows.
const LOCK: Duration = Duration::from_secs(5);
const LATENCY: Duration = Duration::from_millis(15);

struct Fixture {
    broker: SimulatedBroker,
    network: Network,
    /// Its configuration does not have the queue, so it does not know the lock duration.
    client: ServiceBus,
    numbers: Vec<SequenceNumber>,
}

impl Fixture {
    /// A queue `q` with `count` dead letters, whose ids are their positions.
    async fn start(count: usize, lock_duration: Duration) -> Self {
        let broker = SimulatedBroker::start(vec![EntitySpec { lock_duration, ..queue("q") }]).await;
        let (client, network) = broker.connect(|config| config.entities.clear());
        network.set_latency(LATENCY);
        let engine = &broker.engine;
        let mut numbers = Vec::new();
        for positions in Vec::from_iter(0..count).chunks(500) {
            let messages = positions.iter().map(|position| message(None, &position.to_string())).collect();
            numbers.extend(engine.send(&"q".into(), messages).await.expect("the queue takes them"));
            let mut settlements = tokio::task::JoinSet::new();
            while settlements.len() < positions.len() {
                for delivery in engine.receive(&"q".into(), 500, EVENTUALLY).await.expect("the queue exists") {
                    let engine = engine.clone();
                    let settlement = Settlement::DeadLetter { reason: "test".into(), description: String::new() };
                    settlements.spawn(async move { engine.settle(&"q".into(), delivery.lock, settlement).await });
                }
            }
            settlements.join_all().await.into_iter().for_each(|result| result.expect("the lock is valid"));
        }
        Self { broker, network, client, numbers }
    }

    async fn peek(&self, part: Part) -> Vec<Peeked> {
        let all = self.broker.engine.peek(&"q".into(), part, None, SequenceNumber(0), 2 * SEARCH_LIMIT).await;
        all.expect("the queue exists")
    }

    async fn positions(&self, part: Part) -> Vec<usize> {
        let id = |peeked: Peeked| peeked.message.message_id.expect("an id").as_str().parse().expect("a position");
        self.peek(part).await.into_iter().map(id).collect()
    }

    fn received(&self) -> u64 {
        self.broker.engine.meter().count(Operation::Receive)
    }

    /// With [`LONG_LOCK`], this succeeds only if the dead letter has been released.
    async fn assert_unlocked(&self, position: usize) {
        let removed = self.client.remove_dead_letters(&"q".into(), &[self.numbers[position]]).await;
        assert_eq!(removed.expect("no receiver has locked it"), 1);
    }
}

#[test]
fn a_dead_letter_is_reached_although_that_takes_longer_than_a_lock() {
    simulate(async {
        let fixture = Fixture::start(1_500, LOCK).await;
        fixture.network.set_latency(10 * LATENCY);
        assert_eq!(fixture.client.remove_dead_letters(&"q".into(), &[fixture.numbers[1_499]]).await.unwrap(), 1);
        assert_eq!(fixture.received(), 1_500);
        assert!(fixture.broker.engine.meter().count(Operation::RenewLock) > 0);
        assert_eq!(fixture.positions(Part::DeadLetters).await, Vec::from_iter(0..1_499));
    });
}

#[test]
fn a_slow_replay_keeps_its_locks_and_sends_each_message_once_in_order() {
    simulate(async {
        let fixture = Fixture::start(300, LOCK).await;
        // The retries of the first send take longer than a lock.
        fixture.broker.engine.meter().throttle_next(Operation::Send, 2);
        assert_eq!(fixture.client.replay_dead_letters(&"q".into(), &fixture.numbers[100..]).await.unwrap(), 200);
        assert_eq!(fixture.positions(Part::Active).await, Vec::from_iter(100..300));
        assert_eq!(fixture.positions(Part::DeadLetters).await, Vec::from_iter(0..100));
    });
}

#[test]
fn a_search_fails_when_its_locks_expire() {
    simulate(async {
        let fixture = Fixture::start(500, LOCK).await;
        let entity = "q".into();
        let stall = async {
            until("the search has begun", || fixture.received() > 100).await;
            fixture.network.set_stalled(true);
            sleep(2 * LOCK).await;
            fixture.network.set_stalled(false);
        };
        let (result, ()) = tokio::join!(fixture.client.replay_dead_letters(&entity, &fixture.numbers[499..]), stall);
        assert!(matches!(&result, Err(Error::Unavailable(text)) if text.contains("lock")), "{result:?}");
        assert_eq!(fixture.peek(Part::DeadLetters).await.len(), 500);
        assert!(fixture.peek(Part::Active).await.is_empty());
    });
}

#[test]
fn a_dead_letter_that_another_receiver_has_locked_is_not_reported_as_absent() {
    simulate(async {
        let fixture = Fixture::start(3, LONG_LOCK).await;
        let (other, _network) = fixture.broker.connect(|_| {});
        assert_eq!(other.receive(&"q/$DeadLetterQueue".into(), 1, EVENTUALLY).await.unwrap().len(), 1);
        let result = fixture.client.remove_dead_letters(&"q".into(), &fixture.numbers[..1]).await;
        assert!(matches!(&result, Err(Error::Unavailable(text)) if text.contains("another receiver")), "{result:?}");
        fixture.assert_unlocked(2).await;
    });
}

/// Copies the broker's frames, and turns each response with status 204 into the 404 that Microsoft's .NET SDK also
/// reads as an empty result.
async fn answer_404(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    const APPLICATION_PROPERTIES: [u8; 3] = [0, 0x53, 0x74];
    const NO_CONTENT: &[u8] = b"statusCode\x71\0\0\0\xcc";
    loop {
        let mut frame = vec![0; 8];
        from.read_exact(&mut frame).await?;
        if !frame.starts_with(b"AMQP") {
            frame.resize(u32::from_be_bytes([frame[0], frame[1], frame[2], frame[3]]) as usize, 0);
            from.read_exact(&mut frame[8..]).await?;
        }
        let find = |bytes: &[u8]| frame.windows(bytes.len()).rposition(|window| window == bytes);
        if let Some(section) = find(NO_CONTENT).and(find(&APPLICATION_PROPERTIES)) {
            frame.truncate(section);
            let condition = Value::from("com.microsoft:message-not-found");
            let properties = [("statusCode".to_owned(), Value::Int(404)), ("errorCondition".to_owned(), condition)];
            write_application_properties(&mut frame, &properties.into_iter().collect());
            write_value(&mut frame, &Value::Map(Map::new()));
            let size = frame.len() as u32;
            frame[..4].copy_from_slice(&size.to_be_bytes());
        }
        to.write_all(&frame).await?;
    }
}

#[test]
fn a_peek_that_is_answered_with_message_not_found_is_empty() {
    simulate(async {
        let broker = SimulatedBroker::start(vec![with_sessions("s"), with_sessions("s.deferred")]).await;
        let (_unused, network) = broker.connect(|_| {});
        let connector = Connector::new(move || {
            let connecting = network.connect();
            async move {
                let (from_broker, mut to_broker) = split(connecting.await?);
                let (client, relay) = duplex(1 << 16);
                let (mut from_client, to_client) = split(relay);
                tokio::spawn(answer_404(from_broker, to_client));
                tokio::spawn(async move { copy(&mut from_client, &mut to_broker).await });
                Ok(client)
            }
        });
        let (client, _network) = broker.connect(|config| config.connector = Some(connector));
        for part in [Part::Active, Part::Scheduled, Part::Parked, Part::DeadLetters] {
            assert_eq!(client.peek(&"s".into(), part, None, SequenceNumber(0), 10).await.unwrap(), []);
        }
        let session = client.accept(&"s".into(), &"a".into(), Duration::ZERO).await.unwrap();
        assert!(session.receive(Duration::ZERO).await.unwrap().is_none());
    });
}

mod variants {
    use super::*;

    #[test]
    fn a_dead_letter_beyond_the_limit_is_reported_and_the_others_are_released() {
        simulate(async {
            let fixture = Fixture::start(SEARCH_LIMIT + 200, LONG_LOCK).await;
            let wanted = [fixture.numbers[3], fixture.numbers[SEARCH_LIMIT + 199]];
            let cancellation = Cancellation::default();
            let taken =
                fixture.client.take_dead_letters(&"q".into(), &wanted, DeadLetterAction::Remove, &cancellation).await;
            assert_eq!(taken.count, 1);
            assert!(matches!(&taken.error, Some(Error::ScanLimit(text)) if text.contains("10000")), "{taken:?}");
            fixture.assert_unlocked(0).await;

            // An empty page would claim that the session has no dead letters.
            let session = "other".into();
            let peeked =
                fixture.client.peek(&"q".into(), Part::DeadLetters, Some(&session), SequenceNumber(0), 1).await;
            assert!(matches!(peeked, Err(Error::ScanLimit(_))), "{peeked:?}");
        });
    }
}

mod stress {
    use super::*;

    #[test]
    fn a_cancelled_replay_loses_and_repeats_nothing() {
        // Each delay hits another point of the search, of a send or of a settlement.
        for delay in (0..1_200).step_by(55).map(Duration::from_millis) {
            for drops_future in [false, true] {
                simulate(async {
                    let fixture = Fixture::start(60, LONG_LOCK).await;
                    let cancellation = Cancellation::default();
                    let entity = "q".into();
                    let wanted = &fixture.numbers[30..];
                    let replay =
                        fixture.client.take_dead_letters(&entity, wanted, DeadLetterAction::Replay, &cancellation);
                    let mut replay = Box::pin(replay);
                    assert!(tokio::time::timeout(delay, &mut replay).await.is_err(), "the replay takes longer");
                    let mut reported = None;
                    if drops_future {
                        drop(replay);
                    } else {
                        cancellation.cancel();
                        let taken = replay.await;
                        assert!(matches!(taken.error, Some(Error::Cancelled)), "{taken:?}");
                        reported = Some(taken.count as usize);
                    }
                    sleep(LOCK).await;
                    let replayed = fixture.positions(Part::Active).await;
                    let end = 30 + replayed.len();
                    assert!(
                        end < 60 && reported.is_none_or(|count| count == replayed.len()),
                        "{delay:?}: {reported:?}"
                    );
                    assert_eq!(replayed, Vec::from_iter(30..end), "{delay:?}");
                    assert_eq!(fixture.positions(Part::DeadLetters).await, Vec::from_iter((0..30).chain(end..60)));
                    let removed = fixture
                        .client
                        .remove_dead_letters(&entity, &fixture.numbers)
                        .await
                        .expect("none is still locked");
                    assert_eq!(removed as usize, 60 - replayed.len());
                });
            }
        }
    }
}

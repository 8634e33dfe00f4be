//! When a lock counts as held. A long wait for it must not make it look expired, and a failed link ends it.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    effect::{Commit, Effect, HistoryKind, StoreWrite},
    message::{Body, Delivery, Message},
};
use sprag_embedded::EntitySpec;
use sprag_engine::{Claim, CommitError, Decided, Engine as _, Note};
use sprag_servicebus::ServiceBus;
use sprag_split::{Parts, SplitEngine};
use sprag_store::{memory::MemoryStore, prelude::*};
use sprag_testkit::{network::Network, store::sample};
use sprag_transport::{EntityMonitor as _, Error, MessageReceiver as _, MessageSender as _};
use tokio::time::sleep;

use crate::support::{
    message,
    proxy::Proxy,
    simulated::{SimulatedBroker, simulate},
};

const QUEUE: &str = "orders";
const LOCK: Duration = Duration::from_secs(5);
const QUIET: Duration = Duration::from_secs(8);
/// The worker's wait for a claim.
const CLAIM_WAIT: Duration = Duration::from_secs(30);

async fn start_broker(requires_session: bool) -> SimulatedBroker {
    SimulatedBroker::start(vec![EntitySpec { requires_session, lock_duration: LOCK, ..EntitySpec::queue(QUEUE) }]).await
}

fn split_engine(client: ServiceBus, store: Arc<MemoryStore>) -> SplitEngine {
    SplitEngine::new(Parts {
        endpoint: sample::endpoint(),
        source: QUEUE.into(),
        transport: Arc::new(client),
        store,
        expected: None,
        is_shared: true,
        external: Default::default(),
        endpoint_fence: Default::default(),
    })
}

/// A direct-mode claim of a message that arrived after a quiet period.
struct Fixture {
    claim: Arc<dyn Claim>,
    delivery: Delivery,
    store: Arc<MemoryStore>,
    network: Network,
    _broker: SimulatedBroker,
}

impl Fixture {
    async fn new(requires_session: bool) -> Self {
        let broker = start_broker(requires_session).await;
        let (client, network) = broker.connect(|_| {});
        let store = Arc::new(MemoryStore::new());
        let engine = split_engine(client, store.clone());
        let send_later = async {
            sleep(QUIET).await;
            broker.engine.send(&QUEUE.into(), vec![message(Some("s"), "m")]).await.expect("the broker takes it");
        };
        let (claims, ()) = tokio::join!(engine.claim(1, CLAIM_WAIT), send_later);
        let claim = claims.expect("receiving works").pop().expect("a claim");
        claim.state().await.expect("the lock is held");
        let delivery = claim.fetch(1).await.expect("the lock is held").pop().expect("a message");
        Self { claim, delivery, store, network, _broker: broker }
    }

    fn write() -> StoreWrite {
        StoreWrite { history: Some(sample::line("m", HistoryKind::Run)), ..StoreWrite::default() }
    }

    /// As the worker does for a transient result.
    async fn note(&self) -> Result<(), sprag_store::Error> {
        self.claim.note(&self.delivery, Note::Tracking(Self::write())).await
    }

    async fn commit(&self) -> Result<(), CommitError> {
        let effects = vec![Effect::Store(Box::new(Self::write())), Effect::Complete];
        let commit = Commit { endpoint: sample::endpoint(), effects };
        self.claim.commit(vec![Decided { delivery: self.delivery.clone(), message_id: None, commit }]).await.map(drop)
    }

    async fn writes(&self) -> usize {
        self.store.history(&sample::endpoint(), &"m".into()).await.expect("the store works").len()
    }
}

#[test]
fn a_lock_that_follows_a_quiet_period_is_held() {
    for requires_session in [false, true] {
        simulate(async {
            let fixture = Fixture::new(requires_session).await;
            fixture.note().await.expect("the lock is fresh");
            fixture.commit().await.expect("the lock is fresh");
            assert_eq!(fixture.writes().await, 2);
        });
    }
}

#[test]
fn an_expired_lock_stops_notes_and_commits() {
    for requires_session in [false, true] {
        simulate(async {
            let fixture = Fixture::new(requires_session).await;
            sleep(2 * LOCK).await;
            assert!(matches!(fixture.note().await, Err(sprag_store::Error::Fenced)));
            assert!(matches!(fixture.commit().await, Err(CommitError::LockLost)));
            assert_eq!(fixture.writes().await, 0);
        });
    }
}

#[test]
fn a_lock_that_the_broker_cannot_confirm_stops_notes() {
    simulate(async {
        let fixture = Fixture::new(false).await;
        fixture.network.set_refusing(true);
        fixture.network.cut();
        assert!(matches!(fixture.note().await, Err(sprag_store::Error::Fenced)));
        assert_eq!(fixture.writes().await, 0);
    });
}

#[test]
fn a_named_session_is_held_after_a_slow_connection_attempt() {
    simulate(async {
        let broker = start_broker(true).await;
        let (client, network) = broker.connect(|_| {});
        network.set_stalled(true);
        let recover = async {
            sleep(QUIET).await;
            network.set_stalled(false);
        };
        let accept = async { client.accept(&QUEUE.into(), &"s".into(), Duration::ZERO).await };
        let (session, ()) = tokio::join!(accept, recover);
        assert_eq!(session.expect("the session is free").state().await.expect("the lock is fresh"), None);
    });
}

#[test]
fn a_message_before_an_oversized_one_is_completed() {
    simulate(async {
        let broker = start_broker(true).await;
        let (client, _network) = Proxy::with_size_limit(1_024).connect(&broker);
        let large = Message { body: Body::Data(vec![b'x'; 2_000].into()), ..message(Some("s"), "large") };
        client.send(&QUEUE.into(), vec![message(Some("s"), "small"), large]).await.expect("the broker takes them");
        let engine = split_engine(client, Arc::new(MemoryStore::new()));
        let mut commits = Vec::new();
        for _ in 0..2 {
            let claim = engine.claim(1, CLAIM_WAIT).await.expect("receiving works").pop().expect("a claim");
            claim.state().await.expect("the lock is held");
            let delivery = claim.fetch(16).await.expect("the first message fits").pop().expect("a message");
            // The handler runs.
            sleep(LOCK / 10).await;
            let commit = Commit { endpoint: sample::endpoint(), effects: vec![Effect::Complete] };
            commits.push(claim.commit(vec![Decided { delivery, message_id: None, commit }]).await);
            let next = claim.fetch(16).await;
            assert!(matches!(next, Err(Error::LockLost)), "{next:?} after {commits:?}");
            claim.release(Duration::ZERO).await.expect("it is released");
        }
        assert!(matches!(commits[..], [Err(CommitError::LockLost), Ok(_)]), "{commits:?}");
        assert_eq!(broker.engine.describe(&QUEUE.into()).await.expect("the queue exists").active, 1);
    });
}

//! The suite that every transport passes.
//!
//! An implementation's test file calls [`transport_conformance!`](crate::transport_conformance) and
//! [`engine_conformance!`](crate::engine_conformance) with an async function that makes a [`Bench`]: a fresh transport that has the
//! [`entities`] and nothing in them. Each rule becomes a test of its own.
//!
//! Rules wait with tokio's time only, so they run where it is paused as well as in real time. Where a lock has to lapse they ask the
//! entity for how long that takes ([`EntityMonitor::describe`]), so a transport may make [`SHORT_LOCK`] longer if it must.
//!
//! The trait cannot end a lock early, so a rule about expiry takes a short lock and waits. [`Bench::under_short_lock`]
//! keeps the steps that need such a lock independent of speed.

pub mod dead_letters;
pub mod locks;
pub mod parking;
pub mod peeking;
pub mod plain;
pub mod scheduled;
pub mod sending;
pub mod sessions;
mod suite;

use std::{any::Any, error::Error, pin::pin, sync::Arc, time::Duration};

use crate::{
    store::sample,
    wait::{HANG_GUARD, guarded, until},
};
use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::{Delivery, Message, Value, property},
    time::Timestamp,
};
use sprag_store::Store;

use sprag_transport::{Parked, Part, Peeked, ReceivingTransport, Session, Settlement};
use tokio::time::{Instant, timeout};

/// Builds the engine of [`sample::endpoint`] for a source.
pub type EngineFactory = Box<dyn Fn(&Bench, EntityName) -> Arc<dyn sprag_engine::Engine> + Send + Sync>;

/// What an implementation's test makes for each rule.
pub struct Bench {
    pub transport: Arc<dyn ReceivingTransport>,
    /// What the engine writes to.
    pub store: Arc<dyn Store>,
    pub engine: EngineFactory,
    /// Wall time as the transport sees it: [`sprag_clock::now`] will do.
    pub now: fn() -> Timestamp,
    /// The broker is not near: it does not tell the numbers of what is sent, since when a message is dead, or of a held session that has
    /// nothing, and takes simple values for properties only. Each rule that this concerns says so.
    pub far: bool,
    /// Whether a settlement has taken effect when its call returns. The crate `azservicebus` does not wait for that.
    pub confirms_settlements: bool,
    /// What must live as long as the test: a temporary folder.
    pub keep: Box<dyn Any + Send>,
}

/// An entity that rules need.
#[derive(Debug, Clone, Copy)]
pub struct EntitySpec {
    pub name: &'static str,
    pub requires_session: bool,
    pub lock_duration: Duration,
    pub max_delivery_count: u32,
}

/// The lock duration of the entities on which locks lapse.
pub const SHORT_LOCK: Duration = Duration::from_secs(1);

const fn spec(
    name: &'static str,
    requires_session: bool,
    lock_duration: Duration,
    max_delivery_count: u32,
) -> EntitySpec {
    EntitySpec { name, requires_session, lock_duration, max_delivery_count }
}

/// The longest that brokers allow. It exceeds the hang guard, so no rule passes because such a lock expired.
const LONG_LOCK: Duration = Duration::from_secs(300);
const ENTITIES: [EntitySpec; 8] = [
    spec("sessions", true, LONG_LOCK, 10),
    spec("sessions-two", true, LONG_LOCK, 2),
    spec("sessions-short", true, SHORT_LOCK, 10),
    spec("plain", false, LONG_LOCK, 10),
    spec("plain-two", false, LONG_LOCK, 2),
    spec("plain-five", false, LONG_LOCK, 5),
    spec("plain-short", false, SHORT_LOCK, 10),
    spec("elsewhere", false, LONG_LOCK, 10),
];

/// The queues that a bench has; no duplicate detection, no time to live.
pub fn entities() -> &'static [EntitySpec] {
    &ENTITIES
}

/// How long a rule waits for what must not come.
pub(crate) const SOON: Duration = Duration::from_millis(30);
/// How long a rule waits at most for what must come.
pub(crate) const EVENTUALLY: Duration = HANG_GUARD;

/// The result of steps that fail if their lock expires.
pub(crate) type Locked<T> = Result<T, Box<dyn Error>>;

/// Checks that `waiter` waits, and that it returns after `trigger`.
pub(crate) async fn woken_by<T>(waiter: impl Future<Output = T>, trigger: impl Future<Output = ()>) -> T {
    let mut waiter = pin!(waiter);
    assert!(timeout(SOON, &mut waiter).await.is_err(), "it did not wait");
    guarded("the waiter is woken", async { tokio::join!(waiter, trigger).0 }).await
}

/// Checks a delivery count, which each further expired lock may have raised by one.
#[track_caller]
pub(crate) fn assert_deliveries(found: u32, expected: u32, expired: u32) {
    assert!((expected..=expected + expired).contains(&found), "{found} deliveries, expected {expected} (+{expired})");
}

pub(crate) fn entity(name: &str) -> EntityName {
    name.into()
}

pub(crate) fn message(session: Option<&str>, id: &str) -> Message {
    Message { session_id: session.map(SessionId::from), ..sample::message(id) }
}

pub(crate) fn id_of(delivery: &Delivery) -> &str {
    delivery.message.message_id.as_ref().expect("rules send ids").as_str()
}

pub(crate) fn peeked_ids(peeked: &[Peeked]) -> Vec<&str> {
    peeked.iter().map(|it| it.message.message_id.as_ref().expect("rules send ids").as_str()).collect()
}

impl Bench {
    pub(crate) async fn send(&self, to: &str, session: Option<&str>, ids: &[&str]) {
        let messages = ids.iter().map(|id| message(session, id)).collect();
        self.transport.send(&entity(to), messages).await.expect("a message is taken");
    }

    /// Sends without sessions, and says the numbers. Where the broker does not tell them they are looked up.
    pub(crate) async fn numbered(&self, to: &str, ids: &[&str]) -> Vec<SequenceNumber> {
        let messages = ids.iter().map(|id| message(None, id)).collect();
        let told = self.transport.send(&entity(to), messages).await.expect("a message is taken");
        if !self.far {
            return told;
        }
        assert!(told.is_empty(), "all numbers or none: {told:?}");
        let seen = self.peek(to, Part::Active).await;
        let number =
            |id: &&str| seen.iter().find(|it| peeked_ids(std::slice::from_ref(it)) == [*id]).map(|it| it.sequence);
        ids.iter().map(|id| number(id).expect("it was sent")).collect()
    }

    /// A message with everything in it that the transport takes.
    pub(crate) fn full_message(&self, id: &str) -> Message {
        let mut full = sample::full_message(id);
        if self.far {
            let compound =
                |value: &Value| matches!(value, Value::List(_) | Value::Map(_) | Value::Array(_) | Value::Described(_));
            full.properties.retain(|_, value| !compound(value) && !matches!(value, Value::Binary(_)));
            // On the wire an id has the type that its text fits, and the usual priority is no priority.
            full.correlation_id = Some("c0ffee".into());
            full.rare_mut().priority = Some(9);
        }
        self.without_broker_times(&full)
    }

    /// Service Bus replaces the sender's creation and expiry times with its own.
    pub(crate) fn without_broker_times(&self, message: &Message) -> Message {
        let mut message = message.clone();
        if self.far {
            message.rare_mut().creation_time = None;
            message.rare_mut().absolute_expiry_time = None;
        }
        message
    }

    /// The session that is offered next.
    pub(crate) async fn offered(&self, source: &str) -> Arc<dyn Session> {
        let session = self.transport.accept_next(&entity(source), EVENTUALLY).await.expect("accepting works");
        session.expect("a session is offered")
    }

    pub(crate) async fn nothing_offered(&self, source: &str) {
        let session = self.transport.accept_next(&entity(source), SOON).await.expect("accepting works");
        assert!(session.is_none(), "session {} is offered", session.expect("it is some").id());
    }

    pub(crate) async fn named(&self, source: &str, session: &str) -> Arc<dyn Session> {
        self.transport.accept(&entity(source), &session.into(), EVENTUALLY).await.expect("the session is accepted")
    }

    /// One message of a plain entity.
    pub(crate) async fn take(&self, source: &str) -> Delivery {
        let mut got = self.transport.receive(&entity(source), 1, EVENTUALLY).await.expect("receiving works");
        assert_eq!(got.len(), 1, "a message comes");
        got.remove(0)
    }

    /// Receives `count` messages, asking for up to `max`. A remote broker may deliver them over several calls.
    pub(crate) async fn take_many(&self, source: &str, max: usize, count: usize) -> Vec<Delivery> {
        let mut all = Vec::new();
        while all.is_empty() || self.far && all.len() < count {
            let got =
                self.transport.receive(&entity(source), max - all.len(), EVENTUALLY).await.expect("receiving works");
            assert!(!got.is_empty(), "only {} of {count} arrived", all.len());
            all.extend(got);
        }
        all
    }

    pub(crate) async fn nothing_to_take(&self, source: &str) {
        let got = self.transport.receive(&entity(source), 10, SOON).await.expect("receiving works");
        assert!(got.is_empty(), "{got:?}");
    }

    pub(crate) async fn peek(&self, source: &str, part: Part) -> Vec<Peeked> {
        self.transport.peek(&entity(source), part, None, SequenceNumber(0), 1_000).await.expect("peeking works")
    }

    /// Peeks after a settlement that must leave `count` messages in the part.
    pub(crate) async fn peek_settled(&self, source: &str, part: Part, count: usize) -> Vec<Peeked> {
        if !self.confirms_settlements {
            until("the settlement takes effect", async || self.peek(source, part).await.len() == count).await;
        }
        self.peek(source, part).await
    }

    pub(crate) async fn lock_duration(&self, source: &str) -> Duration {
        self.transport.describe(&entity(source)).await.expect("the entity is there").lock_duration
    }

    /// Runs steps that take a short lock of `source` and need it to their end. An error fails the rule unless the
    /// lock can have expired. Then the transport is right to refuse, and the steps run on the redelivered message.
    ///
    /// Also returns how many locks can have expired meanwhile: zero, unless the steps took as long as a lock.
    pub(crate) async fn under_short_lock<T>(
        &self,
        source: &str,
        mut steps: impl AsyncFnMut() -> Locked<T>,
    ) -> (T, u32) {
        let (lock, first) = (self.lock_duration(source).await, Instant::now());
        loop {
            let requested = Instant::now();
            match steps().await {
                Ok(value) => return (value, first.elapsed().div_duration_f64(lock) as u32),
                Err(error) => {
                    assert!(requested.elapsed() >= lock, "failed while the lock was valid: {error}");
                    assert!(first.elapsed() < HANG_GUARD, "{error}");
                    eprintln!("the lock expired after {:?}: {error}", requested.elapsed());
                }
            }
        }
    }

    /// Lets every lock of the entity lapse that is not renewed.
    pub(crate) async fn let_locks_lapse(&self, source: &str) {
        let lock = self.lock_duration(source).await;
        tokio::time::sleep(lock + Duration::from_millis(50)).await;
    }
}

/// The session's next message.
pub(crate) async fn next(session: &dyn Session) -> Delivery {
    session.receive(EVENTUALLY).await.expect("receiving works").expect("a message comes")
}

pub(crate) async fn nothing_next(session: &dyn Session) {
    let got = session.receive(SOON).await.expect("receiving works");
    assert!(got.is_none(), "{got:?}");
}

pub(crate) async fn complete(session: &dyn Session, delivery: &Delivery) {
    session.settle(delivery.lock, Settlement::Complete).await.expect("the delivery is completed");
}

pub(crate) async fn release(session: &dyn Session) {
    session.release(Duration::ZERO).await.expect("the session is released");
}

/// The session's oldest parked copy.
pub(crate) async fn parked(session: &dyn Session) -> Delivery {
    match session.receive_parked().await.expect("the look works") {
        Parked::Copy(delivery) => delivery,
        other => panic!("a parked copy is there, not {other:?}"),
    }
}

/// A copy of a delivery with its place in the order, as a commit has one for a transport that parks by copying. Transports do not look at its seal.
pub fn parked_copy(delivery: &Delivery, sequence: u32) -> Message {
    let mut copy = (*delivery.message).clone();
    copy.set_property(property::DEFERRAL_SEQUENCE, Value::Uint(sequence));
    copy
}

/// The parking number: what the transport knows, or else what the copy says.
pub(crate) fn parked_as(copy: &Delivery) -> Option<u32> {
    let said = || copy.message.property(property::DEFERRAL_SEQUENCE).and_then(Value::as_i64);
    copy.parked_as.or_else(|| said().and_then(|number| u32::try_from(number).ok()))
}

pub(crate) async fn nothing_parked(session: &dyn Session) {
    let look = session.receive_parked().await.expect("the look works");
    assert!(matches!(look, Parked::Empty { .. }), "{look:?}");
}

//! Helpers of these tests.

#![allow(dead_code, reason = "each test program uses some of them")]
#![expect(clippy::unwrap_used, reason = "helpers of tests, where a panic is the answer")]

use std::{path::Path, sync::Arc, task::Poll, time::Duration};

pub(crate) use sprag_clock::now;
use sprag_clock::{Injected, VirtualClock};
use sprag_core::{
    effect::Commit,
    ids::SequenceNumber,
    message::{Body, Delivery, Message},
    time::Timestamp,
};
use sprag_embedded::{Engine, EntitySpec, Options};
use sprag_engine::{Claim, Decided};
pub(crate) use sprag_testkit::wait::{ENDLESS, HANG_GUARD as EVENTUALLY, guarded, until};
use sprag_transport::{MessageBrowser as _, Part, Peeked};
use tempfile::TempDir;

pub(crate) const T0: i64 = 1_796_000_000_000;

/// A lock that outlasts the hang guard, so that no test passes or fails because it expired.
pub(crate) const LONG_LOCK: Duration = Duration::from_secs(300);

fn with_long_locks(specs: Vec<EntitySpec>) -> Vec<EntitySpec> {
    specs.into_iter().map(|spec| EntitySpec { lock_duration: LONG_LOCK, ..spec }).collect()
}

/// The locks that `renew` renews expire after a second. Other locks of the entity keep their duration.
pub(crate) async fn shorten_locks(engine: &Engine, entity: &str, renew: impl AsyncFnOnce()) {
    let spec = engine.entity(&entity.into()).unwrap().spec;
    engine.update_entity(EntitySpec { lock_duration: Duration::from_secs(1), ..spec.clone() }).await.unwrap();
    renew().await;
    engine.update_entity(spec).await.unwrap();
}

pub(crate) async fn engine(specs: Vec<EntitySpec>) -> (Engine, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(Options::new(dir.path())).unwrap();
    engine.declare(with_long_locks(specs)).await.unwrap();
    (engine, dir)
}

/// A wall clock that the test sets. It applies to the test's thread and to the engines opened there.
pub(crate) struct WallClock {
    clock: VirtualClock,
    _injected: Injected,
}

impl WallClock {
    pub(crate) fn set(&self, millis: i64) {
        self.clock.set(Timestamp(millis));
    }

    pub(crate) fn advance(&self, seconds: i64) {
        self.set(now().0 + seconds * 1_000);
    }
}

/// An engine whose wall clock stands at [`T0`] until the test moves it.
pub(crate) async fn timed(specs: Vec<EntitySpec>) -> (Engine, TempDir, WallClock) {
    let clock = VirtualClock::stopped(Timestamp(T0), 0);
    let clock = WallClock { _injected: clock.clone().inject(), clock };
    let dir = tempfile::tempdir().unwrap();
    let engine = open_inline(dir.path());
    engine.declare(with_long_locks(specs)).await.unwrap();
    (engine, dir, clock)
}

/// Opens an engine that is inline if the test runs on a virtual clock, and threaded otherwise.
pub(crate) fn open_for_test(dir: &Path) -> Engine {
    Engine::open(Options { inline: VirtualClock::current().is_some(), ..Options::new(dir) }).unwrap()
}

pub(crate) fn open_inline(dir: &Path) -> Engine {
    Engine::open(Options { inline: true, ..Options::new(dir) }).unwrap()
}

/// Closes the engine and opens it again inline.
pub(crate) async fn reopen(engine: Engine, dir: &TempDir) -> Engine {
    engine.close().await;
    drop(engine);
    open_inline(dir.path())
}

pub(crate) fn message(id: &str) -> Message {
    Message { message_id: Some(id.into()), body: Body::Data(b"{}"[..].into()), ..Message::default() }
}

pub(crate) fn in_session(session: &str, id: &str) -> Message {
    Message { session_id: Some(session.into()), ..message(id) }
}

pub(crate) async fn until_dead(engine: &Engine, entity: &str, count: usize) -> Vec<Peeked> {
    let name = entity.into();
    let dead = async || engine.peek(&name, Part::DeadLetters, None, SequenceNumber(0), 10_000).await.unwrap();
    until("dead letters", async || dead().await.len() >= count).await;
    dead().await
}

/// One poll. None: it is not ready.
pub(crate) async fn futures_poll<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
    std::future::poll_fn(|context| match std::pin::Pin::new(&mut *future).poll(context) {
        Poll::Ready(done) => Poll::Ready(Some(done)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// The next claim of the endpoint "billing" on `source`, with its waiting messages.
pub(crate) async fn claim(engine: &Engine, source: &str) -> (Arc<dyn Claim>, Vec<Delivery>) {
    let claim = engine.endpoint("billing".into(), source.into()).claim(1, EVENTUALLY).await.unwrap().remove(0);
    let deliveries = claim.fetch(100).await.unwrap();
    (claim, deliveries)
}

pub(crate) fn decided(delivery: &Delivery, commit: Commit) -> Decided {
    Decided { delivery: delivery.clone(), message_id: delivery.message.message_id.clone(), commit }
}

/// Takes the engine's own steps of `sprag upgrade`.
pub(crate) async fn upgrade(dir: &Path) {
    let upgrade = sprag_embedded::Upgrade::lock(Options { inline: true, ..Options::new(dir) }).unwrap();
    let engine = upgrade.migrate().unwrap();
    engine.complete_upgrade().await.unwrap();
    engine.close().await;
}

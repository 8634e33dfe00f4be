//! What a lock gives the right to, for how long, and what is left when it is gone (A06, A15).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::message::{Delivery, LockToken};
use tokio::time::Instant;

use super::{Bench, EVENTUALLY, Locked, SOON, assert_deliveries, complete, entity, id_of, next};
use sprag_transport::{Error, Session, Settlement};

const SESSIONS: &str = "sessions-short";
const PLAIN: &str = "plain-short";

async fn hold_session(bench: &Bench) -> Locked<(Arc<dyn Session>, Delivery)> {
    let session = bench.transport.accept_next(&entity(SESSIONS), EVENTUALLY).await?.ok_or("no session is offered")?;
    let delivery = session.receive(EVENTUALLY).await?.ok_or("no message arrives")?;
    assert_eq!(id_of(&delivery), "1");
    Ok((session, delivery))
}

async fn hold_delivery(bench: &Bench) -> Locked<Delivery> {
    let delivery = bench.transport.receive(&entity(PLAIN), 1, EVENTUALLY).await?.pop().ok_or("no message arrives")?;
    assert_eq!(id_of(&delivery), "1");
    Ok(delivery)
}

/// Renews a lock that was just granted until its first term is over.
async fn outlast(lock: Duration, renew: impl AsyncFn() -> Result<Duration, Error>) -> Locked<()> {
    let granted = Instant::now();
    while granted.elapsed() <= lock {
        tokio::time::sleep(lock / 8).await;
        let requested = Instant::now();
        let renewed = renew().await?;
        assert!(renewed <= lock && renewed + requested.elapsed() >= lock, "renewed for {renewed:?} of {lock:?}");
    }
    Ok(())
}

fn lost<T>(what: &str, result: Result<T, Error>) {
    match result {
        Err(Error::LockLost) => {}
        Err(other) => panic!("{what}: {other:?}"),
        Ok(_) => panic!("{what} worked without a lock"),
    }
}

/// A lapsed session refuses every call, changes nothing, and its message comes again, counted.
pub async fn a_lapsed_session_refuses_everything(bench: &Bench) {
    bench.send(SESSIONS, Some("s"), &["1"]).await;
    let ((session, delivery), _) = bench.under_short_lock(SESSIONS, async || hold_session(bench).await).await;
    bench.let_locks_lapse(SESSIONS).await;
    assert_eq!(session.remaining(), Duration::ZERO);
    lost("complete", session.settle(delivery.lock, Settlement::Complete).await);
    lost("set_state", session.set_state(Some(Bytes::from_static(b"late"))).await);
    lost("state", session.state().await);
    lost("receive", session.receive(SOON).await);
    lost("receive_parked", session.receive_parked().await);
    lost("park", session.park(&delivery, 1, &delivery.message).await);
    lost("renew", session.renew().await);

    let succeed = async || {
        let (second, again) = hold_session(bench).await?;
        assert_eq!(second.state().await?, None);
        lost("complete", session.settle(delivery.lock, Settlement::Complete).await);
        lost("the new lock by the old holder", session.settle(again.lock, Settlement::Complete).await);
        // To give back what is lost is no error worth a word, or says what it is; either way it takes nothing from the new holder.
        let _either_way = session.release(Duration::ZERO).await;
        second.settle(again.lock, Settlement::Complete).await?;
        Ok(again)
    };
    let (again, expired) = bench.under_short_lock(SESSIONS, succeed).await;
    assert_deliveries(again.delivery_count, delivery.delivery_count + 1, expired);
}

/// A06: a lock that is renewed in time does not lapse, and nobody else gets in.
pub async fn renewing_keeps_a_session(bench: &Bench) {
    bench.send(SESSIONS, Some("s"), &["1"]).await;
    let lock = bench.lock_duration(SESSIONS).await;
    let keep = async || {
        let (session, delivery) = hold_session(bench).await?;
        let renew = async || {
            assert!(session.remaining() <= lock - lock / 8, "the remaining time does not fall");
            let renewed = session.renew().await?;
            let remaining = session.remaining();
            assert!(remaining <= renewed && renewed <= lock, "{remaining:?} remain of {renewed:?}");
            Ok(remaining)
        };
        outlast(lock, renew).await?;
        if bench.transport.accept_next(&entity(SESSIONS), SOON).await?.is_some() {
            return Err("the session was offered again".into());
        }
        Ok(session.settle(delivery.lock, Settlement::Complete).await?)
    };
    bench.under_short_lock(SESSIONS, keep).await;
}

/// A holder that went away without a word loses the session when its lock lapses, at the latest.
pub async fn a_dropped_session_comes_back(bench: &Bench) {
    bench.send(SESSIONS, Some("s"), &["1"]).await;
    for _ in 0..2 {
        drop(bench.under_short_lock(SESSIONS, async || hold_session(bench).await).await);
    }
}

pub async fn a_lapsed_delivery_cannot_be_settled(bench: &Bench) {
    bench.send(PLAIN, None, &["1"]).await;
    let (delivery, _) = bench.under_short_lock(PLAIN, async || hold_delivery(bench).await).await;
    bench.let_locks_lapse(PLAIN).await;
    let plain = entity(PLAIN);
    lost("complete", bench.transport.settle(&plain, delivery.lock, Settlement::Complete).await);
    lost("renew", bench.transport.renew(&plain, delivery.lock).await);
    let succeed = async || {
        let again = hold_delivery(bench).await?;
        lost("complete", bench.transport.settle(&plain, delivery.lock, Settlement::Complete).await);
        bench.transport.settle(&plain, again.lock, Settlement::Complete).await?;
        Ok(again)
    };
    let (again, expired) = bench.under_short_lock(PLAIN, succeed).await;
    assert_deliveries(again.delivery_count, delivery.delivery_count + 1, expired);
}

pub async fn renewing_keeps_a_delivery(bench: &Bench) {
    bench.send(PLAIN, None, &["1"]).await;
    let (plain, lock) = (entity(PLAIN), bench.lock_duration(PLAIN).await);
    let keep = async || {
        let delivery = hold_delivery(bench).await?;
        outlast(lock, async || bench.transport.renew(&plain, delivery.lock).await).await?;
        if !bench.transport.receive(&plain, 1, SOON).await?.is_empty() {
            return Err("the message was redelivered".into());
        }
        Ok(bench.transport.settle(&plain, delivery.lock, Settlement::Complete).await?)
    };
    bench.under_short_lock(PLAIN, keep).await;
}

/// A lock is used up by settling; a lock that nobody gave settles nothing (A08).
pub async fn a_lock_settles_once(bench: &Bench) {
    let plain = entity("plain");
    bench.send("plain", None, &["1", "2"]).await;
    let delivery = bench.take("plain").await;
    bench.transport.settle(&plain, delivery.lock, Settlement::Complete).await.expect("it is completed");
    for settlement in [Settlement::Complete, Settlement::Abandon] {
        lost("settling again", bench.transport.settle(&plain, delivery.lock, settlement).await);
    }
    lost("a strange lock", bench.transport.settle(&plain, LockToken(u64::MAX / 2), Settlement::Complete).await);

    bench.send("sessions", Some("a"), &["3"]).await;
    bench.send("sessions", Some("b"), &["4"]).await;
    let (a, b) = (bench.named("sessions", "a").await, bench.named("sessions", "b").await);
    let (in_a, in_b) = (next(&*a).await, next(&*b).await);
    lost("another session's lock", a.settle(in_b.lock, Settlement::Complete).await);
    complete(&*a, &in_a).await;
    lost("settling again", a.settle(in_a.lock, Settlement::Complete).await);
    complete(&*b, &in_b).await;
}

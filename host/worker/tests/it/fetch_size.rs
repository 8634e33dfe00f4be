//! A fetch reads no more than the size for which the worker has reserved memory.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::time::Duration;

use sprag_core::{
    effect::{Commit, Effect},
    message::{Body, Message, Origin},
};
use sprag_engine::{Decided, Engine as _, Parked, SMALL_FETCH};

use crate::{
    bench::on_bench,
    world::{Bench, ENDPOINT, HANG_GUARD, Setup, World, event},
};

on_bench! { embedded Embedded in core: a_large_message_that_arrives_after_the_size_query_waits }
on_bench! { postgres_engine PostgresEngine in core: a_large_message_that_arrives_after_the_size_query_waits }

async fn a_large_message_that_arrives_after_the_size_query_waits(bench: Bench) {
    let setup = Setup { max_message_size: 4 * SMALL_FETCH, ..Setup::default() };
    let world = World::build(bench, setup, |_, _| std::future::pending()).await;
    let large = |id| Message { body: Body::Data(vec![b'x'; SMALL_FETCH as usize + 1].into()), ..event("s", id) };
    world.send_events("s", &["small"]).await;
    let claim = world.observed.claim(1, HANG_GUARD).await.unwrap().remove(0);
    let commit = async |delivery, effects| {
        claim
            .commit(vec![Decided { delivery, message_id: None, commit: Commit { endpoint: ENDPOINT.into(), effects } }])
            .await
            .unwrap()
    };

    assert!(claim.next_fetch_size(Origin::Main).await.unwrap() < SMALL_FETCH);
    world.send(vec![large("behind")]).await;
    let mut fetched = claim.fetch(10).await.unwrap();
    assert_eq!(fetched.len(), 1);
    commit(fetched.remove(0), vec![Effect::Complete]).await;

    assert!(claim.next_fetch_size(Origin::Main).await.unwrap() > SMALL_FETCH);
    let delivery = claim.fetch(10).await.unwrap().remove(0);
    assert_eq!(claim.next_fetch_size(Origin::Parked).await.unwrap(), 0);
    let park = Effect::Park { sequence: 1, copy: Message::clone(&delivery.message).into() };
    commit(delivery, vec![park, Effect::Complete]).await;
    assert!(matches!(claim.fetch_parked().await.unwrap(), Parked::Busy));
    assert!(claim.next_fetch_size(Origin::Parked).await.unwrap() > SMALL_FETCH);
    assert!(matches!(claim.fetch_parked().await.unwrap(), Parked::Copy(_)));

    assert_eq!(claim.next_fetch_size(Origin::Main).await.unwrap(), 0);
    world.send(vec![large("first")]).await;
    assert!(claim.fetch(10).await.unwrap().is_empty());
    claim.release(Duration::ZERO).await.unwrap();
    let claim = world.observed.claim(1, HANG_GUARD).await.unwrap().remove(0);
    assert!(claim.next_fetch_size(Origin::Main).await.unwrap() > SMALL_FETCH);
    assert_eq!(claim.fetch(10).await.unwrap()[0].delivery_count, 1);
    world.end().await;
}

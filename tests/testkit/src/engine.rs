//! The rules for every [`Engine`]. [`engine_conformance!`](crate::engine_conformance) runs them on a [`Bench`].

pub mod batches;
pub mod commits;
mod suite;

use std::{sync::Arc, time::Duration};

use sprag_core::{effect::Commit, ids::EntityName, message::Delivery};
use sprag_engine::{Claim, CommitError, Decided, Engine, Parked, Written};
use sprag_split::{Parts, SplitEngine};
use sprag_transport::Part;

use crate::{
    store::sample,
    transport::{Bench, EVENTUALLY, Locked, peeked_ids},
    wait::until,
};

/// A [`Bench::engine`]: the split engine, with fencing, over the bench's transport and store.
pub fn split(bench: &Bench, source: EntityName) -> Arc<dyn Engine> {
    let (transport, store) = (Arc::clone(&bench.transport), Arc::clone(&bench.store));
    Arc::new(SplitEngine::new(Parts {
        endpoint: sample::endpoint(),
        source,
        transport,
        store,
        expected: None,
        is_shared: true,
        external: Default::default(),
        endpoint_fence: Default::default(),
    }))
}

impl Bench {
    /// Claims through a new engine, as another host would.
    pub(crate) async fn claim(&self, source: &str) -> Arc<dyn Claim> {
        claim(&*(self.engine)(self, source.into())).await
    }

    /// Completions may still be in flight when a commit returns.
    pub(crate) async fn until_active(&self, source: &str, ids: &[&str]) {
        let is_reached = async || peeked_ids(&self.peek(source, Part::Active).await) == ids;
        until(&format!("{source} has {ids:?}"), is_reached).await;
    }

    /// Claims through a new engine and fetches one message, under a lock that may expire.
    pub(crate) async fn hold(&self, source: &str) -> Locked<(Arc<dyn Claim>, Delivery)> {
        let claim = try_claim(&*(self.engine)(self, source.into())).await?;
        let delivery = claim.fetch(1).await?.pop().ok_or("no message is waiting")?;
        Ok((claim, delivery))
    }
}

pub(crate) async fn claim(engine: &dyn Engine) -> Arc<dyn Claim> {
    try_claim(engine).await.expect("claiming works")
}

pub(crate) async fn try_claim(engine: &dyn Engine) -> Locked<Arc<dyn Claim>> {
    let claim = engine.claim(1, EVENTUALLY).await?.pop().ok_or("there is no work")?;
    if claim.session().is_some() {
        claim.state().await?;
    }
    Ok(claim)
}

pub(crate) fn decide(delivery: &Delivery, commit: Commit) -> Decided {
    Decided { delivery: delivery.clone(), message_id: delivery.message.message_id.clone(), commit }
}

pub(crate) async fn commit_one(
    claim: &Arc<dyn Claim>,
    delivery: &Delivery,
    commit: Commit,
) -> Result<Written, CommitError> {
    Ok(claim.commit(vec![decide(delivery, commit)]).await?.written)
}

pub(crate) async fn next(claim: &dyn Claim) -> Delivery {
    claim.fetch(1).await.expect("fetching works").pop().expect("a message is waiting")
}

pub(crate) async fn nothing_next(claim: &dyn Claim) {
    let fetched = claim.fetch(1).await.expect("fetching works");
    assert!(fetched.is_empty(), "{fetched:?}");
}

pub(crate) async fn parked(claim: &dyn Claim) -> Delivery {
    match claim.fetch_parked().await.expect("fetching works") {
        Parked::Copy(delivery) => delivery,
        other => panic!("expected a parked message, found {other:?}"),
    }
}

pub(crate) async fn release(claim: &dyn Claim) {
    claim.release(Duration::ZERO).await.expect("the claim is released");
}

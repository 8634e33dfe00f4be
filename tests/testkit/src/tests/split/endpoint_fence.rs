//! A host that wakes after its endpoint's token has changed. No time passes, and it still holds its locks.

use sprag_core::run::Version;
use sprag_engine::{Engine as _, Note};
use sprag_split::EndpointFence;
use sprag_store::{ENDPOINT_FENCE_KEY, shared::SharedState};

use super::*;
use crate::engine::batches::recorded;

async fn start(source: &str) -> (World, SplitEngine) {
    let world = World::new();
    let messages = Vec::from(["a", "b", "c"].map(|id| message(Some("s"), id)));
    world.transport.send(&entity(source), messages).await.expect("the queue exists");
    let endpoint_fence = EndpointFence::default();
    endpoint_fence.set_token(Version::default());
    let engine = SplitEngine::new(Parts {
        endpoint: sample::endpoint(),
        source: entity(source),
        transport: world.transport.clone(),
        store: world.store.clone(),
        expected: None,
        is_shared: true,
        external: Default::default(),
        endpoint_fence,
    });
    (world, engine)
}

async fn revoke(world: &World) {
    let state = SharedState::in_namespace(world.store.clone(), sample::endpoint().as_str());
    state.insert(ENDPOINT_FENCE_KEY, &true, None).await.expect("the store works");
}

#[tokio::test(start_paused = true)]
async fn fetched_messages_cannot_be_committed() {
    for (source, count) in [("plain", 1), ("orders", 1), ("orders", 2)] {
        let (world, engine) = start(source).await;
        let mut held = claim(&engine).await;
        held.commit(vec![recorded(&held.fetch(count).await.unwrap()[0])]).await.unwrap();
        if held.session().is_none() {
            held = claim(&engine).await;
        }
        let batch = held.fetch(count).await.unwrap();
        assert_eq!(batch.len(), count);
        held.confirm(&batch[0]).await.unwrap();
        revoke(&world).await;
        let result = held.commit(batch.iter().map(recorded).collect()).await;
        assert!(matches!(result, Err(CommitError::LockLost)), "{source}: {result:?}");
        assert!(engine.claim(1, Duration::ZERO).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_note_is_not_written() {
    let (world, engine) = start("orders").await;
    let held = claim(&engine).await;
    let delivery = next(&*held).await;
    revoke(&world).await;
    let result = held.note(&delivery, Note::Tracking(StoreWrite::default())).await;
    assert!(matches!(result, Err(sprag_store::Error::Fenced)), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn a_new_claim_runs_nothing() {
    for source in ["plain", "orders"] {
        let (world, engine) = start(source).await;
        revoke(&world).await;
        let held = engine.claim(1, Duration::from_secs(1)).await.unwrap().remove(0);
        assert_eq!(held.state().await.is_err(), held.session().is_some());
        assert!(matches!(held.confirm(&next(&*held).await).await, Err(Error::LockLost)));
    }
}

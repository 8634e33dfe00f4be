//! The transport and engine suites. After each rule, the tables must be consistent.

use std::sync::Arc;

use sprag_entities::EntitySpec;
use sprag_postgres::PostgresEngine;
use sprag_testkit::{
    databases::{Database, migrated_database},
    transport::{self, Bench},
};

use crate::support::{options, shop};

tokio::task_local! {
    static DATABASE: Arc<Database>;
}

async fn bench(entities: &[transport::EntitySpec]) -> Bench {
    let engine = PostgresEngine::open(options(DATABASE.get().url())).await.expect("the engine opens");
    let specs = entities.iter().map(|it| EntitySpec {
        requires_session: it.requires_session,
        lock_duration: it.lock_duration,
        max_delivery_count: it.max_delivery_count,
        ..EntitySpec::queue(it.name)
    });
    engine.declare(specs.collect()).await.expect("the entities are valid");
    Bench {
        transport: Arc::new(engine.clone()),
        store: Arc::new(engine.store()),
        engine: Box::new(move |_, source| engine.endpoint(shop(), source)),
        now: sprag_clock::now,
        far: false,
        confirms_settlements: true,
        keep: Box::new(()),
    }
}

macro_rules! checked {
    ($rule:ident $attributes:tt $body:block) => {
        #[tokio::test]
        async fn $rule() {
            let database = Arc::new(migrated_database().await);
            DATABASE.scope(Arc::clone(&database), async { $body }).await;
            crate::engine::assert_consistent(&database.client().await).await;
        }
    };
}

sprag_testkit::transport_conformance!(bench, each = checked!);
sprag_testkit::engine_conformance!(bench, each = checked!);

/// An endpoint with another store reaches the queues through the split engine.
mod separate_store {
    use super::*;

    async fn bench(entities: &[transport::EntitySpec]) -> Bench {
        let store = Arc::new(sprag_store::memory::MemoryStore::new());
        Bench { store, engine: Box::new(sprag_testkit::engine::split), ..super::bench(entities).await }
    }

    sprag_testkit::transport_conformance!(@rules engine [checked] bench, (),
        commits::parking_moves_the_message
        commits::a_plain_delivery_is_completed
        batches::a_backlog_is_committed_in_order_and_in_batches
        batches::a_failing_message_uses_no_deliveries_of_its_successors
        batches::claims_respect_the_capacity_and_a_suspension
    );
}

//! The suites that every transport and every engine pass, on the embedded engine.

use std::sync::Arc;

use sprag_embedded::EntitySpec;
use sprag_testkit::{transport as conformance, transport::Bench};

use crate::support::open_for_test;

async fn bench(entities: &[conformance::EntitySpec]) -> Bench {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let engine = open_for_test(dir.path());
    let specs = entities.iter().map(|it| EntitySpec {
        requires_session: it.requires_session,
        lock_duration: it.lock_duration,
        max_delivery_count: it.max_delivery_count,
        ..EntitySpec::queue(it.name)
    });
    engine.declare(specs.collect()).await.expect("the entities are taken");
    Bench {
        transport: Arc::new(engine.clone()),
        store: Arc::new(engine.clone()),
        engine: Box::new(move |_, source| engine.endpoint(sprag_testkit::store::sample::endpoint(), source)),
        now: sprag_clock::now,
        far: false,
        confirms_settlements: true,
        keep: Box::new(dir),
    }
}

mod variants {
    sprag_testkit::transport_conformance!(super::bench, simulate = 1);
}

/// On real time, with the writer on its own thread.
mod threaded {
    use super::bench;

    sprag_testkit::transport_conformance!(bench);
    sprag_testkit::engine_conformance!(bench);
}

mod engine {
    use super::bench;

    sprag_testkit::engine_conformance!(bench, simulate = 1);
}

/// The engine with the inbox elsewhere (P34): the store's write, the records, and then the rest.
mod inbox_beside {
    use std::sync::Arc;

    use sprag_store::{
        inbox::{InboxBeside, InboxOf},
        memory::MemoryStore,
    };
    use sprag_testkit::transport::{Bench, EntitySpec};

    async fn bench(entities: &[EntitySpec]) -> Bench {
        let bench = super::bench(entities).await;
        let records = InboxOf::new(Arc::new(MemoryStore::new()));
        let store = Arc::new(InboxBeside::new(Arc::clone(&bench.store), Arc::new(records)));
        Bench { store, engine: Box::new(sprag_testkit::engine::split), ..bench }
    }

    macro_rules! rule {
        // A record that is there already is found by the check here, not by the commit (P35, docs/run/connections.md).
        (a_recorded_delivery_is_settled_and_changes_nothing_more $($test:tt)*) => {};
        ($rule:ident $attributes:tt $body:block) => {
            sprag_testkit::async_test! { $rule (simulate = 1) $body }
        };
    }

    mod variants {
        sprag_testkit::engine_conformance!(super::bench, each = rule!);
    }
}

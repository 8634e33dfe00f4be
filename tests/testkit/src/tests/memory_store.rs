//! The suites against the in-memory store.

use std::{sync::Arc, time::Duration};

use crate::faulty_store::{Call, FaultyStore};
use sprag_store::{Error, Try, memory::MemoryStore, prelude::*};

async fn fresh() -> (Arc<MemoryStore>, ()) {
    (Arc::new(MemoryStore::new()), ())
}

crate::store_conformance!(fresh, simulate = 1);
crate::lease_conformance!(fresh, simulate = 1);

mod as_an_inbox {
    use std::sync::Arc;

    use sprag_store::{inbox::InboxOf, memory::MemoryStore};

    async fn fresh() -> (Arc<InboxOf>, ()) {
        (Arc::new(InboxOf::new(Arc::new(MemoryStore::new()))), ())
    }

    crate::inbox_conformance!(fresh, simulate = 1);
}

/// The switches of the tests above a store: the planned call fails, the others do not, and a failed write wrote nothing.
#[tokio::test]
async fn faults_fail_the_planned_call_only() {
    use crate::store::sample;
    let store = FaultyStore::in_memory();
    store.faults().fail(Call::Write, 2, Error::Unavailable("planned".into()));
    for (id, fails) in [("a", false), ("b", true), ("c", false)] {
        let written = store.write(&sample::endpoint(), sample::record(&[id])).await;
        assert_eq!(written.is_err(), fails, "{id}");
    }
    let rows = store.inbox(&Default::default(), &Default::default()).await.unwrap().items;
    assert_eq!(rows.len(), 2);
    store.faults().outage(Some(Error::Unavailable("down".into())));
    assert!(store.outbox_claim(&[sample::endpoint()], Try::First, 1, Duration::from_secs(1)).await.is_err());
    store.faults().outage(None);
    assert!(store.outbox_claim(&[sample::endpoint()], Try::First, 1, Duration::from_secs(1)).await.is_ok());
    assert_eq!(store.faults().calls(Call::Write), 3);
}

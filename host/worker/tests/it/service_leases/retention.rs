//! The search for the oldest unresolved event.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    effect::{HistoryKind, HistoryLine, OutcomeWrite, StoreWrite},
    outcome::Outcome,
    time::Timestamp,
};
use sprag_store::{Store, memory::MemoryStore};
use sprag_worker::services::{ServiceEndpoints, find_keep_since};

const MARGIN: Duration = Duration::from_secs(300);

fn day(number: i64) -> Timestamp {
    Timestamp(number * 86_400_000)
}

/// Stores an event that has first run at `began`, and whose latest copy has arrived at `changed`.
async fn add(store: &dyn Store, endpoint: &str, id: &str, outcome: Outcome, [began, changed]: [Timestamp; 2]) {
    let write = StoreWrite {
        outcome: Some(OutcomeWrite { outcome, enqueued_at: changed, ..OutcomeWrite::pending(id.into(), changed) }),
        history: Some(HistoryLine::new(id.into(), HistoryKind::Action, began)),
        ..StoreWrite::default()
    };
    store.write(&endpoint.into(), write).await.expect("the event is stored");
}

#[tokio::test]
async fn the_bound_precedes_the_first_run_of_an_event_on_a_later_page() {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    add(&*store, "component", "foreign", Outcome::Failed, [day(1), day(1)]).await;
    add(&*store, "jobs", "resolved", Outcome::Skipped, [day(2), day(2)]).await;
    add(&*store, "jobs", "oldest", Outcome::Failed, [day(3), day(4)]).await;
    for index in 0..1_500 {
        add(&*store, "jobs", &format!("parked{index}"), Outcome::Deferred, [day(5), day(5)]).await;
    }
    let endpoints = ServiceEndpoints { store: Arc::clone(&store), names: ["jobs".into()].into() };
    assert_eq!(find_keep_since(&endpoints).await.expect("the store answers"), Some(day(3).before(MARGIN)));

    // With more than a page of recent changes, the search may have missed an event.
    let now = store.now().await.expect("the store answers");
    for index in 0..1_500 {
        add(&*store, "jobs", &format!("recent{index}"), Outcome::Pending, [now, now]).await;
    }
    assert_eq!(find_keep_since(&endpoints).await.expect("the store answers"), None);
}

//! Which cell a session belongs to. The fake puts the key N into partition N.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_store::memory::MemoryStore;
use tokio::time::Instant;

use super::{
    fake_kafka::{FakeClient, FakeLog},
    options,
};
use crate::monitor::Monitor;

#[tokio::test(start_paused = true)]
async fn a_cell_knows_the_sessions_of_other_cells_during_an_outage() {
    let log = FakeLog::new(4);
    let client =
        Arc::new(FakeClient { log: Arc::new(Mutex::new(log)), cut_until: Arc::new(Mutex::new(Instant::now())) });
    let store = Arc::new(MemoryStore::new());
    let start = |partitions| Monitor::new(options(partitions), client.clone(), store.clone());
    assert_eq!(start(Some("0-1")).foreign_partition(&"1".into()).await.unwrap(), None);

    *client.cut_until.lock() = Instant::now() + Duration::from_secs(3_600);
    assert_eq!(start(Some("0-1")).foreign_partition(&"2".into()).await.unwrap(), Some(2));
    assert_eq!(start(None).foreign_partition(&"2".into()).await.unwrap(), None);
    let without_position = Monitor::new(options(Some("0-1")), client.clone(), Arc::new(MemoryStore::new()));
    assert!(without_position.foreign_partition(&"2".into()).await.is_err());
}

//! Several hosts on one database.

use std::sync::Arc;

use sprag_core::{effect::StoreWrite, time::Timestamp};
use sprag_store::{
    prelude::*,
    query::{InboxFilter, Page},
};
use sprag_testkit::{databases::suite, store::sample::record};

use crate::support::{ask, fresh, open, shop};

#[tokio::test(flavor = "multi_thread")]
async fn two_hosts_race_on_one_decision() {
    let (one, database) = fresh().await;
    suite::two_hosts_race_on_one_decision([one, Arc::new(open(database.url()).await)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_in_another_order_do_not_fail() {
    let (one, database) = fresh().await;
    suite::records_in_another_order_do_not_fail([one, Arc::new(open(database.url()).await)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn counters_of_two_hosts_add_up() {
    let (one, database) = fresh().await;
    suite::counters_of_two_hosts_add_up([one, Arc::new(open(database.url()).await)]).await;
}

/// A48, A49 in small: four hosts purge and insert at once. Nothing fails, nothing young goes, nothing old stays.
#[tokio::test(flavor = "multi_thread")]
async fn hosts_purge_while_others_record() {
    let (one, database) = fresh().await;
    let mut hosts = vec![one];
    for _ in 0..3 {
        hosts.push(Arc::new(open(database.url()).await));
    }
    let ids = |kind: &str, n: usize| -> StoreWrite {
        StoreWrite { record: (0..200).map(|i| format!("{kind}-{n}-{i}").into()).collect(), ..StoreWrite::default() }
    };
    for n in 0..10 {
        hosts[0].write(&shop(), ids("old", n)).await.unwrap();
    }
    let client = database.client().await;
    client.execute("UPDATE sprag_inbox SET recorded_at = recorded_at - 86400000", &[]).await.unwrap();
    let before = {
        let row = client.query_one("SELECT max(recorded_at) + 1 FROM sprag_inbox", &[]).await.unwrap();
        Timestamp(row.get(0))
    };
    let tasks: Vec<_> = hosts
        .iter()
        .enumerate()
        .map(|(n, store)| {
            let store = Arc::clone(store);
            let young = ids("young", n);
            tokio::spawn(async move {
                let mut gone = 0;
                loop {
                    let batch = store.purge_inbox(&shop(), before, 70).await.expect("no purge fails");
                    assert!(batch <= 70);
                    gone += batch;
                    if batch < 70 {
                        break;
                    }
                    store.write(&shop(), young.clone()).await.expect("no record fails");
                }
                gone
            })
        })
        .collect();
    let mut gone = 0;
    for task in tasks {
        gone += task.await.unwrap();
    }
    // A batch is short as well where the rest is in another host's hands.
    gone += hosts[0].purge_inbox(&shop(), before, 1_000).await.unwrap();
    assert_eq!(gone, 2_000);
    let left = hosts[0].inbox(&InboxFilter::default(), &Page { after: None, limit: 1_000 }).await.unwrap().items;
    assert!(left.iter().all(|row| row.message_id.as_str().starts_with("young")));
    assert!(!left.is_empty());
}

/// A50: rows that somebody else is at are passed over, without a wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_purge_waits_for_nobody() {
    let (store, database) = fresh().await;
    store.write(&shop(), record(&["held", "free"])).await.unwrap();
    let client = database.client().await;
    client.batch_execute("BEGIN; SELECT 1 FROM sprag_inbox WHERE message_id = 'held' FOR UPDATE").await.unwrap();
    let far = Timestamp(i64::MAX / 2);
    assert_eq!(store.purge_inbox(&shop(), far, 10).await.unwrap(), 1);
    assert!(!ask(&store, "free").await.unwrap().own_recorded);
    client.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(store.purge_inbox(&shop(), far, 10).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_lease_messages_to_themselves() {
    let (one, database) = fresh().await;
    suite::hosts_lease_messages_to_themselves([one, Arc::new(open(database.url()).await)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hosts_race_on_one_event_id() {
    let (one, database) = fresh().await;
    sprag_testkit::store::claims::race(&[one, Arc::new(open(database.url()).await)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hosts_race_on_batches_and_fences() {
    let (one, database) = fresh().await;
    sprag_testkit::store::batches::race(&[one, Arc::new(open(database.url()).await)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hosts_count_open_claims() {
    let (one, database) = fresh().await;
    sprag_testkit::store::batches::open_claims_are_counted(&[one, Arc::new(open(database.url()).await)]).await;
}

//! Tests that PostgreSQL and SQL Server share: several hosts on one database, cancelled calls, outages and odd texts.

#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use sprag_core::{
    effect::{Decision, LeaseEnd, LeaseEnding, OutcomeWrite, StoreWrite},
    ids::{EndpointName, EventId, MessageId},
    outcome::Outcome,
    run::Version,
};
use sprag_sql::SqlStore;
use sprag_store::{
    Answer, Error, Question, Written,
    lease::Leased,
    prelude::*,
    query::{EventFilter, InboxFilter, Page},
};
use tokio_postgres::Client;

use super::database::until_blocking;
use crate::{
    store::sample::{self, changes, failed, only, outcome, put, record, saw},
    wait::until,
};

pub fn shop() -> EndpointName {
    sample::endpoint()
}

/// A successful run: its decision, record, outcome and one outgoing message.
pub fn success(id: &str) -> StoreWrite {
    StoreWrite {
        decision: Some(Decision { rest: vec![], ..sample::decision(id, Outcome::Completed) }),
        outcome: Some(sample::outcome(id, Outcome::Completed)),
        unit: sample::sends(&[("payments", None, &format!("out-{id}"))]).unit,
        ..sample::record(&[id])
    }
}

pub async fn ask(store: &SqlStore, id: &str) -> Result<Answer, Error> {
    let (endpoint, id, event_id) = (shop(), MessageId::from(id), EventId::from(id));
    let question = Question {
        endpoint: &endpoint,
        message_id: Some(&id),
        source_id: None,
        event_id: &event_id,
        inbox: true,
        outcome: true,
    };
    store.check(question).await
}

/// Of two hosts that decide the same delivery at once, one wins and neither fails.
pub async fn two_hosts_race_on_one_decision(hosts: [Arc<SqlStore>; 2]) {
    for round in 0..40 {
        let id = format!("m-{round}");
        let calls: Vec<_> = (0..6)
            .map(|n| {
                let (store, write) = (Arc::clone(&hosts[n % 2]), success(&id));
                tokio::spawn(async move { store.write(&shop(), write).await })
            })
            .collect();
        let mut done = 0;
        for call in calls {
            done += usize::from(call.await.unwrap().expect("no write fails") == Written::Done);
        }
        assert_eq!(done, 1, "{id}");
    }
    let outbox = hosts[0].outbox(&Page::default()).await.unwrap().items;
    assert_eq!(outbox.len(), 40, "each message is sent once");
}

/// Writes that name the same ids in opposite orders do not deadlock.
pub async fn records_in_another_order_do_not_fail(hosts: [Arc<SqlStore>; 2]) {
    for round in 0..40 {
        let ids: Vec<String> = (0..4).map(|n| format!("{round}-{n}")).collect();
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let backwards: Vec<&str> = ids.iter().rev().copied().collect();
        let writes = [record(&ids), record(&backwards)];
        let calls: Vec<_> = writes
            .into_iter()
            .zip(&hosts)
            .map(|(write, store)| {
                let (store, write) = (Arc::clone(store), StoreWrite { finals: write.record.clone(), ..write });
                tokio::spawn(async move { store.write(&shop(), write).await })
            })
            .collect();
        for call in calls {
            call.await.unwrap().expect("no write fails");
        }
    }
}

/// Concurrent increments are neither lost nor repeated.
pub async fn counters_of_two_hosts_add_up(hosts: [Arc<SqlStore>; 2]) {
    let runs: Vec<_> = (0..8)
        .map(|n| {
            let store = Arc::clone(&hosts[n % 2]);
            tokio::spawn(async move {
                let mut conflicts = 0;
                for _ in 0..10 {
                    loop {
                        let found = store.state_get(&shop(), "sum").await.unwrap();
                        let (value, version) = found.map_or((0, Version(0)), |it| (text_number(&it.value), it.version));
                        let writes = vec![put("sum", &(value + 1).to_string()), put(&format!("own-{n}"), "x")];
                        match store.write(&shop(), changes(writes, vec![saw("sum", version)])).await {
                            Ok(written) => break assert_eq!(written, Written::Done),
                            Err(Error::StateConflict) => conflicts += 1,
                            Err(other) => panic!("{other}"),
                        }
                    }
                }
                conflicts
            })
        })
        .collect();
    let mut conflicts = 0;
    for run in runs {
        conflicts += run.await.unwrap();
    }
    assert!(conflicts > 0, "eight at once get into each other's way");
    let sum = hosts[0].state_get(&shop(), "sum").await.unwrap().unwrap();
    assert_eq!(text_number(&sum.value), 80);
}

/// Each message runs once, although four callers on two hosts try to lease it.
pub async fn hosts_lease_messages_to_themselves(hosts: [Arc<SqlStore>; 2]) {
    let calls: Vec<_> = (0..200)
        .map(|n| {
            let (store, id, owner) = (Arc::clone(&hosts[n % 2]), format!("m-{}", n / 4), format!("owner-{n}"));
            tokio::spawn(async move {
                let leases = store.leases().unwrap();
                let time = Duration::from_secs(60);
                let leased = leases.acquire(&shop(), &id.as_str().into(), &owner.as_str().into(), time).await.unwrap();
                // Whoever comes after the end of a lease finds the record.
                if leased != Leased::Acquired || ask(&store, &id).await.unwrap().own_recorded {
                    return 0;
                }
                let how = LeaseEnding::Over;
                let lease = LeaseEnd { id: id.as_str().into(), owner: Some(owner.as_str().into()), how };
                let written = store.write(&shop(), StoreWrite { lease: Some(lease), ..success(&id) }).await.unwrap();
                assert_eq!(written, Written::Done, "{id}");
                1
            })
        })
        .collect();
    let mut runs = 0;
    for call in calls {
        runs += call.await.unwrap();
    }
    assert_eq!(runs, 50, "each message once");
}

fn text_number(bytes: &[u8]) -> u32 {
    std::str::from_utf8(bytes).expect("a number was written").parse().expect("a number was written")
}

/// Ids, texts and keys keep every character, including U+0000.
pub async fn every_character_is_kept(store: &SqlStore) {
    for odd in ["a\0b", "\0", "a\u{10FFFF}b", "a\u{10FFFF}0b", "a\u{1}"] {
        assert!(!ask(store, odd).await.unwrap().own_recorded, "{odd:?}");
        let event = OutcomeWrite { reason: Some(odd.into()), ..failed(odd, odd, odd) };
        store.write(&shop(), only(event.clone())).await.unwrap();
        store.write(&shop(), record(&[odd])).await.unwrap();
        store.write(&shop(), changes(vec![put(odd, odd)], vec![])).await.unwrap();
        assert!(ask(store, odd).await.unwrap().own_recorded);
        let rows = store.find_events(odd).await.unwrap();
        assert_eq!(rows.len(), 1, "{odd:?}");
        assert_eq!(rows[0].outcome, event);
        let found = store.state_get(&shop(), odd).await.unwrap().unwrap();
        assert_eq!(&found.value[..], odd.as_bytes());
    }
    let filter = EventFilter { id_prefix: Some("a\0".into()), ..EventFilter::default() };
    assert_eq!(store.events(&filter, &Page::default()).await.unwrap().items.len(), 1);
}

/// Ids, sessions and prefixes may be longer than an index entry.
pub async fn long_texts_are_kept(store: &SqlStore) {
    // A compressible text would fit after all.
    let long: String =
        (0..9_000u32).map(|n| char::from_u32(0x4e00 + n.wrapping_mul(2_654_435_761) % 0x5000).unwrap()).collect();
    let event = OutcomeWrite {
        session: Some(long.as_str().into()),
        message_id: Some(format!("m{long}").into()),
        source_id: Some(format!("s{long}").into()),
        ..outcome(&long, Outcome::Deferred)
    };
    store.write(&shop(), only(event.clone())).await.unwrap();
    store.write(&shop(), only(outcome("another", Outcome::Failed))).await.unwrap();
    for id in [long.clone(), format!("m{long}"), format!("s{long}")] {
        assert_eq!(store.find_events(&id).await.unwrap()[0].outcome, event);
    }
    for filter in [
        EventFilter { session: event.session.clone(), ..EventFilter::default() },
        EventFilter { id_prefix: Some(long.clone()), ..EventFilter::default() },
    ] {
        assert_eq!(store.events(&filter, &Page::default()).await.unwrap().items.len(), 1);
    }
}

/// A write that has begun finishes without its caller. `client` has locked the inbox in an open transaction.
pub async fn a_cancelled_write_finishes(store: &SqlStore, client: &Client) {
    let caller = tokio::spawn({
        let store = store.clone();
        async move { store.write(&shop(), record(&["m"])).await }
    });
    until_blocking(client).await;
    caller.abort();
    assert!(caller.await.unwrap_err().is_cancelled());
    client.batch_execute("ROLLBACK").await.unwrap();
    until("it is recorded", async || ask(store, "m").await.unwrap().own_recorded).await;
}

/// Cancels reads that have or wait for a connection. `client` has locked the state table in an open transaction.
pub async fn cancel_waiting_reads(store: &SqlStore, client: &Client) {
    let calls: Vec<_> = (0..4)
        .map(|n| {
            let store = store.clone();
            tokio::spawn(async move { store.state_get(&shop(), &format!("m-{n}")).await })
        })
        .collect();
    until_blocking(client).await;
    for call in calls {
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());
    }
    client.batch_execute("ROLLBACK").await.unwrap();
    assert!(!ask(store, "m").await.unwrap().own_recorded);
}

/// Deliveries take effect once across two outages. `outage` stops and starts the server, and is given the number of
/// failed calls.
pub async fn deliveries_survive_outages(store: &SqlStore, outage: impl AsyncFn(&AtomicU32)) {
    let (stop, answered, failed) =
        (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let writers: Vec<_> = (0..8)
        .map(|writer| {
            let (store, stop) = (store.clone(), Arc::clone(&stop));
            let (answered, failed) = (Arc::clone(&answered), Arc::clone(&failed));
            tokio::spawn(async move {
                let (mut done, mut redelivered) = (0, 0);
                while !stop.load(Ordering::Relaxed) {
                    redelivered += deliver(&store, &format!("{writer}-{done}"), &failed).await;
                    answered.fetch_add(1, Ordering::Relaxed);
                    done += 1;
                }
                (done, redelivered)
            })
        })
        .collect();
    for _ in 0..2 {
        let before = answered.load(Ordering::Relaxed);
        until("deliveries are answered", async || answered.load(Ordering::Relaxed) > before + 50).await;
        outage(&failed).await;
    }
    let before = answered.load(Ordering::Relaxed);
    until("deliveries are answered again", async || answered.load(Ordering::Relaxed) > before + 50).await;
    stop.store(true, Ordering::Relaxed);

    let (mut all, mut redeliveries) = (0, 0);
    for writer in writers {
        let (done, redelivered) = writer.await.unwrap();
        all += done;
        redeliveries += redelivered;
    }
    assert!(redeliveries > 0);
    assert_eq!(count_inbox(store).await, all, "what was answered is there");
    assert_eq!(count_outbox(store).await, all, "and took effect once");
}

/// Checks and writes as a worker does, with a redelivery after each error. Returns the number of redeliveries.
async fn deliver(store: &SqlStore, id: &str, failed: &AtomicU32) -> u32 {
    for redelivered in 0.. {
        let tried = async {
            let answer = ask(store, id).await?;
            assert!(redelivered > 0 || !answer.own_recorded, "{id} is new, whatever happens to the server");
            if answer.own_recorded { Ok(Written::AlreadyDecided) } else { store.write(&shop(), success(id)).await }
        };
        match tried.await {
            Ok(written) => {
                assert!(redelivered > 0 || written == Written::Done, "{id} is new");
                return redelivered;
            }
            Err(Error::Unavailable(_)) => {
                failed.fetch_add(1, Ordering::Relaxed);
                // The back-off.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Err(other) => panic!("an outage is unavailable and nothing else: {other:?}"),
        }
    }
    unreachable!("it goes on until it is answered")
}

async fn count_inbox(store: &SqlStore) -> usize {
    let (mut count, mut page) = (0, Page { after: None, limit: 1_000 });
    loop {
        let part = store.inbox(&InboxFilter::default(), &page).await.expect("the server is back");
        count += part.items.len();
        page.after = part.next;
        if page.after.is_none() {
            return count;
        }
    }
}

async fn count_outbox(store: &SqlStore) -> usize {
    let (mut count, mut page) = (0, Page { after: None, limit: 1_000 });
    loop {
        let part = store.outbox(&page).await.expect("the server is back");
        count += part.items.len();
        page.after = part.next;
        if page.after.is_none() {
            return count;
        }
    }
}

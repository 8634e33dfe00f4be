//! Data with a limited life: state keys with a time to live, and recordings.

use std::time::Duration;

use sprag_core::{
    effect::{OutcomeGuard, OutcomeWrite, StoreWrite},
    outcome::Outcome,
    run::{StateRead, StateWrite, Version},
};
use sprag_store::{Error, EventPurge, Versioned};

use super::{
    Subject,
    sample::{at, changes, endpoint, message, only, outcome, purge_at, put, saw, text, value, wait_for_clock, write},
};

const HOUR: Duration = Duration::from_secs(3_600);

fn expiring(key: &str, ttl: Duration) -> StateWrite {
    StateWrite { ttl: Some(ttl), ..put(key, "v") }
}

async fn get(store: &Subject, key: &str) -> Option<Versioned> {
    store.state_get(&endpoint(), key).await.expect("state is read")
}

pub async fn an_expired_key_is_absent(store: &Subject) {
    // The key must be read before it expires, however slow the machine is.
    let mut ttl = Duration::from_millis(20);
    let seen = loop {
        write(store, changes(vec![expiring("a", ttl), put("b", "v")], vec![])).await;
        match get(store, "a").await {
            Some(seen) => break seen,
            None => ttl *= 2,
        }
    };
    wait_for_clock(store, seen.expires_at.expect("it has an expiry")).await;
    assert_eq!(get(store, "a").await, None);
    let live = get(store, "b").await.expect("it has no expiry");
    assert_eq!(store.state_scan(&endpoint(), "", None, 1).await.expect("a scan"), [("b".to_owned(), live.clone())]);

    let stale = store.write(&endpoint(), changes(vec![put("c", "v")], vec![saw("a", seen.version)])).await;
    assert!(matches!(stale, Err(Error::StateConflict)), "{stale:?}");
    let scan =
        StateRead::Scan { prefix: String::new(), after: None, limit: 1, found: vec![("b".into(), live.version)] };
    write(store, changes(vec![put("a", "again")], vec![saw("a", Version(0)), scan])).await;
    assert_eq!(value(store, "a").await, text("again"));
}

pub async fn only_expired_keys_are_purged(store: &Subject) {
    let before = store.now().await.expect("the time");
    let writes = vec![expiring("hour", HOUR), expiring("rewritten", HOUR), expiring("huge", Duration::MAX)];
    write(store, changes(writes, vec![])).await;
    write(store, changes(vec![put("rewritten", "w")], vec![])).await;
    let after = store.now().await.expect("the time");
    let expiry = get(store, "hour").await.and_then(|found| found.expires_at).expect("it has an expiry");
    assert!((before.after(HOUR)..=after.after(HOUR)).contains(&expiry), "{before:?} {expiry:?}");
    assert_eq!(purge_at(store, expiry.before(Duration::from_millis(1))).await, 0);
    assert_eq!(purge_at(store, expiry).await, 1);
    let left = store.state_scan(&endpoint(), "", None, 10).await.expect("a scan");
    let left: Vec<_> = left.iter().map(|(key, found)| (key.as_str(), found.expires_at.is_some())).collect();
    assert_eq!(left, [("huge", true), ("rewritten", false)]);
}

pub async fn a_recording_lives_as_long_as_the_kept_message(store: &Subject) {
    let run = async |result, guard, recording: Option<&str>| {
        let row = OutcomeWrite { guard, keep: Some(Box::new(message("e"))), ..outcome("e", result) };
        write(store, StoreWrite { recording: recording.and_then(text), ..only(row) }).await;
        store.recording(&endpoint(), &"e".into()).await.expect("the recording is read")
    };
    assert_eq!(run(Outcome::Failed, OutcomeGuard::Newer, Some("first")).await, text("first"));
    assert_eq!(run(Outcome::Failed, OutcomeGuard::Newer, Some("\0second")).await, text("\0second"));
    assert_eq!(run(Outcome::Skipped, OutcomeGuard::Newer, None).await, text("\0second"));
    assert_eq!(run(Outcome::Failed, OutcomeGuard::Newer, Some("stale")).await, text("\0second"));
    assert_eq!(store.recording(&"other".into(), &"e".into()).await.expect("the recording is read"), None);

    assert_eq!(purge_at(store, at(10)).await, 1);
    assert_eq!(run(Outcome::Skipped, OutcomeGuard::Resubmitted, None).await, None);
    assert_eq!(run(Outcome::Skipped, OutcomeGuard::Resubmitted, Some("third")).await, text("third"));
    let request = EventPurge { endpoint: endpoint(), outcome: Outcome::Skipped, before: at(10), history: false };
    assert_eq!(store.purge_events(&request, 10).await.expect("the purge succeeds"), 1);
    assert_eq!(run(Outcome::Skipped, OutcomeGuard::Resubmitted, None).await, None);
}

/// `migrate` takes the database back to a schema without fences, expiry and recordings, and opens it again.
pub async fn survives_migration(old: Subject, migrate: impl Future<Output = Subject>) {
    let kept = OutcomeWrite { keep: Some(Box::new(message("old"))), ..outcome("old", Outcome::Failed) };
    write(&old, StoreWrite { outcome: Some(kept), ..changes(vec![put("old", "v")], vec![]) }).await;
    let before = get(&old, "old").await.expect("it was written");
    let store = &migrate.await;
    a_recording_lives_as_long_as_the_kept_message(store).await;
    an_expired_key_is_absent(store).await;
    super::batches::only_the_newest_token_writes(store).await;
    assert_eq!(get(store, "old").await, Some(before));
    assert_eq!(store.kept_message(&endpoint(), &"old".into()).await.expect("it is read"), Some(message("old")));
}

//! What goes after its time, and what stays (spec 4, P38).

use std::time::Duration;

use sprag_core::{
    effect::{HistoryKind, OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::{EndpointName, MessageId},
    outcome::Outcome,
    time::Timestamp,
};

use super::{
    Subject,
    sample::{ask, at, endpoint, failed, is_recorded, line, message, only, outcome, record, write},
};
use sprag_store::{
    EventPurge, Retention,
    query::{AuditEntry, InboxFilter, Page},
};

const DAY: u64 = 86_400;

/// Later than anything a rule writes, whatever the store's clock says.
fn far() -> Timestamp {
    Timestamp(i64::MAX / 2)
}

async fn recorded_at(store: &Subject, id: &str) -> Timestamp {
    let filter = InboxFilter { endpoint: Some(endpoint()), message_id: Some(id.into()), ..Default::default() };
    store.inbox(&filter, &Page::default()).await.expect("the inbox is listed").items[0].recorded_at
}

async fn purge(store: &Subject, endpoint: &EndpointName, before: Timestamp, limit: u32) -> u32 {
    store.purge_inbox(endpoint, before, limit).await.expect("a purge answers")
}

/// Purges tracking as of `now` in batches of `limit` until nothing is left to do.
async fn purge_tracking(store: &Subject, now: Timestamp, limit: u32) {
    let keep = Retention {
        now,
        bodies: Duration::from_secs(7 * DAY),
        outcomes: Duration::from_secs(30 * DAY),
        audit: Duration::from_secs(365 * DAY),
    };
    for _ in 0..1_000 {
        let gone = store.purge_tracking(&keep, limit).await.expect("a purge answers");
        assert!(gone <= limit, "a batch is bounded");
        if gone == 0 {
            return;
        }
    }
    panic!("a purge that does not end");
}

/// P33: how old a record is counts by the clock that has dated it, whatever the time is at a host.
pub async fn the_stores_clock_dates_its_records(store: &Subject) {
    let before = store.now().await.expect("it has a clock");
    write(store, record(&["m"])).await;
    let after = store.now().await.expect("it has a clock");
    let at = recorded_at(store, "m").await;
    // Some round to the nearest millisecond, and some down.
    assert!((before.0 - 1..=after.0 + 1).contains(&at.0), "{before} {at} {after}");
}

/// Case 123: a pass deletes what it may and no more, the oldest first.
pub async fn the_inbox_is_purged_in_bounded_batches(store: &Subject) {
    write(store, record(&["oldest"])).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    for chunk in 0..25 {
        let ids: Vec<MessageId> = (0..100).map(|n| format!("m-{chunk}-{n}").into()).collect();
        write(store, StoreWrite { record: ids, ..StoreWrite::default() }).await;
    }
    assert_eq!(purge(store, &endpoint(), recorded_at(store, "oldest").await, 10).await, 0, "before means before");
    assert_eq!(purge(store, &endpoint(), far(), 1).await, 1);
    assert!(!is_recorded(store, &endpoint(), "oldest").await);
    assert_eq!(purge(store, &endpoint(), far(), 1_000).await, 1_000);
    assert_eq!(purge(store, &endpoint(), far(), 1_000).await, 1_000);
    assert_eq!(purge(store, &endpoint(), far(), 1_000).await, 500, "a short batch ends the pass");
    assert_eq!(purge(store, &endpoint(), far(), 1_000).await, 0);
    write(store, record(&["m-0-0"])).await;
    assert!(is_recorded(store, &endpoint(), "m-0-0").await, "a purged id can be recorded again");
}

/// Cases 125 and 126: another endpoint's rows stay, whatever its name.
pub async fn the_inbox_is_purged_per_endpoint(store: &Subject) {
    for endpoint in ["e1", "e1 ", "E1", "e", "e11"] {
        store.write(&endpoint.into(), record(&["m"])).await.expect("a write is taken");
    }
    assert_eq!(purge(store, &"e1".into(), far(), 100).await, 1);
    assert!(!is_recorded(store, &"e1".into(), "m").await);
    for endpoint in ["e1 ", "E1", "e", "e11"] {
        assert!(is_recorded(store, &endpoint.into(), "m").await, "{endpoint:?}");
    }
}

/// Case 127: recording again does not make it younger.
pub async fn age_counts_from_the_first_record(store: &Subject) {
    write(store, record(&["m"])).await;
    let first = recorded_at(store, "m").await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    write(store, record(&["m"])).await;
    assert_eq!(purge(store, &endpoint(), first.after(Duration::from_millis(1)), 10).await, 1);
}

/// P38: a body is kept until its event is resolved and 7 days more.
pub async fn resolved_bodies_go_and_unresolved_stay(store: &Subject) {
    let keeping = |write: OutcomeWrite| only(OutcomeWrite { keep: Some(Box::new(message("m"))), ..write });
    for n in 0..5 {
        write(store, keeping(failed(&format!("resolved-{n}"), "trap", "boom"))).await;
        write(
            store,
            only(OutcomeWrite { attempts: 2, at: at(2), ..outcome(&format!("resolved-{n}"), Outcome::Skipped) }),
        )
        .await;
    }
    for unresolved in [Outcome::Failed, Outcome::Deferred, Outcome::Handoff, Outcome::Unsupported] {
        write(store, keeping(outcome(unresolved.name(), unresolved))).await;
    }
    write(store, keeping(outcome("reopened", Outcome::DeadLettered))).await;
    let guard = OutcomeGuard::Resubmitted;
    write(store, only(OutcomeWrite { attempts: 2, guard, ..failed("reopened", "trap", "boom") })).await;
    let kept = |event: String| async move {
        store.kept_message(&endpoint(), &event.as_str().into()).await.expect("an answer").is_some()
    };
    purge_tracking(store, at(6 * DAY), 2).await;
    assert!(kept("resolved-0".into()).await);
    purge_tracking(store, at(8 * DAY), 2).await;
    for n in 0..5 {
        assert!(!kept(format!("resolved-{n}")).await);
        let row = &store.find_events(&format!("resolved-{n}")).await.expect("the outcome stays")[0];
        assert!(!row.has_message);
    }
    purge_tracking(store, at(4_000 * DAY), 2).await;
    assert!(kept("reopened".into()).await);
    for unresolved in [Outcome::Failed, Outcome::Deferred, Outcome::Handoff, Outcome::Unsupported] {
        assert!(kept(unresolved.name().into()).await, "{unresolved:?}");
        assert_eq!(store.find_events(unresolved.name()).await.expect("an answer").len(), 1, "{unresolved:?}");
    }
}

/// P38: outcomes and history of final events, 30 days; and of those that were given back undecided and not heard of since.
pub async fn old_outcomes_go_with_their_history(store: &Subject) {
    for n in 0..5 {
        let event = format!("done-{n}");
        write(
            store,
            StoreWrite { history: Some(line(&event, HistoryKind::Run)), ..only(outcome(&event, Outcome::Completed)) },
        )
        .await;
    }
    write(store, StoreWrite { history: Some(line("open", HistoryKind::Run)), ..only(failed("open", "trap", "boom")) })
        .await;
    let young = OutcomeWrite { at: at(20 * DAY), ..outcome("young", Outcome::Completed) };
    write(store, StoreWrite { history: Some(line("young", HistoryKind::Run)), ..only(young) }).await;
    let put_back = StoreWrite { history: Some(line("put back", HistoryKind::Transient)), ..StoreWrite::default() };
    write(store, put_back).await;
    purge_tracking(store, at(29 * DAY), 2).await;
    for event in ["done-0", "put back"] {
        assert_eq!(store.find_events(event).await.expect("an answer").len(), 1, "{event}");
    }
    purge_tracking(store, at(31 * DAY), 2).await;
    for event in (0..5).map(|n| format!("done-{n}")).chain(["put back".to_owned()]) {
        assert_eq!(store.find_events(&event).await.expect("an answer"), []);
        assert_eq!(store.history(&endpoint(), &event.as_str().into()).await.expect("an answer"), []);
    }
    for event in ["open", "young"] {
        assert_eq!(store.find_events(event).await.expect("an answer").len(), 1, "{event}");
        assert_eq!(store.history(&endpoint(), &event.into()).await.expect("an answer").len(), 1, "{event}");
    }
}

/// P38: audit, one year.
pub async fn old_audit_goes(store: &Subject) {
    let entry = |n: u64| AuditEntry {
        at: at(n * DAY),
        by: "ida".into(),
        verb: "skip".into(),
        endpoint: Some(endpoint()),
        target: format!("e-{n}"),
        reason: None,
        count: 1,
    };
    for n in 0..6 {
        store.add_audit(entry(n * 100)).await.expect("it is written");
    }
    purge_tracking(store, at(566 * DAY), 2).await;
    let mut left: Vec<_> = store
        .audit(&Default::default(), &Page::default())
        .await
        .expect("audit is listed")
        .items
        .into_iter()
        .map(|row| row.entry.target)
        .collect();
    left.sort_unstable();
    assert_eq!(left, ["e-300", "e-400", "e-500"]);
}

pub async fn an_early_purge_takes_only_its_selection_and_keeps_deduplication(store: &Subject) {
    let stored = |id: &str, result, seconds| StoreWrite {
        record: vec![id.into()],
        finals: vec![id.into()],
        history: Some(line(id, HistoryKind::Run)),
        ..only(OutcomeWrite { keep: Some(Box::new(message(id))), at: at(seconds), ..outcome(id, result) })
    };
    for id in ["a", "b", "c"] {
        write(store, stored(id, Outcome::Skipped, 1)).await;
    }
    write(store, stored("young", Outcome::Skipped, 5)).await;
    write(store, stored("failed", Outcome::Failed, 1)).await;
    let other = format!("{} ", endpoint()).into();
    store.write(&other, stored("elsewhere", Outcome::Skipped, 1)).await.expect("written");
    let has_message = async |id: &str| store.find_events(id).await.expect("found").pop().map(|row| row.has_message);
    for (history, left) in [(false, Some(false)), (true, None)] {
        let request = EventPurge { endpoint: endpoint(), outcome: Outcome::Skipped, before: at(5), history };
        for count in [2, 1, 0] {
            assert_eq!(store.purge_events(&request, 2).await.expect("purged"), count);
        }
        assert_eq!(has_message("a").await, left);
        assert_eq!(store.history(&endpoint(), &"a".into()).await.expect("the history").is_empty(), history);
        for id in ["young", "failed", "elsewhere"] {
            assert_eq!(has_message(id).await, Some(true), "{id}");
        }
        let duplicate = ask(store, &endpoint(), "a", None).await;
        assert!(duplicate.own_recorded && duplicate.is_final);
    }
}

//! The index of workflows.

use std::time::Duration;

use sprag_core::{
    ids::EndpointName,
    run::StateWrite,
    time::Timestamp,
    workflow::{WorkflowStatus, keys},
};
use sprag_store::{
    Error, Store,
    query::Page,
    workflows::{VersionMove, VersionMoves, WorkflowQuery, unindexed},
};

use super::{
    Subject,
    sample::{changes, delete, endpoint, purge_at, put, wait_for_clock, write},
    walk,
};

const READABLE: &str = "the store is readable";

pub fn key(session: &str) -> String {
    keys::record(&session.into(), &keys::slot(&"Order".into()))
}

/// A minimal record, on version `v1`. Without waits it has completed. It got its status 10 ms after
/// its start, opened its waits after 20 ms, and wakes after 1 s. `call S` is a call to the session `S`.
pub fn record(session: &str, started_at: i64, waits: &[&str]) -> StateWrite {
    let status_since = started_at + 10;
    let opened_at = started_at + 20;
    let wake_at = started_at + 1_000;
    let mut operations = Vec::new();
    for (id, name) in (1..).zip(waits) {
        let wait = match name.split_once(' ') {
            Some(("receive", types)) => {
                format!(r#""receive":{{"event_types":{:?}}}"#, Vec::from_iter(types.split(" or ")))
            }
            Some(("call", callee)) => format!(
                r#""call":{{"sent":{{"id":"c{id}","entity":"q","session":"{callee}","event_type":"Ship"}},
                "is_dismissing":false,"is_abandoned":false,"is_cancellable":true}}"#
            ),
            _ => r#""step":{"is_cancellable":true}"#.to_owned(),
        };
        let common = format!(r#""name":"{name}","opened_at":{opened_at},"is_cancelled":false"#);
        operations.push(format!(r#""{id}":{{{common},"wait":{{{wait}}}}}"#));
    }
    let operations = operations.join(",");
    let phase = if waits.is_empty() { r#"{"completed":null}"# } else { r#""running""# };
    let value = format!(
        r#"{{"event_type":"Order","session":"{session}","secret":"","ids":0,"phase":{phase},"hops":0,"signals":{{}},
        "version":{{"handler":"h","digest":"v1","receives":[]}},"started_at":{started_at},"clock":{opened_at},
        "format":1,"status_since":{status_since},"operations":{{{operations}}},"wake":{{"id":"w","at":{wake_at}}},
        "journal":{{"parts":0,"tail":[],"tail_bytes":0,"entries":0,"bytes":0,"operations":0,"is_behind":false}}}}"#
    );
    put(&key(session), &value)
}

pub fn all() -> WorkflowQuery {
    WorkflowQuery { endpoints: vec![endpoint()], ..WorkflowQuery::default() }
}

fn waiting_for(name: &str) -> WorkflowQuery {
    WorkflowQuery { waiting_for: Some(name.to_owned()), ..all() }
}

/// Describes how the index differs from the records. `None` also if the records changed during the comparison.
pub async fn find_difference(store: &dyn Store, endpoint: &EndpointName) -> Option<String> {
    let before = store.state_scan(endpoint, keys::RECORDS, None, u32::MAX).await.expect(READABLE);
    let all = WorkflowQuery { endpoints: vec![endpoint.clone()], includes_waits: true, ..WorkflowQuery::default() };
    let mut stored = store.workflow_groups(&all).await.expect(READABLE);
    let mut counted = unindexed::groups(store, &all).await.expect(READABLE);
    stored.sort();
    counted.sort();
    let mut difference = (stored != counted).then(|| format!("index: it counts {stored:?}, not {counted:?}"));
    let page = Page { after: None, limit: 1_000 };
    for query in [WorkflowQuery { due_by: Some(Timestamp(i64::MAX)), ..all.clone() }, all] {
        let listed = store.workflow_records(&query, &page).await.expect(READABLE);
        let scanned = unindexed::records(store, &query, &page).await.expect(READABLE);
        let [listed, scanned] = [listed, scanned].map(|it| Vec::from_iter(it.items.into_iter().map(|it| it.cursor)));
        if listed != scanned {
            difference = Some(format!("index: it lists {listed:?}, not {scanned:?}"));
        }
    }
    let after = store.state_scan(endpoint, keys::RECORDS, None, u32::MAX).await.expect(READABLE);
    difference.filter(|_| before == after)
}

/// Adds waiting and completed workflows, for tests of the cost of [`run_typical_queries`].
pub async fn populate(store: &dyn Store, numbers: std::ops::Range<i64>) {
    let waits = |n: i64| if n % 2 == 0 { &["receive Go"][..] } else { &[] };
    let writes = numbers.map(|n| record(&format!("s{n:06}"), n, waits(n))).collect();
    store.write(&endpoint(), changes(writes, vec![])).await.expect("the records are written");
}

/// Counts everything, and reads pages of up to five workflows.
pub async fn run_typical_queries(store: &dyn Store) {
    let groups = store.workflow_groups(&WorkflowQuery { includes_waits: true, ..all() }).await.expect(READABLE);
    assert_eq!(groups.len(), 3, "{groups:?}");
    for (query, expected) in [
        (all(), 5),
        (waiting_for("Go"), 5),
        (waiting_for("Stop"), 0),
        (WorkflowQuery { statuses: vec![WorkflowStatus::Failed], ..all() }, 0),
        (WorkflowQuery { digest: Some("v2".to_owned()), ..all() }, 0),
        (WorkflowQuery { started_by: Some(Timestamp(2)), ..all() }, 3),
        (WorkflowQuery { due_by: Some(Timestamp(1_002)), ..all() }, 2),
        (WorkflowQuery { calls_to: Some(vec!["s".into()]), ..all() }, 0),
    ] {
        let listing = store.workflow_records(&query, &Page { after: None, limit: 5 }).await.expect(READABLE);
        assert_eq!(listing.items.len(), expected, "{query:?}");
    }
}

/// The first letter of each listed session, read in pages of one.
async fn list(store: &Subject, query: &WorkflowQuery) -> String {
    let records = walk(1, |page| async move { store.workflow_records(query, &page).await }).await;
    records.iter().map(|record| &record.key[keys::RECORDS.len()..][..1]).collect()
}

/// Each group's wait or status, its count and its oldest time.
async fn counts(store: &Subject) -> Vec<String> {
    let mut lines = Vec::new();
    for counted in store.workflow_groups(&WorkflowQuery { includes_waits: true, ..all() }).await.expect(READABLE) {
        let name = counted.group.wait.as_ref().map_or(counted.group.status.name(), |wait| &wait.name);
        lines.push(format!("{name}: {} since {}", counted.count, counted.oldest_since.0));
    }
    lines.sort();
    lines
}

pub async fn workflows_are_filtered_and_listed_newest_first(store: &Subject) {
    let many = Vec::from_iter((0..9).map(|n| format!("call {n}")));
    let records = vec![
        record("a", 100, &["receive Go"]),
        record("b", 300, &["receive Go or Stop", "receive Go"]),
        record("c", 200, &["step pay"]),
        record("d", 200, &[]),
        record("e", 400, &["call x"]),
        record("m", 500, &Vec::from_iter(many.iter().map(String::as_str))),
    ];
    write(store, changes(records, vec![])).await;
    store.write(&"other".into(), changes(vec![record("c", 200, &[])], vec![])).await.expect("it is written");
    let moved = VersionMove { event_type: "Order".into(), from: "v1".into(), handler: "h".into(), to: "v2".into() };
    let after_move = WorkflowQuery { moves: [(endpoint(), VersionMoves(vec![moved]))].into(), ..all() };
    for (query, expected) in [
        (WorkflowQuery { endpoints: vec![endpoint(), "other".into()], ..all() }, "mebdcca"),
        (WorkflowQuery::running(vec![endpoint()]), "mebca"),
        (WorkflowQuery { statuses: vec![WorkflowStatus::Completed], ..all() }, "d"),
        (WorkflowQuery { event_type: Some("Ship".into()), ..all() }, ""),
        (WorkflowQuery { digest: Some("v1".to_owned()), ..after_move.clone() }, "dc"),
        (WorkflowQuery { digest: Some("v2".to_owned()), ..after_move }, "meba"),
        (WorkflowQuery { started_by: Some(Timestamp(200)), ..all() }, "dca"),
        (waiting_for("Go"), "mba"),
        (waiting_for("receive Stop"), "mb"),
        (waiting_for("pay"), "mc"),
        (WorkflowQuery { since_by: Some(Timestamp(319)), ..waiting_for("Go") }, "a"),
        (WorkflowQuery { due_by: Some(Timestamp(1_100)), ..all() }, "amec"),
        (WorkflowQuery { calls_to: Some(vec!["x".into()]), ..all() }, "me"),
        (WorkflowQuery { calls_to: Some(vec!["y".into()]), ..all() }, "m"),
    ] {
        assert_eq!(list(store, &query).await, expected, "{query:?}");
    }
    let refused = store.workflow_records(&all(), &Page { after: Some("1.9.x".to_owned()), limit: 1 }).await;
    assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
    assert_eq!(find_difference(&**store, &endpoint()).await, None);
}

pub async fn workflow_counts_follow_writes_deletions_and_expiry(store: &Subject) {
    write(store, changes(vec![record("a", 100, &["step pay"]), record("b", 200, &["step pay"])], vec![])).await;
    assert_eq!(counts(store).await, ["running: 2 since 110", "step pay: 2 since 120"]);
    write(store, changes(vec![record("a", 100, &["step ship"]), record("b", 300, &["step pay"])], vec![])).await;
    store.maintain_workflow_index().await.expect("the index is maintained");
    assert_eq!(counts(store).await, ["running: 2 since 110", "step pay: 1 since 320", "step ship: 1 since 120"]);

    let ended = |ttl: Duration| StateWrite { ttl: Some(ttl), ..record("a", 100, &[]) };
    write(store, changes(vec![ended(Duration::from_secs(3_600)), record("b", 300, &[])], vec![])).await;
    assert_eq!(counts(store).await, ["completed: 2 since 110"]);
    write(store, changes(vec![ended(Duration::from_millis(1))], vec![])).await;
    let expired = store.now().await.expect(READABLE).after(Duration::from_millis(2));
    wait_for_clock(store, expired).await;
    assert_eq!(counts(store).await, ["completed: 1 since 310"]);
    assert_eq!(list(store, &all()).await, "b");
    assert_eq!(purge_at(store, expired).await, 1);
    assert_eq!(counts(store).await, ["completed: 1 since 310"]);

    write(store, changes(vec![put(&key("a"), "not JSON"), delete(&key("b"))], vec![])).await;
    assert_eq!(counts(store).await, ["failed: 1 since 0"]);
    assert_eq!(list(store, &all()).await, "a");
}

//! Backfills of several batches are killed, and release 0.4.0 changes the data before they continue.

use std::ops::Range;

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, until};

use super::cluster::{Binary, Cluster};
use crate::core::compatibility::{
    fixtures::next_number,
    interruption::{embedded_number, kill_embedded_insert, kill_stalled, migrate_without_host, stall_postgres_writes},
};

const WORKFLOWS: usize = 450;
const FAILURES: usize = 1_100;
/// With the others, these exceed the 4,096 events that the embedded engine indexes at a time.
const COMPLETED_EVENTS: usize = 2_600;

/// Sends one message to each numbered session, through the released host.
fn send(cluster: &mut Cluster, prefix: &str, numbers: Range<usize>, event_type: &str, body: &Value) {
    let message = |number| {
        let id = format!("event-{}", next_number());
        json!({ "id": id, "session": format!("{prefix}-{number}"), "type": event_type, "body": body })
    };
    for batch in Vec::from_iter(numbers.map(message)).chunks(500) {
        cluster.host(Binary::Released).send(if event_type == "Order" { "orders" } else { "checkout" }, batch);
    }
    cluster.wait_until_idle(Binary::Released);
}

fn fill(cluster: &mut Cluster) {
    send(cluster, "workflow", 0..WORKFLOWS, "Checkout", &json!(["receive"]));
    send(cluster, "failure", 0..FAILURES, "Order", &json!({ "label": "", "action": "report" }));
    cluster.stop();
}

/// The first and the last of each kind, so that a backfill has passed some of them and not others.
fn outer_sessions() -> Vec<String> {
    let sessions = [("workflow", 0), ("workflow", 99), ("failure", 0), ("failure", FAILURES - 1), ("completed", 0)];
    sessions.map(|(prefix, number)| format!("{prefix}-{number}")).into()
}

fn change_and_compare(cluster: &mut Cluster) {
    send(cluster, "workflow", 0..100, "Approved", &json!(1));
    let erased = outer_sessions().join(" --session ");
    cluster.sprag(Binary::Released, &format!("forget --session {erased} --reason requested --yes"));
    // These events can get the row ids of erased ones.
    send(cluster, "completed", 0..2, "Order", &json!({ "label": "later" }));
    compare(cluster, Binary::Released);
}

fn compare(cluster: &mut Cluster, writer: Binary) {
    let kept = ["workflow-1", "workflow-200", "failure-1", "completed-1"].map(String::from);
    cluster.assert_hosts_agree(writer, &[outer_sessions(), kept.into()].concat(), "a backfill");
    let host = cluster.host(Binary::Current);
    assert_eq!(host.items("/api/groups")[0]["count"], FAILURES - 2);
    assert_eq!(host.get("/api/workflows/counts")["by_status"], json!({ "waiting": WORKFLOWS - 100, "completed": 98 }));
}

#[test]
#[ignore = "needs the binary of release 0.4.0"]
fn embedded_backfills_survive_kills_and_a_rollback() {
    let mut cluster = Cluster::taking_turns("embedded");
    // The tables have to exist before a trigger can stall them.
    cluster.host(Binary::Current);
    send(&mut cluster, "completed", 0..COMPLETED_EVENTS, "Order", &json!({ "label": "first" }));
    fill(&mut cluster);
    for table in ["sprag_session_event", "sprag_failure", "sprag_workflow"] {
        kill_embedded_insert(&cluster.place, table, &format!("(SELECT count(*) FROM {table}) > 500"));
    }
    let stale = embedded_number(&cluster.place, "SELECT count(*) FROM sprag_workflow_stale");
    assert!((1..WORKFLOWS).contains(&usize::try_from(stale).unwrap()), "{stale}");
    change_and_compare(&mut cluster);
}

#[test]
#[ignore = "needs the binary of release 0.4.0"]
fn postgresql_backfills_survive_a_kill_and_a_rollback() {
    let mut cluster = Cluster::running_together();
    fill(&mut cluster);
    let postgres = cluster.postgres.take().unwrap();
    migrate_without_host(&cluster.place, &postgres);
    // The migration would have left this index of a large table to the host.
    postgres.execute("DROP INDEX sprag_event_session_history");
    let tables = [("sprag_failure", 900), ("sprag_workflow", 500)];
    kill_stalled(stall_postgres_writes(&cluster.place, &postgres, &tables), &postgres);
    for (table, rows) in tables {
        assert_eq!(postgres.value(&format!("SELECT count(*) BETWEEN 1 AND {rows} FROM {table}")), "true", "{table}");
    }
    change_and_compare(&mut cluster);

    let has_ended = "SELECT NOT EXISTS (TABLE sprag_failure_backfill) AND NOT EXISTS (TABLE sprag_workflow_backfill) \
        AND EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('sprag_event_session_history') AND indisvalid)";
    until("the backfills end", PATIENCE, || (postgres.value(has_ended) == "true").then_some(()));
    compare(&mut cluster, Binary::Current);
    cluster.stop();
}

//! The index of workflows: its upgrade, concurrent writes, and the cost of its queries.

use sprag_store::prelude::*;
use sprag_testkit::{
    databases::{Client, Server, Setup},
    store::{
        sample::{changes, delete, endpoint},
        workflows::{self, find_difference, key, record},
    },
};

use crate::support::{fresh, open, upgrade};

async fn count(client: &Client, table: &str) -> i64 {
    client.query_one(&format!("SELECT count(*) FROM {table}"), &[]).await.expect("the table is readable").get(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_fills_the_index_and_hosts_maintain_it() {
    let (store, database) = fresh().await;
    let client = database.client().await;
    workflows::populate(&*store, 0..250).await;
    assert_eq!(count(&client, "sprag_workflow").await, 375);
    // In old data, some records have no index rows, and others have changed since their rows were written.
    client.batch_execute("TRUNCATE sprag_workflow, sprag_workflow_count").await.unwrap();
    workflows::populate(&*store, 0..100).await;
    let upsert = "INSERT INTO sprag_state (endpoint, key, version, value) VALUES ($1, $2, 1, $3) \
        ON CONFLICT (endpoint, key) DO UPDATE SET value = $3";
    for n in 0..40 {
        let write = record(&format!("s{:06}", n * 7), n, &["step old"]);
        client.execute(upsert, &[&endpoint().as_str(), &write.key.as_bytes(), &write.value.as_deref()]).await.unwrap();
    }
    client.batch_execute("UPDATE sprag_state SET expires_at = 1 WHERE key LIKE '%/s00001%'").await.unwrap();
    upgrade(database.url()).await;
    let other = open(database.url()).await;
    assert_eq!(find_difference(&other, &endpoint()).await, None);

    let new_host = async {
        for n in 0..20 {
            let writes = vec![
                record(&format!("s{:06}", n * 14), n, &["step new"]),
                delete(&key(&format!("s{:06}", n * 14 + 1))),
            ];
            store.write(&endpoint(), changes(writes, vec![])).await.unwrap();
        }
    };
    let ((), first, second) = tokio::join!(new_host, store.maintain_workflow_index(), other.maintain_workflow_index());
    first.and(second).unwrap();
    assert_eq!(find_difference(&other, &endpoint()).await, None);

    client.batch_execute("UPDATE sprag_state SET version = 2; DELETE FROM sprag_state").await.unwrap();
    store.maintain_workflow_index().await.unwrap();
    for table in ["sprag_workflow", "sprag_workflow_count"] {
        assert_eq!(count(&client, table).await, 0, "{table}");
    }
}

#[tokio::test]
async fn queries_and_writes_read_few_rows_with_any_statistics() {
    let settings = [
        ("shared_preload_libraries", "auto_explain"),
        ("auto_explain.log_min_duration", "0"),
        ("auto_explain.log_analyze", "on"),
        ("auto_explain.log_timing", "off"),
        ("auto_explain.log_nested_statements", "on"),
    ];
    let settings = settings.map(|(name, value)| (name.into(), value.into())).into();
    let server = Server::start(Setup { settings, ..Setup::default() });
    let store = open(&server.url("postgres")).await;
    let client = server.client("postgres").await;
    for numbers in [0..400, 400..410] {
        client.batch_execute("VACUUM ANALYZE sprag_state, sprag_workflow, sprag_workflow_count").await.unwrap();
        workflows::populate(&store, numbers).await;
        let before = server.log().len();
        workflows::run_typical_queries(&store).await;
        for write in [record("x", 9, &["step pay"]), delete(&key("x"))] {
            store.write(&endpoint(), changes(vec![write], vec![])).await.unwrap();
        }
        let plans = &server.log()[before..];
        let texts = plans.split("actual rows=").skip(1).chain(plans.split("Removed by Filter: ").skip(1));
        let rows = texts.map(|text| text.split_whitespace().next().unwrap().parse::<f64>().unwrap());
        assert!((6.0..50.0).contains(&rows.fold(0.0, f64::max)), "{plans}");
    }
}

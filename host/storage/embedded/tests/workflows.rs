//! The index of workflows: writes that bypass it, and the cost of its queries.

use sprag_testkit::store::{sample::endpoint, workflows};

use crate::support::{open_inline, upgrade};

#[tokio::test]
async fn an_upgrade_indexes_the_writes_of_an_older_release() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_inline(dir.path());
    workflows::populate(&engine, 0..150).await;
    engine.close().await;
    let connection = rusqlite::Connection::open(dir.path().join("engine.db")).unwrap();
    let count = |table: &str| -> i64 {
        connection.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0)).unwrap()
    };
    assert_eq!(count("sprag_workflow"), 225);
    let older_release = "CREATE TEMP VIEW next AS SELECT value FROM counter WHERE name = 'state_version';
        INSERT INTO state (endpoint, key, version, value)
            SELECT endpoint, replace(key, '/s0', '/t0'), (SELECT * FROM next), value FROM state WHERE key LIKE '%/s0%';
        UPDATE state SET version = (SELECT * FROM next), value = CAST(replace(value, 'Go', 'Stop') AS BLOB)
            WHERE rowid % 3 > 0;
        DELETE FROM state WHERE rowid % 9 = 1;
        UPDATE counter SET value = value + 10000 WHERE name = 'state_version'";
    connection.execute_batch(older_release).unwrap();
    upgrade(dir.path()).await;

    let engine = open_inline(dir.path());
    assert_eq!(workflows::find_difference(&engine, &endpoint()).await, None);
    engine.close().await;
    connection.execute_batch("DELETE FROM state").unwrap();
    assert_eq!(["sprag_workflow", "sprag_workflow_count"].map(count), [0; 2]);
}

/// An inline engine reads on the test's thread, with one system call per page.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn queries_read_at_most_twice_the_pages_for_ten_times_the_workflows() {
    let reads = || -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
    };
    let dir = tempfile::tempdir().unwrap();
    let engine = open_inline(dir.path());
    let mut pages = Vec::new();
    for numbers in [0..200, 200..2_000] {
        workflows::populate(&engine, numbers).await;
        let before = reads();
        workflows::run_typical_queries(&engine).await;
        pages.push(reads() - before);
    }
    assert!(pages[1] <= 2 * pages[0], "{pages:?}");
}

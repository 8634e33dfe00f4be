//! The stored counts of failure groups and blocked sessions.

use sprag_embedded::EntitySpec;
use sprag_testkit::store::counts::Workload;
use sprag_transport::{EntityMonitor as _, MessageReceiver as _, MessageSender as _, Parked, Settlement};
use tempfile::TempDir;

use crate::support::{EVENTUALLY, in_session, now, open_inline, timed, upgrade};

/// Changes the events without folding the failure counts, and then upgrades the file.
async fn write_as_older_release(dir: &TempDir, sql: &str) {
    let connection = rusqlite::Connection::open(dir.path().join("engine.db")).expect("the file opens");
    connection.pragma_update(None, "synchronous", "OFF").expect("syncing is turned off");
    connection.execute_batch(sql).expect("the statements run");
    upgrade(dir.path()).await;
}

#[tokio::test]
async fn counts_equal_a_recount_after_writes_of_any_release() {
    for seed in 1..=3 {
        let dir = tempfile::tempdir().unwrap();
        let mut workload = Workload::new(seed);
        for round in 0..4 {
            let engine = open_inline(dir.path());
            workload.verify(&engine).await;
            for _ in 0..4 {
                workload.change(&engine).await;
                workload.verify(&engine).await;
            }
            engine.close().await;
            let outcome = 1 + workload.below(7);
            let rest = workload.below(4);
            // The new event takes the row id of the deleted one.
            let sql = format!(
                "UPDATE event SET outcome = {outcome}, at = at + 1000 WHERE id % 4 = {rest};
                 UPDATE event SET error_text = 'declined ' || id, session = 'f' WHERE id % 5 = {rest};
                 DELETE FROM event WHERE id = (SELECT max(id) FROM event) OR id % 7 = {rest};
                 INSERT INTO event (hash, endpoint, event_id, flags, session, event_type, outcome, error_kind,
                   error_text, attempts, enqueued_at, at, lines, duplicates)
                 VALUES (0, 1, 'old-{round}', 3, 'g', 'placed', 2, 'trap', 'order 1 is unknown', 1, 0, 0, 0, 0)"
            );
            write_as_older_release(&dir, &sql).await;
        }
    }
}

/// An inline engine reads on the test's thread, with one system call per page.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn ten_times_the_failures_cost_at_most_twice_the_pages() {
    let reads = || -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
    };
    let mut pages = Vec::new();
    for failures in [400, 4_000] {
        let dir = tempfile::tempdir().unwrap();
        open_inline(dir.path()).close().await;
        let fill = format!(
            "INSERT INTO endpoint VALUES (99, 'shop');
             WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {failures})
             INSERT INTO event (hash, endpoint, event_id, flags, session, event_type, outcome, error_kind, error_text,
               attempts, enqueued_at, at, lines, duplicates)
             SELECT n, 99, n, 3, n, 't', 2, 'trap', 'no customer ' || iif(2 * n > {failures}, char(20000 + n), n),
               1, 0, n, 0, 0 FROM n"
        );
        write_as_older_release(&dir, &fill).await;
        let engine = open_inline(dir.path());
        let before = reads();
        sprag_testkit::store::counts::read_overview(&engine, failures).await;
        pages.push(reads() - before);
    }
    assert!(pages[1] <= 2 * pages[0], "{pages:?}");
}

#[tokio::test]
async fn the_depth_has_the_time_of_the_first_parked_message() {
    let (engine, _dir, clock) = timed(["other", "q"].map(|name| EntitySpec::queue(name).with_sessions()).into()).await;
    let mut sessions = Vec::new();
    for (entity, id) in [("other", "a"), ("q", "b"), ("q", "c")] {
        engine.send(&entity.into(), vec![in_session(id, id)]).await.unwrap();
        clock.advance(1);
        let session = engine.accept(&entity.into(), &id.into(), EVENTUALLY).await.unwrap();
        let delivery = session.receive(EVENTUALLY).await.unwrap().unwrap();
        session.park(&delivery, 1, &delivery.message).await.unwrap();
        session.settle(delivery.lock, Settlement::Complete).await.unwrap();
        sessions.push((session, now()));
    }
    for (session, parked_at) in &sessions[1..] {
        assert_eq!(engine.depth(&"q".into()).await.unwrap().oldest_parked_at, Some(*parked_at));
        let Parked::Copy(delivery) = session.receive_parked().await.unwrap() else { panic!("nothing is parked") };
        session.settle(delivery.lock, Settlement::Complete).await.unwrap();
    }
    assert_eq!(engine.depth(&"q".into()).await.unwrap().oldest_parked_at, None);
}

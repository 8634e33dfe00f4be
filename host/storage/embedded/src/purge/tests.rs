//! The cost of purges, in the instructions that SQLite executes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use rusqlite::Connection;
use sprag_core::{outcome::Outcome, time::Timestamp};
use sprag_store::{EventPurge, Retention};

use crate::{
    Engine, Options,
    error::Stop,
    purge,
    writer::{Effects, Local, Tx},
};

/// Bodies expire before time 300, and everything else before time 100.
const RETENTION: Retention = Retention {
    now: Timestamp(1_000),
    bodies: Duration::from_millis(700),
    outcomes: Duration::from_millis(900),
    audit: Duration::from_millis(900),
};

/// Old failures, history without bodies, young bodies, handed-off leases, and young rows in the other tables.
const ROWS_THAT_STAY: &str = "
    CREATE TEMP TABLE n AS WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n LIMIT @count) SELECT n FROM n;
    INSERT INTO endpoint VALUES (101, 'purged'), (102, 'other');
    INSERT INTO event (hash, endpoint, event_id, flags, event_type, outcome, attempts, enqueued_at, at, recorded_at,
                       lines, duplicates)
      SELECT n, column1, n, 0, '', column2, 1, 0, column3, 500, 0, 0
      FROM n, (VALUES (101, 2, 1), (102, 1, 200), (102, 1, 400));
    INSERT INTO kept (event, header, body) SELECT id, X'', X'' FROM event WHERE at <> 200;
    INSERT INTO sprag_lease SELECT n, n, 101, n, '', 1, NULL FROM n;
    INSERT INTO inbox SELECT n, n, 101, 500, n FROM n;
    INSERT INTO final SELECT n, n, 101, 500, n FROM n;
    INSERT INTO sprag_fence SELECT n, 101, n, 500 FROM n;
    INSERT INTO audit (at, by_whom, verb, target, count) SELECT 500, '', '', '', 1 FROM n;
    INSERT INTO state (endpoint, key, version, value, expires_at) SELECT 101, n, n, X'', 2000 FROM n";

const ROWS_TO_DELETE: &str = "
    INSERT INTO event (id, hash, endpoint, event_id, flags, event_type, outcome, attempts, enqueued_at, at, lines,
                       duplicates)
      SELECT -column1, 0, 101, 'old', 0, '', 1, 1, 0, column1, 0, 0 FROM (VALUES (50), (250), (450));
    INSERT INTO kept (event, header, body) SELECT id, X'', X'' FROM event WHERE id < 0;
    INSERT INTO sprag_lease VALUES (0, 0, 101, 'old', '', 2, 3);
    INSERT INTO inbox VALUES (0, 0, 101, 1, 'old');
    INSERT INTO final VALUES (0, 0, 101, 1, 'old');
    INSERT INTO state (endpoint, key, version, value, expires_at) VALUES (101, 'old', 0, X'', 1)";

fn purge_all(tx: &mut Tx<'_>) -> Result<[u32; 4], Stop> {
    let bodies =
        EventPurge { endpoint: "purged".into(), outcome: Outcome::Completed, before: Timestamp(900), history: false };
    Ok([
        purge::inbox(tx, &bodies.endpoint, Timestamp(100), 10)?,
        purge::tracking(tx, &RETENTION, 10)?,
        purge::selected(tx, &bodies, 10)?,
        purge::selected(tx, &EventPurge { history: true, ..bodies }, 10)?,
    ])
}

#[tokio::test]
async fn a_purge_costs_the_same_however_many_rows_stay() {
    let mut costs = Vec::new();
    for count in ["20", "2000"] {
        let directory = tempfile::tempdir().unwrap();
        let engine = Engine::open(Options { inline: true, ..Options::new(directory.path()) }).unwrap();
        let mut connection = Connection::open(directory.path().join(crate::FILE)).unwrap();
        let rows = ROWS_THAT_STAY.replace("@count", count);
        connection.execute_batch(&format!("BEGIN IMMEDIATE; {rows}; {ROWS_TO_DELETE}")).unwrap();
        let instructions = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&instructions);
        let on_instruction = move || {
            counter.fetch_add(1, Relaxed);
            false
        };
        connection.progress_handler(1, Some(on_instruction)).unwrap();
        let mut tx = Tx {
            connection: &connection,
            shared: &engine.shared,
            topology: &engine.shared.topology(),
            local: &mut Local::load(&connection).unwrap(),
            now: RETENTION.now,
            is_busy: false,
            in_run: false,
            effects: Effects::default(),
        };
        instructions.store(0, Relaxed);
        assert_eq!(purge_all(&mut tx).unwrap(), [2, 4, 1, 2]);
        costs.push(instructions.load(Relaxed));
    }
    assert!(costs[1] < costs[0] * 11 / 10, "{costs:?}");
}

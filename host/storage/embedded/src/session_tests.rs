//! The indexes by session under plain SQL.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use rusqlite::Connection;
use sprag_core::outcome::Outcome;
use sprag_store::query::{EventFilter, Page, RecordingScope};

use crate::{erasure_reads, listings, schema, session_index, session_messages};

fn open() -> Connection {
    let connection = Connection::open_in_memory().unwrap();
    schema::migrate(&connection).unwrap();
    connection.execute_batch("INSERT INTO endpoint VALUES (1, 'shop')").unwrap();
    connection
}

/// Inserts events `first` to `last`. `columns` are SQL for the row id, session, outcome and time of event `n`.
fn insert(connection: &Connection, first: u32, last: u32, columns: &str) {
    let sql = format!(
        "WITH RECURSIVE n(n) AS (SELECT ?1 UNION ALL SELECT n + 1 FROM n WHERE n < ?2) \
         INSERT INTO event (id, session, outcome, at, hash, endpoint, event_id, flags, event_type, attempts, \
         enqueued_at, lines, duplicates) SELECT {columns}, n, 1, n, 3, 't', 1, 0, 0, 0 FROM n"
    );
    connection.execute(&sql, [first, last]).unwrap();
}

fn of_session(session: &str) -> EventFilter {
    EventFilter { session: Some(session.into()), ..EventFilter::default() }
}

fn numbers(connection: &Connection, sql: &str) -> Vec<i64> {
    connection.prepare(sql).unwrap().query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}

#[track_caller]
fn assert_index_matches_table(connection: &Connection) {
    let mut listed = Vec::new();
    let mut page = Page { after: None, limit: 7 };
    loop {
        let listing = listings::events(connection, &of_session("1"), &page).unwrap();
        listed.extend(listing.items.iter().map(|row| row.ordinal));
        page.after = listing.next;
        if page.after.is_none() {
            break;
        }
    }
    assert_eq!(listed, numbers(connection, "SELECT id FROM event WHERE session = '1' ORDER BY at DESC, id DESC"));
    let stale = "SELECT count(*) FROM sprag_session_event \
        WHERE (event, session, at) NOT IN (SELECT id, session, at FROM event WHERE outcome = 1)";
    assert_eq!(numbers(connection, stale), [0]);
}

#[test]
fn the_index_follows_updates_deletes_and_reused_row_ids() {
    let mut connection = open();
    insert(&connection, 1, 210, "n * 1000, n % 2, CASE n % 5 WHEN 0 THEN NULL WHEN 1 THEN 2 ELSE 1 END, n % 9");
    assert_index_matches_table(&connection);
    session_index::catch_up(&mut connection).unwrap();
    assert_eq!(numbers(&connection, "SELECT DISTINCT block FROM sprag_session_event"), [0, 1, 2, 3]);
    for change in [
        "UPDATE event SET outcome = 1, at = 20 WHERE hash % 7 = 0",
        "UPDATE event SET outcome = 2 WHERE hash % 11 = 0",
        "UPDATE event SET session = '1' WHERE hash % 6 = 0",
        "DELETE FROM event WHERE hash % 13 = 0",
        "DELETE FROM event WHERE id > 150000",
        "DELETE FROM event",
    ] {
        connection.execute_batch(change).unwrap();
        insert(&connection, 1, 3, "NULL, '1', 1, n");
        assert_index_matches_table(&connection);
    }
}

/// The instructions that SQLite runs for the reads of a session's page, a claim and an erasure.
fn count_instructions(connection: &mut Connection) -> u64 {
    let count = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&count);
    let handler = move || {
        counter.fetch_add(1, Ordering::Relaxed);
        false
    };
    connection.progress_handler(1, Some(handler)).unwrap();
    let page = Page { after: None, limit: 5 };
    let old = listings::events(connection, &of_session("1"), &page).unwrap();
    assert_eq!((old.items.len(), old.next), (1, None));
    assert_eq!(listings::events(connection, &of_session("busy"), &page).unwrap().items.len(), 5);
    let outcomes = vec![Outcome::Failed, Outcome::Handoff, Outcome::Deferred];
    let of_claim = EventFilter { endpoint: Some("shop".into()), outcomes, ..of_session("skips") };
    assert!(listings::events(connection, &of_claim, &page).unwrap().items.is_empty());
    assert_eq!(erasure_reads::recordings(connection, RecordingScope::CrossSession, &page).unwrap().items, []);
    assert_eq!(erasure_reads::call_records(connection, &"shop".into(), &[format!("{:016}", 1)]).unwrap().len(), 1);
    assert_eq!(session_messages::scheduled(connection, 1, &"1".into()).unwrap().len(), 1);
    connection.progress_handler(0, None::<fn() -> bool>).unwrap();
    count.load(Ordering::Relaxed)
}

#[test]
fn an_old_session_costs_the_same_behind_more_history() {
    let mut connection = open();
    let other_rows = r#"INSERT OR IGNORE INTO state (endpoint, key, version, value)
        SELECT 1, format('$sprag/call/%032d', id), id, CAST(format('{"fingerprint":"%016d"}', id) AS BLOB)
        FROM event WHERE id % 8 = 1;
        INSERT OR IGNORE INTO kept (event, session, header, body, recording) SELECT id, session, X'', X'',
        CAST(format('{"version":1,"reads":[["$session/%s/k",null]]}', session) AS BLOB) FROM event WHERE outcome = 2;
        INSERT OR IGNORE INTO message (seq, entity, state, session, id_hash, enqueued_at, deliveries, flags, size,
        header, body) SELECT id, 1, 1, session, id % 3, 0, 0, 0, 0, X'', X'' FROM event WHERE id % 8 = 1"#;
    let costs = [(1, 4_096), (4_097, 24_576)].map(|(first, last)| {
        let columns = "n, iif(n % 20 = 7, 'skips', iif(n % 2, n, 'busy')), \
            CASE n % 20 WHEN 3 THEN NULL WHEN 5 THEN 2 WHEN 7 THEN 4 ELSE 1 END, n";
        insert(&connection, first, last, columns);
        session_index::after_insert(&connection, last.into()).unwrap();
        connection.execute_batch(other_rows).unwrap();
        count_instructions(&mut connection)
    });
    assert!(costs[1] < costs[0] * 5 / 4, "{costs:?}");
}

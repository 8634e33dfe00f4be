//! The file's tables, and how an older file becomes a current one.
//!
//! `PRAGMA user_version` has the schema's version. The counter `upgraded_to` equals it once the stored data has been
//! converted too. A host opens no other file: an older one needs `sprag upgrade`, and a newer one a newer binary.
//!
//! How the tables are laid out follows from what a message costs. Rows are appended in time order (`message`, `inbox`, `event`), so that
//! a busy file writes next to where it wrote before; what must be found by a text is found through the first eight bytes of a hash of
//! it, because an index of small integers stays in the cache where an index of texts would not. A hit compares the text in the row.

use std::path::Path;

use rusqlite::{Connection, Transaction, TransactionBehavior};

use crate::{options::OpenError, temp_files::with_temp_files};

/// The version that this binary writes.
pub const VERSION: i64 = 12;

/// Releases up to 0.6.0 open a newer file unless its counter `readable_from` exceeds their own version.
const READABLE_FROM: i64 = VERSION;

/// What takes a file from version `n` to `n + 1`, in order.
const STEPS: [&str; VERSION as usize] = [V1, V2, V3, V4, V5, V6, V7, V8, V9, V10, V11, V12];

/// The host's tables. Handlers' SQL has tables of its own in the same file and does not reach these (P37). A table that comes later is called
/// `sprag_…`, because handlers may have taken any other name.
pub(crate) const TABLES: [&str; 19] = [
    "action", "audit", "counter", "decision", "endpoint", "entity", "event", "final", "history", "inbox", "kept",
    "message", "outbox", "rule", "seen", "session", "settled", "state", "version",
];

/// 0 if the file has no tables yet.
pub(crate) fn version(connection: &Connection) -> rusqlite::Result<i64> {
    connection.pragma_query_value(None, "user_version", |row| row.get(0))
}

/// Refuses a file that a host cannot use. Returns its version, which is 0 or [`VERSION`].
pub(crate) fn check(connection: &Connection, file: &Path) -> Result<i64, OpenError> {
    let failed = |error| OpenError::bad_file(file, &error);
    match version(connection).map_err(failed)? {
        0 => Ok(0),
        VERSION if is_complete(connection).map_err(failed)? => Ok(VERSION),
        found @ 1..=VERSION => Err(OpenError::Older { file: file.to_owned(), found }),
        found => Err(OpenError::Newer { file: file.to_owned(), found, known: VERSION }),
    }
}

/// The names of the tables that are neither the engine's nor SQLite's.
pub(crate) fn handler_tables(connection: &Connection) -> rusqlite::Result<Vec<String>> {
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' \
        AND lower(name) NOT GLOB 'sqlite_*' AND lower(name) NOT GLOB 'sprag_*' ORDER BY name";
    let mut names: Vec<String> = connection.prepare(sql)?.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
    names.retain(|name| !TABLES.contains(&name.as_str()));
    Ok(names)
}

fn is_complete(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare("SELECT 1 FROM counter WHERE name = 'upgraded_to' AND value = ?1")?.exists([VERSION])
}

/// Lets hosts open the file.
pub(crate) fn mark_complete(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute("INSERT OR REPLACE INTO counter (name, value) VALUES ('upgraded_to', ?1)", [VERSION]).map(drop)
}

/// Takes the missing steps in one transaction, so a file has either its old schema or the current one. A new file has
/// no data to convert, and is complete at once.
pub(crate) fn migrate(connection: &Connection) -> rusqlite::Result<()> {
    let found = version(connection)?;
    let Some(missing @ [_, ..]) = usize::try_from(found).ok().and_then(|done| STEPS.get(done..)) else { return Ok(()) };
    let run_steps = || {
        let transaction = Transaction::new_unchecked(connection, TransactionBehavior::Immediate)?;
        missing.iter().try_for_each(|step| transaction.execute_batch(step))?;
        transaction
            .execute("INSERT OR REPLACE INTO counter (name, value) VALUES ('readable_from', ?1)", [READABLE_FROM])?;
        transaction.pragma_update(None, "user_version", VERSION)?;
        if found == 0 {
            mark_complete(&transaction)?;
        }
        transaction.commit()
    };
    match connection.path().map(Path::new).and_then(Path::parent) {
        // A new index sorts its whole table, which may not fit in memory.
        Some(directory) if found > 0 => with_temp_files(connection, directory, run_steps),
        _ => run_steps(),
    }
}

/// Version 1, frozen: a change of the tables is a new step. `tests/fixtures/schema_v1.sql` holds a copy that a test compares.
pub(crate) const V1: &str = r#"
-- Counters that must never go back; written in blocks, see `Counter`.
CREATE TABLE counter (name TEXT PRIMARY KEY, value INTEGER NOT NULL) WITHOUT ROWID;

CREATE TABLE endpoint (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE);
-- Which component ran: (handler, digest), interned because every event and every line of history names one.
CREATE TABLE version (id INTEGER PRIMARY KEY, handler TEXT, digest BLOB);

CREATE TABLE entity (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, spec TEXT NOT NULL);

-- state: 0 active, 1 scheduled, 2 parked, 3 dead letter. flags: 1 the id was given by the broker.
CREATE TABLE message (
  seq INTEGER PRIMARY KEY,
  entity INTEGER NOT NULL,
  state INTEGER NOT NULL,
  session TEXT,
  id_hash INTEGER NOT NULL,
  enqueued_at INTEGER NOT NULL,
  expires_at INTEGER,
  due INTEGER,
  deliveries INTEGER NOT NULL,
  flags INTEGER NOT NULL,
  parked_as INTEGER,
  moved_at INTEGER,
  reason TEXT,
  description TEXT,
  size INTEGER NOT NULL,
  header BLOB NOT NULL,
  body BLOB NOT NULL
);
CREATE INDEX message_id ON message (id_hash);

CREATE TABLE session (entity INTEGER NOT NULL, session TEXT NOT NULL, state BLOB NOT NULL, PRIMARY KEY (entity, session)) WITHOUT ROWID;

-- Message ids that an entity with duplicate detection has seen.
CREATE TABLE seen (
  id INTEGER PRIMARY KEY, entity INTEGER NOT NULL, id_hash INTEGER NOT NULL, message_id TEXT NOT NULL, at INTEGER NOT NULL, seq INTEGER NOT NULL
);
CREATE INDEX seen_id ON seen (id_hash);
CREATE INDEX seen_age ON seen (entity, at);

CREATE TABLE inbox (id INTEGER PRIMARY KEY, hash INTEGER NOT NULL, endpoint INTEGER NOT NULL, recorded_at INTEGER NOT NULL, message_id TEXT NOT NULL);
CREATE INDEX inbox_hash ON inbox (hash);
CREATE INDEX inbox_age ON inbox (endpoint, recorded_at);

CREATE TABLE final (id INTEGER PRIMARY KEY, hash INTEGER NOT NULL, endpoint INTEGER NOT NULL, at INTEGER NOT NULL, message_id TEXT NOT NULL);
CREATE INDEX final_hash ON final (hash);

CREATE TABLE decision (
  id INTEGER PRIMARY KEY, hash INTEGER NOT NULL, endpoint INTEGER NOT NULL, message_id TEXT NOT NULL, outcome INTEGER NOT NULL, rest BLOB NOT NULL, at INTEGER NOT NULL
);
CREATE INDEX decision_hash ON decision (hash);

-- recorded_at: the inbox record of the message whose id is the event id, the usual case, where the event was new: one row less and one look-up
-- less than a row of its own in `inbox`, which holds all other records. outcome null: only history is known. message_id and source_id are null when absent or the same as event_id (flags 1 and 2 say which).
CREATE TABLE event (
  id INTEGER PRIMARY KEY,
  hash INTEGER NOT NULL,
  endpoint INTEGER NOT NULL,
  event_id TEXT NOT NULL,
  flags INTEGER NOT NULL,
  message_id TEXT,
  source_id TEXT,
  session TEXT,
  event_type TEXT NOT NULL,
  outcome INTEGER,
  reason TEXT,
  error_kind TEXT,
  error_text TEXT,
  attempts INTEGER NOT NULL,
  version INTEGER,
  enqueued_at INTEGER NOT NULL,
  at INTEGER NOT NULL,
  recorded_at INTEGER,
  lines INTEGER NOT NULL,
  duplicates INTEGER NOT NULL
);
CREATE INDEX event_hash ON event (hash);
CREATE INDEX event_recorded ON event (endpoint, recorded_at) WHERE recorded_at IS NOT NULL;
CREATE INDEX event_outcome ON event (outcome, at, id);
CREATE INDEX event_message ON event (message_id) WHERE message_id IS NOT NULL;
CREATE INDEX event_source ON event (source_id) WHERE source_id IS NOT NULL;
-- Completed events are not in it: they are the many, and the usual message must not pay for a listing.
CREATE INDEX event_session ON event (session, at) WHERE outcome <> 1;

CREATE TABLE history (
  event INTEGER NOT NULL,
  n INTEGER NOT NULL,
  kind INTEGER NOT NULL,
  at INTEGER NOT NULL,
  message_id TEXT,
  outcome INTEGER,
  attempt INTEGER NOT NULL,
  started_at INTEGER,
  took INTEGER,
  version INTEGER,
  reason TEXT,
  error_kind TEXT,
  error_text TEXT,
  by_whom TEXT,
  PRIMARY KEY (event, n)
) WITHOUT ROWID;

-- The message of an unresolved event.
CREATE TABLE kept (event INTEGER PRIMARY KEY, session TEXT, header BLOB NOT NULL, body BLOB NOT NULL);

CREATE TABLE state (endpoint INTEGER NOT NULL, key TEXT NOT NULL, version INTEGER NOT NULL, value BLOB NOT NULL, PRIMARY KEY (endpoint, key)) WITHOUT ROWID;

-- again_at null: poison.
CREATE TABLE outbox (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  endpoint INTEGER NOT NULL,
  entity TEXT NOT NULL,
  session TEXT,
  message_id TEXT,
  event_id TEXT,
  created_at INTEGER NOT NULL,
  tries INTEGER NOT NULL,
  error TEXT,
  again_at INTEGER,
  claimed_until INTEGER NOT NULL,
  header BLOB NOT NULL,
  body BLOB NOT NULL
);
CREATE INDEX outbox_lane ON outbox (entity, session);

-- state: 0 open, 1 applied, 2 conflict.
CREATE TABLE action (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  kind INTEGER NOT NULL,
  endpoint INTEGER NOT NULL,
  event_id TEXT,
  session TEXT,
  reason TEXT,
  by_whom TEXT NOT NULL,
  at INTEGER NOT NULL,
  state INTEGER NOT NULL,
  text TEXT,
  ended_at INTEGER,
  idempotency_key TEXT,
  audit INTEGER
);
CREATE INDEX action_open ON action (endpoint, event_id, session) WHERE state = 0;
CREATE UNIQUE INDEX action_key ON action (idempotency_key) WHERE idempotency_key IS NOT NULL;
CREATE INDEX action_audit ON action (audit);

CREATE TABLE audit (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  at INTEGER NOT NULL,
  by_whom TEXT NOT NULL,
  verb TEXT NOT NULL,
  endpoint TEXT,
  target TEXT NOT NULL,
  reason TEXT,
  count INTEGER NOT NULL
);
"#;

/// Version 2: entities that are administered, rules, deferred messages.
///
/// `message.state` has two more values: 4 deferred, 5 a deferred dead letter. `message.enqueue_seq` is the number under which a message that
/// came due, or was forwarded, was accepted; null when it is its own. `entity.declared` is the spec as configuration gave it last, so that
/// the next declaration knows what configuration has changed and what the administration has.
const V2: &str = r#"
ALTER TABLE message ADD COLUMN enqueue_seq INTEGER;

ALTER TABLE session ADD COLUMN updated_at INTEGER NOT NULL DEFAULT 0;

ALTER TABLE entity ADD COLUMN declared TEXT;
ALTER TABLE entity ADD COLUMN created_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE entity ADD COLUMN updated_at INTEGER NOT NULL DEFAULT 0;
UPDATE entity SET declared = spec, created_at = unixepoch() * 1000, updated_at = unixepoch() * 1000;

CREATE TABLE rule (entity INTEGER NOT NULL, name TEXT NOT NULL, spec TEXT NOT NULL, created_at INTEGER NOT NULL, PRIMARY KEY (entity, name)) WITHOUT ROWID;
INSERT INTO rule (entity, name, spec, created_at)
  SELECT id, '$Default', json_object('name', '$Default', 'filter', spec -> '$.kind.subscription'), created_at
  FROM entity WHERE spec -> '$.kind.subscription' IS NOT NULL;
"#;

/// Version 3: messages that are done and whose rows go later, see `messages::end`.
const V3: &str = "CREATE TABLE settled (seq INTEGER PRIMARY KEY);";

/// Version 4: `message.state` has two more values, 6 a transfer dead letter and 7 a deferred one. No table changes; the number does, so that a
/// binary that would take such a row for an active message refuses the file.
const V4: &str = "";

/// Version 5: leases, see `leases.rs`. expires_at null: handed off.
const V5: &str = r#"
CREATE TABLE sprag_lease (
  id INTEGER PRIMARY KEY, hash INTEGER NOT NULL, endpoint INTEGER NOT NULL, message_id TEXT NOT NULL, owner TEXT NOT NULL, taken_at INTEGER NOT NULL, expires_at INTEGER
);
CREATE INDEX sprag_lease_hash ON sprag_lease (hash);
CREATE INDEX sprag_lease_age ON sprag_lease (endpoint, taken_at);
"#;

/// Version 6: how long an attempt had waited, what its event came from, and what left with it.
const V6: &str = "
ALTER TABLE history ADD COLUMN queued INTEGER;
ALTER TABLE history ADD COLUMN cause TEXT;
ALTER TABLE history ADD COLUMN published TEXT;
";

/// Version 7: when a failed event runs again by itself, and its message as it was before an operator changed it.
const V7: &str = "
ALTER TABLE history ADD COLUMN retry_at INTEGER;
ALTER TABLE kept ADD COLUMN original_session TEXT;
ALTER TABLE kept ADD COLUMN original_header BLOB;
ALTER TABLE kept ADD COLUMN original_body BLOB;
";

/// Version 8: expiry of state keys, recordings for replay, and fencing tokens for sessions of remote brokers.
const V8: &str = "
ALTER TABLE state ADD COLUMN expires_at INTEGER;
CREATE INDEX sprag_state_expiry ON state (expires_at) WHERE expires_at IS NOT NULL;
ALTER TABLE kept ADD COLUMN recording BLOB;
CREATE TABLE sprag_fence (
  token INTEGER PRIMARY KEY, endpoint INTEGER NOT NULL, session TEXT NOT NULL, at INTEGER NOT NULL, UNIQUE (endpoint, session)
);
";

/// Version 9: events' correlation ids.
///
/// The ids are random, so with a plain index every event would write a page of its own. This one is sorted by blocks of
/// 1,024 rows first: a commit writes only the last few pages, and a search probes each block. It holds a short hash of
/// the id, which keeps a block to about four pages.
const V9: &str = "
ALTER TABLE event ADD COLUMN correlation_id TEXT;
ALTER TABLE event ADD COLUMN correlation_hash INTEGER;
CREATE INDEX sprag_event_correlation ON event (id >> 10, correlation_hash) WHERE correlation_hash IS NOT NULL;
";

/// Version 10: state keys get an index of their own.
///
/// To compare a key with a row of a `WITHOUT ROWID` table, SQLite reads the whole row. A large value, such as a part of
/// a component, therefore slowed down every lookup that passed it.
///
/// The pragma keeps the rename from checking handlers' views, which may be broken.
const V10: &str = "
CREATE TABLE sprag_new_state (
  endpoint INTEGER NOT NULL, key TEXT NOT NULL, version INTEGER NOT NULL, value BLOB NOT NULL, expires_at INTEGER
);
INSERT INTO sprag_new_state SELECT endpoint, key, version, value, expires_at FROM state;
DROP TABLE state;
PRAGMA legacy_alter_table = ON;
ALTER TABLE sprag_new_state RENAME TO state;
PRAGMA legacy_alter_table = OFF;
CREATE UNIQUE INDEX sprag_state_key ON state (endpoint, key);
CREATE INDEX sprag_state_expiry ON state (expires_at) WHERE expires_at IS NOT NULL;
";

/// Version 11: indexes and counts for large installations.
const V11: &str = concat!(
    include_str!("schema_v11/sessions.sql"),
    include_str!("schema_v11/counts.sql"),
    include_str!("schema_v11/workflows.sql"),
    include_str!("schema_v11/releases.sql"),
    include_str!("schema_v11/retention.sql"),
);

/// Version 12: every write of a workflow's record also writes its index rows, so no record is marked as stale.
const V12: &str = "
-- Tells a duplicate from a different message under the same id.
ALTER TABLE event ADD COLUMN payload_digest INTEGER;

-- What the reason contains. A reason without it is masked.
ALTER TABLE event ADD COLUMN reason_kind INTEGER;
ALTER TABLE history ADD COLUMN reason_kind INTEGER;

-- The highest number that each serial column of handlers' tables has given out. The upgrade fills it.
CREATE TABLE sprag_serial (
  table_name TEXT NOT NULL, column_name TEXT NOT NULL, value INTEGER NOT NULL, PRIMARY KEY (table_name, column_name)
) WITHOUT ROWID;

DROP TRIGGER sprag_workflow_record_deleted;
DROP TABLE sprag_workflow_stale;
DELETE FROM counter WHERE name = 'workflow_index';
CREATE TRIGGER sprag_workflow_record_deleted AFTER DELETE ON state
WHEN OLD.key >= '$sprag/call/workflow/' AND OLD.key < '$sprag/call/workflow0' BEGIN
  DELETE FROM sprag_workflow WHERE endpoint = OLD.endpoint AND key = OLD.key;
END;
";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_10_keeps_all_state_beside_a_broken_view() {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute_batch(&STEPS[..9].concat()).unwrap();
        let contents = "PRAGMA user_version = 9;
            INSERT INTO state VALUES (1, 'a', 7, zeroblob(600000), NULL), (1, 'b', 8, X'', 5), (2, 'a', 9, X'ff', NULL);
            CREATE TABLE gone (n); CREATE VIEW broken AS SELECT n FROM gone; DROP TABLE gone";
        connection.execute_batch(contents).unwrap();
        migrate(&connection).unwrap();

        let upsert = "INSERT OR FAIL INTO state (endpoint, key, version, value, expires_at) \
            VALUES (2, 'a', 10, X'0000', NULL) ON CONFLICT DO UPDATE SET version = 10, value = X'0000'";
        connection.execute(upsert, []).unwrap();
        let rows = "SELECT group_concat(concat_ws(' ', endpoint, key, version, length(value), expires_at), ', ' \
            ORDER BY endpoint, key) FROM state";
        let rows: String = connection.query_row(rows, [], |row| row.get(0)).unwrap();
        assert_eq!(rows, "1 a 7 600000, 1 b 8 0 5, 2 a 10 2");
    }

    #[test]
    fn every_table_is_known_as_the_hosts() {
        let connection = Connection::open_in_memory().unwrap();
        migrate(&connection).unwrap();
        let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%' AND name NOT LIKE 'sprag%' ORDER BY name";
        let mut statement = connection.prepare(sql).unwrap();
        let tables: Vec<String> = statement.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect();
        assert_eq!(tables, TABLES);
    }

    /// The first version is as the fixture froze it.
    #[test]
    fn version_1_has_not_changed() {
        let tables = |sql: &str| {
            let connection = Connection::open_in_memory().unwrap();
            connection.execute_batch(sql).unwrap();
            let mut statement =
                connection.prepare("SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY name").unwrap();
            let tables = statement.query_map([], |row| row.get::<_, String>(0)).unwrap();
            tables.map(Result::unwrap).collect::<Vec<_>>()
        };
        assert_eq!(tables(V1), tables(include_str!("../tests/fixtures/schema_v1.sql")));
    }
}

-- Stored counts of failure groups and blocked sessions; see failures/fold.rs.
-- Outcomes: 2 failed, 5 dead-lettered, 6 unsupported, 7 handoff.

-- The events that have changed since the last fold. Triggers write it, so it also covers older binaries. A constraint
-- here would make SQLite keep a statement journal for every write of an event.
CREATE TABLE sprag_failure_change (event INTEGER);
INSERT INTO sprag_failure_change SELECT id FROM event WHERE outcome IN (2, 5, 6, 7);

CREATE TRIGGER sprag_failure_inserted AFTER INSERT ON event WHEN new.outcome = 2 OR new.outcome >= 5
BEGIN INSERT INTO sprag_failure_change VALUES (new.id); END;
CREATE TRIGGER sprag_failure_updated
AFTER UPDATE OF session, event_type, outcome, error_kind, error_text, version, at ON event
WHEN old.outcome = 2 OR old.outcome >= 5 OR new.outcome = 2 OR new.outcome >= 5
BEGIN INSERT INTO sprag_failure_change VALUES (new.id); END;
CREATE TRIGGER sprag_failure_deleted AFTER DELETE ON event WHEN old.outcome = 2 OR old.outcome >= 5
BEGIN INSERT INTO sprag_failure_change VALUES (old.id); END;

-- Each event as it was counted. key: its group, if any. blocks: a hash of the session that it blocks, if any.
CREATE TABLE sprag_failure (
  event INTEGER PRIMARY KEY,
  endpoint INTEGER NOT NULL,
  outcome INTEGER NOT NULL,
  at INTEGER NOT NULL,
  version INTEGER,
  key TEXT,
  blocks BLOB
);
CREATE INDEX sprag_failure_age ON sprag_failure (key, outcome, at);
CREATE INDEX sprag_failure_version ON sprag_failure (key, outcome, version);
CREATE INDEX sprag_failure_blocks ON sprag_failure (endpoint, blocks) WHERE blocks IS NOT NULL;

CREATE TABLE sprag_failure_group (
  key TEXT PRIMARY KEY,
  endpoint INTEGER NOT NULL,
  event_type TEXT NOT NULL,
  failed INTEGER NOT NULL DEFAULT 0,
  dead_lettered INTEGER NOT NULL DEFAULT 0,
  unsupported INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;
-- The orders of the list of groups and of the overview, which leaves out dead letters.
CREATE INDEX sprag_failure_group_size ON sprag_failure_group (failed + dead_lettered + unsupported DESC, key);
CREATE INDEX sprag_failure_group_open ON sprag_failure_group (failed + unsupported DESC, key);

CREATE TABLE sprag_blocked_count (endpoint INTEGER PRIMARY KEY, sessions INTEGER NOT NULL);

-- Finds an entity's oldest parked message.
CREATE INDEX sprag_message_parked ON message (entity) WHERE state = 2;

-- Completed events by session, up to the row id in the counter `session_index`. session_index.rs adds later rows in
-- batches. block: the event's row id >> 16.
CREATE TABLE sprag_session_event (
  block INTEGER NOT NULL,
  session TEXT NOT NULL,
  at INTEGER NOT NULL,
  event INTEGER NOT NULL,
  PRIMARY KEY (block, session, at, event)
) WITHOUT ROWID;
INSERT OR REPLACE INTO counter (name, value) VALUES ('session_index', 0);

-- Triggers maintain the rows that are already indexed, so that an older release does it too.
CREATE TRIGGER sprag_session_event_update AFTER UPDATE OF session, outcome, at ON event
WHEN old.id <= (SELECT value FROM counter WHERE name = 'session_index')
BEGIN
  DELETE FROM sprag_session_event
    WHERE block = old.id >> 16 AND session = old.session AND at = old.at AND event = old.id;
  INSERT INTO sprag_session_event SELECT new.id >> 16, new.session, new.at, new.id
    WHERE new.outcome = 1 AND new.session IS NOT NULL;
END;

CREATE TRIGGER sprag_session_event_delete AFTER DELETE ON event
BEGIN
  DELETE FROM sprag_session_event
    WHERE block = old.id >> 16 AND session = old.session AND at = old.at AND event = old.id;
  -- SQLite reuses the ids after the last row.
  UPDATE counter SET value = min(value, coalesce((SELECT max(id) FROM event), 0))
    WHERE name = 'session_index' AND NOT EXISTS (SELECT 1 FROM event WHERE id > old.id);
END;

-- A listing repeats the unary plus, which keeps the planner from choosing event_outcome.
CREATE INDEX sprag_event_pending ON event (session, at) WHERE +outcome IS NULL AND session IS NOT NULL;
CREATE INDEX sprag_event_deferred ON event (session, at) WHERE +outcome = 3;
CREATE INDEX sprag_event_blocking ON event (session, at) WHERE +outcome IN (2, 7) AND session IS NOT NULL;
CREATE INDEX sprag_action_session ON action (session);

-- Call records by their owner, as a JSON string: the session if the record names one, and otherwise the fingerprint.
-- Consecutive writes share one of 64 buckets, which keeps a commit on fewer pages.
CREATE INDEX sprag_state_call_owner ON state (
  (version >> 8) & 63,
  CASE WHEN instr(value, CAST(',"session":' AS BLOB)) BETWEEN 1 AND instr(value, CAST(',"progress":' AS BLOB))
    THEN substr(substr(value, 1, instr(value, CAST(',"progress":' AS BLOB)) - 1),
      instr(value, CAST(',"session":' AS BLOB)) + 11)
    ELSE substr(value, 16, 18) END
) WHERE key > '$sprag/call/' AND key < '$sprag/call/g' AND length(key) = 44;

-- Messages by session, except that all active ones have the key 0, so that a send appends to the index. Ordinary
-- messages have no id hash, and use the entry that they already have in message_id.
DROP INDEX message_id;
CREATE INDEX message_id ON message (id_hash, CASE WHEN state = 0 OR id_hash <> 0 THEN 0 ELSE coalesce(session, '') END);
CREATE INDEX sprag_message_session ON message (CASE WHEN state = 0 THEN 0 ELSE coalesce(session, '') END)
  WHERE id_hash <> 0;

-- Recordings that still name a session's key when their own session's prefix is removed, or have another format. A
-- backslash becomes text that no prefix has, because it could match a JSON escape in another session's key.
CREATE INDEX sprag_cross_session_recording ON kept (event)
  WHERE recording IS NOT NULL AND (CAST(substr(recording, 1, 13) AS TEXT) <> '{"version":1,'
  OR instr(replace(CAST(recording AS TEXT),
    '"$session/' || replace(replace(replace(coalesce(session, ''), '%', '%25'), '/', '%2F'), '\', '%5C') || '/', ''),
    '"$session/') > 0);

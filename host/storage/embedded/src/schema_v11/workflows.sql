-- The index of workflows. `sprag_store::workflows` derives the rows from the records in `state`, whose keys lie between
-- '$sprag/call/workflow/' and '$sprag/call/workflow0'.

-- A row for each workflow, wait and called session. The rows of called sessions have no scope and are not counted.
CREATE TABLE sprag_workflow (
  endpoint INTEGER NOT NULL, key TEXT NOT NULL, group_id INTEGER NOT NULL, scope INTEGER,
  started_at INTEGER NOT NULL, since INTEGER NOT NULL, due_at INTEGER, expires_at INTEGER,
  PRIMARY KEY (endpoint, key, group_id)
) WITHOUT ROWID;
CREATE INDEX sprag_workflow_started ON sprag_workflow (group_id, started_at, key);
CREATE INDEX sprag_workflow_since ON sprag_workflow (group_id, since) WHERE scope IS NOT NULL;
CREATE INDEX sprag_workflow_due ON sprag_workflow (group_id, due_at, key) WHERE due_at IS NOT NULL;
CREATE INDEX sprag_workflow_expiry ON sprag_workflow (group_id, expires_at) WHERE expires_at IS NOT NULL;

-- Each group's type, status, version and wait as JSON, and its number of rows.
CREATE TABLE sprag_workflow_count (
  scope INTEGER NOT NULL, group_id INTEGER NOT NULL, count INTEGER NOT NULL, description TEXT NOT NULL,
  PRIMARY KEY (scope, group_id)
) WITHOUT ROWID;

-- The records whose rows may be outdated; see `mark_unindexed` in workflows/write.rs.
CREATE TABLE sprag_workflow_stale (
  endpoint INTEGER NOT NULL, key TEXT NOT NULL, PRIMARY KEY (endpoint, key)
) WITHOUT ROWID;
INSERT OR REPLACE INTO counter (name, value) VALUES ('workflow_index', 0);

CREATE TRIGGER sprag_workflow_record_deleted AFTER DELETE ON state
WHEN OLD.key >= '$sprag/call/workflow/' AND OLD.key < '$sprag/call/workflow0' BEGIN
  DELETE FROM sprag_workflow WHERE endpoint = OLD.endpoint AND key = OLD.key;
  DELETE FROM sprag_workflow_stale WHERE endpoint = OLD.endpoint AND key = OLD.key;
END;
CREATE TRIGGER sprag_workflow_deleted AFTER DELETE ON sprag_workflow BEGIN
  DELETE FROM sprag_workflow_count WHERE scope = OLD.scope AND group_id = OLD.group_id AND count = 1;
  UPDATE OR FAIL sprag_workflow_count SET count = count - 1 WHERE scope = OLD.scope AND group_id = OLD.group_id;
END;

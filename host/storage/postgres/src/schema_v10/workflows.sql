
-- The index of workflows. Hosts derive the rows from the records in sprag_state, whose keys lie between
-- '$sprag/call/workflow/' and '$sprag/call/workflow0'. A record's rows change only while the record is locked.

-- A row for each workflow, wait and called session. The rows of called sessions have no scope and are not counted.
CREATE TABLE sprag_workflow (
  group_id bigint NOT NULL,
  scope bigint,
  started_at bigint NOT NULL,
  since bigint NOT NULL,
  due_at bigint,
  expires_at bigint,
  endpoint text COLLATE "C" NOT NULL,
  key bytea NOT NULL,
  PRIMARY KEY (endpoint, key, group_id)
);
-- Each index is partial, so that the planner cannot choose it for a lookup by key while the table is small.
CREATE INDEX sprag_workflow_started ON sprag_workflow (group_id, started_at, key) WHERE started_at >= 0;
CREATE INDEX sprag_workflow_since ON sprag_workflow (group_id, since) WHERE scope IS NOT NULL;
CREATE INDEX sprag_workflow_due ON sprag_workflow (group_id, due_at, key) WHERE due_at >= 0;
CREATE INDEX sprag_workflow_expiry ON sprag_workflow (group_id, expires_at) WHERE expires_at IS NOT NULL;

-- A group's number of rows is the sum of its counts. Each connection has its own, so commits never wait for each other.
-- A period is 1,024 transactions, which limits the versions of a row that an old snapshot can keep. Every positive
-- count has the description: the group's type, status, version and wait as JSON.
CREATE TABLE sprag_workflow_count (
  scope bigint NOT NULL,
  group_id bigint NOT NULL,
  count bigint NOT NULL,
  period bigint NOT NULL DEFAULT txid_current() / 1024,
  backend integer NOT NULL DEFAULT pg_backend_pid(),
  description text COLLATE "C",
  PRIMARY KEY (scope, group_id, period, backend)
) WITH (fillfactor = 50, vacuum_truncate = false);

-- The records that were written without their rows: by release 0.4.0, or by `sprag move`.
CREATE TABLE sprag_workflow_stale (
  endpoint text COLLATE "C" NOT NULL,
  key bytea NOT NULL,
  PRIMARY KEY (endpoint, key)
);

-- The endpoints whose records precede the index, each with the last key that has been indexed.
CREATE TABLE sprag_workflow_backfill (
  endpoint text COLLATE "C" PRIMARY KEY,
  key bytea NOT NULL
);

CREATE FUNCTION sprag_mark_workflow() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
  INSERT INTO sprag_workflow_stale VALUES (NEW.endpoint, NEW.key) ON CONFLICT DO NOTHING;
  RETURN NULL;
END $$;
CREATE TRIGGER workflow_written AFTER INSERT OR UPDATE ON sprag_state FOR EACH ROW
WHEN (NEW.key LIKE '$sprag/call/workflow/%' AND current_setting('sprag.indexes_workflows', true) IS DISTINCT FROM 'on')
EXECUTE FUNCTION sprag_mark_workflow();

CREATE FUNCTION sprag_delete_workflow() RETURNS trigger LANGUAGE plpgsql
SET search_path FROM CURRENT SET enable_seqscan = off AS $$
BEGIN
  DELETE FROM sprag_workflow_stale WHERE endpoint = OLD.endpoint AND key = OLD.key;
  WITH deleted AS (DELETE FROM sprag_workflow WHERE endpoint = OLD.endpoint AND key = OLD.key RETURNING scope, group_id)
  INSERT INTO sprag_workflow_count AS c (scope, group_id, count)
  SELECT scope, group_id, -1 FROM deleted WHERE scope IS NOT NULL
  ON CONFLICT (scope, group_id, period, backend) DO UPDATE SET count = c.count - 1;
  RETURN NULL;
END $$;
CREATE TRIGGER workflow_deleted AFTER DELETE ON sprag_state FOR EACH ROW WHEN (OLD.key LIKE '$sprag/call/workflow/%')
EXECUTE FUNCTION sprag_delete_workflow();

-- This reads two index entries per endpoint.
WITH RECURSIVE endpoints(name) AS (
  SELECT min(endpoint) FROM sprag_state
  UNION ALL SELECT (SELECT min(endpoint) FROM sprag_state WHERE endpoint > name) FROM endpoints WHERE name IS NOT NULL
)
INSERT INTO sprag_workflow_backfill SELECT name, '$sprag/call/workflow/' FROM endpoints
WHERE (SELECT key FROM sprag_state WHERE endpoint = name AND key > '$sprag/call/workflow/' ORDER BY key LIMIT 1)
  LIKE '$sprag/call/workflow/%';

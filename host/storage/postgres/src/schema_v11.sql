-- Version 11: `sprag upgrade` converts stored data, and hosts wait until it has finished.

-- The versions to which the data has been converted. A migration of existing tables adds no row.
CREATE TABLE sprag_upgrade (
  version integer PRIMARY KEY
);

-- Tells a duplicate from a different message under the same id.
ALTER TABLE sprag_event ADD COLUMN payload_digest bigint;

-- What the reason contains. A reason without it is masked.
ALTER TABLE sprag_event ADD COLUMN reason_kind bigint;
ALTER TABLE sprag_history ADD COLUMN reason_kind bigint;

-- Every write of a workflow's record also writes its index rows, so no record is marked as stale.
DROP TRIGGER workflow_written ON sprag_state;
DROP FUNCTION sprag_mark_workflow;
DROP TABLE sprag_workflow_stale;
DROP TABLE sprag_workflow_backfill;

CREATE OR REPLACE FUNCTION sprag_delete_workflow() RETURNS trigger LANGUAGE plpgsql
SET search_path FROM CURRENT SET enable_seqscan = off AS $$
BEGIN
  WITH deleted AS (DELETE FROM sprag_workflow WHERE endpoint = OLD.endpoint AND key = OLD.key RETURNING scope, group_id)
  INSERT INTO sprag_workflow_count AS c (scope, group_id, count)
  SELECT scope, group_id, -1 FROM deleted WHERE scope IS NOT NULL
  ON CONFLICT (scope, group_id, period, backend) DO UPDATE SET count = c.count - 1;
  RETURN NULL;
END $$;

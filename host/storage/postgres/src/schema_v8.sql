-- Version 8: events' correlation ids. Hosts of version 7 can ignore them.

ALTER TABLE sprag_event ADD COLUMN correlation_id text COLLATE "C";
-- See correlation_key.rs.
ALTER TABLE sprag_event ADD COLUMN correlation_key bigint;

-- The table stays locked until this transaction ends, so only a small one is indexed here. A host indexes a large one
-- concurrently after it starts; with auto_create_table = false it logs the statement instead.
DO $$ BEGIN
IF pg_relation_size('sprag_event') < 64 * 1024 * 1024 THEN
CREATE INDEX sprag_event_correlation ON sprag_event (correlation_key) WHERE correlation_key IS NOT NULL;
END IF;
END $$;

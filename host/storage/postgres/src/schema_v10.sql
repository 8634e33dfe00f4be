-- Version 10: the time of each sprag_send, which a workflow compares with its timers. Hosts of version 9 can ignore it.

-- A separate statement sets the default, so that the table is not rewritten. Existing rows have no time.
ALTER TABLE sprag_staged ADD COLUMN staged_at bigint;
ALTER TABLE sprag_staged ALTER staged_at SET DEFAULT (extract(epoch FROM clock_timestamp()) * 1000)::bigint;

-- The running steps of a session and their progress, as JSON. A row counts only while its token holds the lane.
CREATE UNLOGGED TABLE sprag_step (
  lane bytea PRIMARY KEY,
  token bigint NOT NULL,
  steps bytea NOT NULL
);

-- Version 5: fencing tokens, expiry of state keys, and recordings of runs.

-- Unlogged, so that claiming a session does not wait for the disk. A crash or failover empties the table. That is
-- safe: a write whose fence is missing is refused, and its host claims the session again.
CREATE UNLOGGED TABLE sprag_fence (
  hash bytea PRIMARY KEY,
  token bigint NOT NULL,
  at bigint NOT NULL
) WITH (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.02);
CREATE INDEX sprag_fence_age ON sprag_fence (at);

ALTER TABLE sprag_state ADD COLUMN expires_at bigint;
CREATE INDEX sprag_state_expiry ON sprag_state (expires_at) WHERE expires_at IS NOT NULL;

ALTER TABLE sprag_event ADD COLUMN recording bytea;

-- Version 5: fencing tokens, expiry of state keys, and recordings of runs.

-- A write sets held_at to lock the row.
CREATE TABLE #fence (
  hash binary(32) NOT NULL PRIMARY KEY,
  token bigint NOT NULL,
  noted_at bigint NOT NULL,
  held_at bigint NULL
);
CREATE INDEX fence_age ON #fence (noted_at);

ALTER TABLE #state ADD expires_at bigint NULL;
CREATE INDEX state_expiry ON #state (expires_at);

ALTER TABLE #event ADD recording varbinary(max) NULL;

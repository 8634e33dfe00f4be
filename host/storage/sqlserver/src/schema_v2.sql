-- Version 2, frozen: leases on messages in hand (mode `lease`).
--
-- owner: one acquisition of one process, never used twice; owner_key is a hash of it. expires_at null: handed off.

CREATE TABLE #lease (
  hash binary(32) NOT NULL PRIMARY KEY,
  endpoint_key binary(32) NOT NULL,
  endpoint nvarchar(max) COLLATE Latin1_General_100_BIN2 NOT NULL,
  message_id nvarchar(max) COLLATE Latin1_General_100_BIN2 NOT NULL,
  owner_key binary(32) NOT NULL,
  owner nvarchar(max) COLLATE Latin1_General_100_BIN2 NOT NULL,
  taken_at bigint NOT NULL,
  expires_at bigint NULL
);
-- For the purge.
CREATE INDEX lease_age ON #lease (endpoint_key, taken_at);

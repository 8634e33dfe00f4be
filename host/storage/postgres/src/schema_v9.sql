-- Version 9, with engine/send.sql: finds the hosts that have died, and their claims. Hosts of version 8 can ignore all
-- of it.

-- A host that holds the advisory lock with its number for as long as it lives. A restart of the server releases all
-- locks, so a row counts only until then: a crash or failover empties the unlogged table, and a clean restart changes
-- the server's start time.
CREATE UNLOGGED TABLE sprag_host (
  number bigint PRIMARY KEY,
  started_at bigint NOT NULL,
  server_started_at bigint NOT NULL,
  died_at bigint
);

-- The claiming host's number XOR claimed_until. A host of version 8 sets only claimed_until, so that its claim is
-- never mistaken for that of the row's previous holder.
ALTER TABLE sprag_outbox ADD COLUMN claimed_by bigint;

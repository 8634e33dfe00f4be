-- Version 3, frozen: how long an attempt had waited, what its event came from, and what left with it.

ALTER TABLE sprag_history
  ADD COLUMN queued bigint,
  ADD COLUMN cause text COLLATE "C",
  ADD COLUMN published text COLLATE "C";

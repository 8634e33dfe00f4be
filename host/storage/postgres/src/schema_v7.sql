-- Version 7, with sequences.sql. Hosts of version 6 can ignore all of it.

-- A staged message that could not be routed stays in the table, so that the others can go on.
--
-- retry_at: when to try again; the largest number for a message that is too large to read.
-- session:  as JSON. Later messages of this session and entity wait.
ALTER TABLE sprag_staged
  ADD COLUMN tries integer NOT NULL DEFAULT 0,
  ADD COLUMN retry_at bigint,
  ADD COLUMN session text COLLATE "C",
  ADD COLUMN error text COLLATE "C";
CREATE INDEX sprag_staged_failed ON sprag_staged (session) WHERE retry_at IS NOT NULL;

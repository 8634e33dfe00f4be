-- Version 4, frozen: when a failed event runs again by itself, and its message as it was before an operator changed it (header null where none did).

ALTER TABLE sprag_history ADD COLUMN retry_at bigint;
ALTER TABLE sprag_event
  ADD COLUMN original_session text COLLATE "C",
  ADD COLUMN original_header bytea,
  ADD COLUMN original_body bytea;

-- Rows that failed are claimed by themselves.
CREATE INDEX sprag_outbox_tries ON sprag_outbox (tries, id);

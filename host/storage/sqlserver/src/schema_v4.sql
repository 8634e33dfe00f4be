-- Version 4, frozen: when a failed event runs again by itself; its message as it was before an operator changed it (header null where none did); and since
-- when the message of a resolved event is kept, for the purge to find those whose time is over and no others.
--
-- kept_at: noted_at, where the outcome is final and a message is kept; else null.
--
-- A column at a time: some engines take no more.

ALTER TABLE #history ADD retry_at bigint NULL;
ALTER TABLE #event ADD original_session nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL;
ALTER TABLE #event ADD original_header varbinary(max) NULL;
ALTER TABLE #event ADD original_body varbinary(max) NULL;
ALTER TABLE #event ADD kept_at bigint NULL;
UPDATE #event SET kept_at = noted_at WHERE kept_header IS NOT NULL AND outcome IN ('completed', 'skipped', 'dead-lettered', 'unsupported');
CREATE INDEX event_kept ON #event (kept_at);
-- Rows that failed are claimed by themselves.
CREATE INDEX outbox_tries ON #outbox (tries, id);

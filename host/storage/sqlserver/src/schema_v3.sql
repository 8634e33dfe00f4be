-- Version 3, frozen: how long an attempt had waited, what its event came from, and what left with it.
--
-- A column at a time: some engines take no more.

ALTER TABLE #history ADD queued bigint NULL;
ALTER TABLE #history ADD cause nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL;
ALTER TABLE #history ADD published nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL;

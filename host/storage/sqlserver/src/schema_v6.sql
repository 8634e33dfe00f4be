-- Version 6: events' correlation ids.

ALTER TABLE #event ADD correlation_id nvarchar(max) COLLATE Latin1_General_100_BIN2 NULL;
ALTER TABLE #event ADD correlation_key binary(32) NULL;

-- The table stays locked until this transaction ends, so only a small one is indexed here. For a large one, hosts log
-- the statement at startup: not every edition can build an index online.
IF (SELECT COUNT(*) FROM (SELECT TOP (200000) hash FROM #event) AS e) < 200000
CREATE INDEX event_correlation ON #event (correlation_key, outcome, noted_at);

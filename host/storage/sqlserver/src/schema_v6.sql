-- Version 6: pauses. Their state keys stay, because hosts of earlier versions read those.

-- endpoint: the name in UTF-8, at most 780 bytes. content: who paused it, why and when, as JSON.
CREATE TABLE #pause (
  endpoint varbinary(800) NOT NULL PRIMARY KEY,
  content varbinary(max) NOT NULL
);
-- The hash is SHA-256 of U+0001 and "sprag". A key is "paused/" and the name, so key_start holds all of it.
INSERT INTO #pause (endpoint, content)
SELECT SUBSTRING(key_start, 8, 793), content FROM #state
WHERE endpoint_key = CAST(0xa39fbf2b02ef4ef12e697a550247de67316f86324631d000218a33e6384ae984 AS binary(32));

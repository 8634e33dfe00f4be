-- Version 8: pauses. Their state keys stay, because hosts of earlier versions read those.

-- endpoint: the name in UTF-8. value: who paused it, why and when, as JSON.
CREATE TABLE sprag_pause (
  endpoint bytea PRIMARY KEY,
  value bytea NOT NULL
);
INSERT INTO sprag_pause (endpoint, value)
SELECT substr(key, length('paused/') + 1), value FROM sprag_state WHERE endpoint = chr(1) || 'sprag';

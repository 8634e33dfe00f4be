// A copy of the PostgreSQL and SQLite statements in host/clients/once.sql, which explains them.
// A test compares the two.

export const postgresql = {
  create: [
    `\
CREATE TABLE IF NOT EXISTS sprag_markers (
  marker text COLLATE "C" PRIMARY KEY,
  session text,
  dispatched bigint NOT NULL,
  outcome text
)`,
    `\
CREATE INDEX IF NOT EXISTS sprag_markers_dispatched ON sprag_markers (dispatched)`,
    `\
CREATE TABLE IF NOT EXISTS sprag_fences (fence text COLLATE "C" PRIMARY KEY, dispatched bigint NOT NULL)`,
    `\
CREATE INDEX IF NOT EXISTS sprag_fences_dispatched ON sprag_fences (dispatched)`,
  ],
  begin: [
    `\
WITH saved AS MATERIALIZED (SELECT current_setting('lock_timeout') AS timeout),
limited AS MATERIALIZED (
  SELECT set_config('lock_timeout', '1s', true), set_config('sprag.marker', CAST(:marker AS text), true) AS claimed
  FROM saved
),
marked AS (
  INSERT INTO sprag_markers (marker, session, dispatched)
  SELECT CAST(:marker AS text), CAST(:session AS text), CAST(:dispatched AS bigint) FROM limited
  ON CONFLICT DO NOTHING RETURNING dispatched
),
fenced AS (
  INSERT INTO sprag_fences AS old (fence, dispatched)
  SELECT CAST(:fence AS text), dispatched FROM marked WHERE CAST(:fence AS text) IS NOT NULL
  ON CONFLICT (fence) DO UPDATE SET dispatched = excluded.dispatched WHERE old.dispatched <= excluded.dispatched
  RETURNING 1
),
decided AS MATERIALIZED (
  SELECT CASE
    WHEN EXISTS (SELECT FROM fenced) THEN 'new'
    WHEN NOT EXISTS (SELECT FROM marked) THEN 'repeat'
    WHEN CAST(:fence AS text) IS NULL THEN 'new'
    ELSE 'stale'
  END AS state
)
SELECT state, set_config('lock_timeout', timeout, true) AS restored FROM decided, saved`,
  ],
  read: [
    `\
SELECT outcome FROM sprag_markers WHERE marker = :marker`,
  ],
  finish: [
    `\
INSERT INTO sprag_markers AS old (marker, dispatched, outcome)
SELECT CAST(:marker AS text), CAST(:dispatched AS bigint), CAST(:outcome AS text)
WHERE CASE WHEN current_setting('sprag.marker', true) = CAST(:marker AS text) THEN true
  ELSE EXISTS (SELECT FROM sprag_markers WHERE marker = CAST(:marker AS text)) END
ON CONFLICT (marker) DO UPDATE SET outcome = excluded.outcome
WHERE old.dispatched = excluded.dispatched AND old.outcome IS NULL RETURNING 1 AS found`,
  ],
  strict: [
    `\
SELECT 1 AS found WHERE current_setting('transaction_isolation') IN ('repeatable read', 'serializable')`,
  ],
  relax: [
    `\
SET TRANSACTION ISOLATION LEVEL READ COMMITTED`,
  ],
  purge: [
    `\
DELETE FROM sprag_markers WHERE marker = ANY (ARRAY(
  SELECT marker FROM sprag_markers WHERE dispatched < CAST(:cutoff AS bigint)
  ORDER BY dispatched LIMIT 1000 FOR UPDATE SKIP LOCKED
)) RETURNING 1 AS found`,
    `\
DELETE FROM sprag_fences WHERE fence = ANY (ARRAY(
  SELECT fence FROM sprag_fences WHERE dispatched < CAST(:cutoff AS bigint)
  ORDER BY dispatched LIMIT 1000 FOR UPDATE SKIP LOCKED
)) RETURNING 1 AS found`,
  ],
  erase: [
    `\
UPDATE sprag_markers SET session = NULL, outcome = CASE
  WHEN substr(outcome, 3, 6) = 'digest' THEN substr(outcome, 1, 76) || '}' WHEN outcome IS NOT NULL THEN '{}' END
WHERE session = :session
  AND (outcome IS NULL OR substr(outcome, 3, 6) <> 'digest' OR substr(outcome, 12, 16) = :scope)
RETURNING 1 AS found`,
  ],
};

export const sqlite = {
  create: [
    `\
CREATE TABLE IF NOT EXISTS sprag_markers (
  marker TEXT NOT NULL PRIMARY KEY,
  session TEXT,
  dispatched BIGINT NOT NULL,
  outcome TEXT
)`,
    `\
CREATE INDEX IF NOT EXISTS sprag_markers_dispatched ON sprag_markers (dispatched)`,
    `\
CREATE TABLE IF NOT EXISTS sprag_fences (fence TEXT NOT NULL PRIMARY KEY, dispatched BIGINT NOT NULL)`,
    `\
CREATE INDEX IF NOT EXISTS sprag_fences_dispatched ON sprag_fences (dispatched)`,
  ],
  mark: [
    `\
INSERT INTO sprag_markers (marker, session, dispatched) VALUES (:marker, :session, :dispatched)
ON CONFLICT DO NOTHING RETURNING 1 AS found`,
  ],
  fence: [
    `\
INSERT INTO sprag_fences (fence, dispatched) VALUES (:fence, :dispatched)
ON CONFLICT (fence) DO UPDATE SET dispatched = excluded.dispatched WHERE sprag_fences.dispatched <= excluded.dispatched
RETURNING 1 AS found`,
  ],
  read: [
    `\
SELECT outcome FROM sprag_markers WHERE marker = :marker`,
  ],
  finish: [
    `\
UPDATE sprag_markers SET outcome = :outcome
WHERE marker = :marker AND dispatched = :dispatched AND outcome IS NULL RETURNING 1 AS found`,
  ],
  purge: [
    `\
DELETE FROM sprag_markers WHERE marker IN (SELECT marker FROM sprag_markers WHERE dispatched < :cutoff LIMIT 1000)
RETURNING 1 AS found`,
    `\
DELETE FROM sprag_fences WHERE fence IN (SELECT fence FROM sprag_fences WHERE dispatched < :cutoff LIMIT 1000)
RETURNING 1 AS found`,
  ],
  erase: [
    `\
UPDATE sprag_markers SET session = NULL, outcome = CASE
  WHEN substr(outcome, 3, 6) = 'digest' THEN substr(outcome, 1, 76) || '}' WHEN outcome IS NOT NULL THEN '{}' END
WHERE session = :session
  AND (outcome IS NULL OR substr(outcome, 3, 6) <> 'digest' OR substr(outcome, 12, 16) = :scope)
RETURNING 1 AS found`,
  ],
};

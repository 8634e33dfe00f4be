-- The statements of `once`, for the TypeScript, Python and .NET libraries. A heading `-- [DIALECT NAME]` begins one
-- statement; a name that is repeated has several, in order. Each library binds the `:parameters` in its driver's way.
--
--   :marker      The request's `spragkey`: 64 lower-case hexadecimal digits, so that no collation can confuse two.
--   :fence       The SHA-256 of the UTF-8 of `spragendpoint`, a line feed and `spragsession`, in the same form.
--                Null without a session.
--   :session     `spragsession` without NUL characters, or null. Only an erasure reads it.
--   :dispatched  The request's `spragdispatched`, as a 64-bit integer.
--   :outcome     A JSON object that begins with exactly `{"digest":"` and the request's `spragdigest`. Any of `reply`,
--                `publish`, `timers` and `handoff` follow, as the job has added them. Release 0.6.0 wrote no digest.
--   :cutoff      `:dispatched` less the retention, or the run's `keep_since_ms` if that is earlier.
--   :scope       An erasure's `scope`: the first 16 digits of every digest of its endpoint.
--
-- `begin` returns `new`, `repeat` or `stale`. SQLite has `mark` and `fence` in its place: no row from the first means
-- `repeat`, and no row from the second `stale`. `finish` returns no row if the job has ended its transaction. `purge`
-- returns a row for each that it has deleted, and deletes at most 1,000. `erase` returns a row for each marker that it
-- has emptied. Such a marker keeps its digest, so that it still recognises a repeat.

-- [postgresql create]
CREATE TABLE IF NOT EXISTS sprag_markers (
  marker text COLLATE "C" PRIMARY KEY,
  session text,
  dispatched bigint NOT NULL,
  outcome text
);

-- [postgresql create]
CREATE INDEX IF NOT EXISTS sprag_markers_dispatched ON sprag_markers (dispatched);

-- [postgresql create]
CREATE TABLE IF NOT EXISTS sprag_fences (fence text COLLATE "C" PRIMARY KEY, dispatched bigint NOT NULL);

-- [postgresql create]
CREATE INDEX IF NOT EXISTS sprag_fences_dispatched ON sprag_fences (dispatched);

-- Each part reads the one before it, which fixes their order. The last restores the application's lock timeout.
-- [postgresql begin]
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
SELECT state, set_config('lock_timeout', timeout, true) AS restored FROM decided, saved;

-- [postgresql read]
SELECT outcome FROM sprag_markers WHERE marker = :marker;

-- At SERIALIZABLE, an UPDATE would lock an index page, or all of a small table, and so conflict with unrelated jobs.
-- ON CONFLICT finds the marker without such a lock. The setting lasts as long as the transaction of `begin`, so the
-- table is read only if the job has ended that.
-- [postgresql finish]
INSERT INTO sprag_markers AS old (marker, dispatched, outcome)
SELECT CAST(:marker AS text), CAST(:dispatched AS bigint), CAST(:outcome AS text)
WHERE CASE WHEN current_setting('sprag.marker', true) = CAST(:marker AS text) THEN true
  ELSE EXISTS (SELECT FROM sprag_markers WHERE marker = CAST(:marker AS text)) END
ON CONFLICT (marker) DO UPDATE SET outcome = excluded.outcome
WHERE old.dispatched = excluded.dispatched AND old.outcome IS NULL RETURNING 1 AS found;

-- A row means that the job's transaction must not purge: it would conflict with other jobs' markers and purges. Purge
-- after its commit instead, in a transaction that begins with `relax`.
-- [postgresql strict]
SELECT 1 AS found WHERE current_setting('transaction_isolation') IN ('repeatable read', 'serializable');

-- [postgresql relax]
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;

-- [postgresql purge]
DELETE FROM sprag_markers WHERE marker = ANY (ARRAY(
  SELECT marker FROM sprag_markers WHERE dispatched < CAST(:cutoff AS bigint)
  ORDER BY dispatched LIMIT 1000 FOR UPDATE SKIP LOCKED
)) RETURNING 1 AS found;

-- [postgresql purge]
DELETE FROM sprag_fences WHERE fence = ANY (ARRAY(
  SELECT fence FROM sprag_fences WHERE dispatched < CAST(:cutoff AS bigint)
  ORDER BY dispatched LIMIT 1000 FOR UPDATE SKIP LOCKED
)) RETURNING 1 AS found;

-- [postgresql erase]
UPDATE sprag_markers SET session = NULL, outcome = CASE
  WHEN substr(outcome, 3, 6) = 'digest' THEN substr(outcome, 1, 76) || '}' WHEN outcome IS NOT NULL THEN '{}' END
WHERE session = :session
  AND (outcome IS NULL OR substr(outcome, 3, 6) <> 'digest' OR substr(outcome, 12, 16) = :scope)
RETURNING 1 AS found;

-- [sqlite create]
CREATE TABLE IF NOT EXISTS sprag_markers (
  marker TEXT NOT NULL PRIMARY KEY,
  session TEXT,
  dispatched BIGINT NOT NULL,
  outcome TEXT
);

-- [sqlite create]
CREATE INDEX IF NOT EXISTS sprag_markers_dispatched ON sprag_markers (dispatched);

-- [sqlite create]
CREATE TABLE IF NOT EXISTS sprag_fences (fence TEXT NOT NULL PRIMARY KEY, dispatched BIGINT NOT NULL);

-- [sqlite create]
CREATE INDEX IF NOT EXISTS sprag_fences_dispatched ON sprag_fences (dispatched);

-- [sqlite mark]
INSERT INTO sprag_markers (marker, session, dispatched) VALUES (:marker, :session, :dispatched)
ON CONFLICT DO NOTHING RETURNING 1 AS found;

-- [sqlite fence]
INSERT INTO sprag_fences (fence, dispatched) VALUES (:fence, :dispatched)
ON CONFLICT (fence) DO UPDATE SET dispatched = excluded.dispatched WHERE sprag_fences.dispatched <= excluded.dispatched
RETURNING 1 AS found;

-- [sqlite read]
SELECT outcome FROM sprag_markers WHERE marker = :marker;

-- [sqlite finish]
UPDATE sprag_markers SET outcome = :outcome
WHERE marker = :marker AND dispatched = :dispatched AND outcome IS NULL RETURNING 1 AS found;

-- [sqlite purge]
DELETE FROM sprag_markers WHERE marker IN (SELECT marker FROM sprag_markers WHERE dispatched < :cutoff LIMIT 1000)
RETURNING 1 AS found;

-- [sqlite purge]
DELETE FROM sprag_fences WHERE fence IN (SELECT fence FROM sprag_fences WHERE dispatched < :cutoff LIMIT 1000)
RETURNING 1 AS found;

-- [sqlite erase]
UPDATE sprag_markers SET session = NULL, outcome = CASE
  WHEN substr(outcome, 3, 6) = 'digest' THEN substr(outcome, 1, 76) || '}' WHEN outcome IS NOT NULL THEN '{}' END
WHERE session = :session
  AND (outcome IS NULL OR substr(outcome, 3, 6) <> 'digest' OR substr(outcome, 12, 16) = :scope)
RETURNING 1 AS found;

-- [sqlserver create]
IF OBJECT_ID('sprag_markers') IS NULL CREATE TABLE sprag_markers (
  marker char(64) COLLATE Latin1_General_100_BIN2 NOT NULL PRIMARY KEY,
  session nvarchar(max) COLLATE Latin1_General_100_BIN2,
  dispatched bigint NOT NULL INDEX sprag_markers_dispatched,
  outcome nvarchar(max)
);

-- [sqlserver create]
IF OBJECT_ID('sprag_fences') IS NULL CREATE TABLE sprag_fences (
  fence char(64) COLLATE Latin1_General_100_BIN2 NOT NULL PRIMARY KEY,
  dispatched bigint NOT NULL INDEX sprag_fences_dispatched
);

-- A command with parameters runs in sp_executesql, so its settings end with it. MERGE would need HOLDLOCK, whose range
-- locks would hold up other sessions for as long as the job runs. READCOMMITTEDLOCK avoids those locks at SERIALIZABLE,
-- the default level of a TransactionScope. Error 2627 is a violation of the primary key.
-- [sqlserver begin]
SET LOCK_TIMEOUT 1000;
SET XACT_ABORT OFF;
DECLARE @state varchar(6) = 'new';
BEGIN TRY
  INSERT INTO sprag_markers (marker, session, dispatched) VALUES (:marker, :session, :dispatched);
END TRY
BEGIN CATCH
  IF ERROR_NUMBER() <> 2627 THROW;
  SET @state = 'repeat';
END CATCH;
IF @state = 'new' AND :fence IS NOT NULL
BEGIN
  UPDATE sprag_fences WITH (READCOMMITTEDLOCK) SET dispatched = :dispatched
  WHERE fence = CAST(:fence AS char(64)) AND dispatched <= :dispatched;
  IF @@ROWCOUNT = 0
  BEGIN TRY
    INSERT INTO sprag_fences (fence, dispatched) VALUES (:fence, :dispatched);
  END TRY
  BEGIN CATCH
    IF ERROR_NUMBER() <> 2627 THROW;
    SET @state = 'stale';
  END CATCH;
END;
SELECT @state AS state;

-- [sqlserver read]
SELECT outcome FROM sprag_markers WHERE marker = CAST(:marker AS char(64));

-- [sqlserver finish]
UPDATE sprag_markers SET outcome = :outcome OUTPUT 1 AS found
WHERE marker = CAST(:marker AS char(64)) AND dispatched = :dispatched AND outcome IS NULL;

-- READPAST is an error at SERIALIZABLE. READCOMMITTEDLOCK overrides that level, but UPDLOCK would cancel it.
-- [sqlserver purge]
DELETE TOP (1000) FROM sprag_markers WITH (READCOMMITTEDLOCK, READPAST) OUTPUT 1 AS found WHERE dispatched < :cutoff;

-- [sqlserver purge]
DELETE TOP (1000) FROM sprag_fences WITH (READCOMMITTEDLOCK, READPAST) OUTPUT 1 AS found WHERE dispatched < :cutoff;

-- [sqlserver erase]
UPDATE sprag_markers SET session = NULL, outcome = CASE
  WHEN SUBSTRING(outcome, 3, 6) = 'digest' THEN SUBSTRING(outcome, 1, 76) + '}' WHEN outcome IS NOT NULL THEN '{}' END
OUTPUT 1 AS found
WHERE session = :session
  AND (outcome IS NULL OR SUBSTRING(outcome, 3, 6) <> 'digest' OR SUBSTRING(outcome, 12, 16) = :scope);

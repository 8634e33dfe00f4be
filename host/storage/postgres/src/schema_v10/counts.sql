-- Stored counts of failure groups and blocked sessions; see failures/fold.rs.

-- The events that have changed since the last fold. Each transaction has rows of its own, so none waits for another.
CREATE TABLE sprag_failure_change (
  event bytea NOT NULL,
  transaction_id bigint NOT NULL DEFAULT txid_current(),
  PRIMARY KEY (event, transaction_id)
) WITH (vacuum_truncate = false);

-- Each event as it was counted. key: its group, if any. blocks: a hash of the session that it blocks, if any.
CREATE TABLE sprag_failure (
  event bytea PRIMARY KEY,
  endpoint text COLLATE "C" NOT NULL,
  outcome text COLLATE "C" NOT NULL,
  at bigint NOT NULL,
  digest bytea,
  key text COLLATE "C",
  blocks bytea
) WITH (autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX sprag_failure_age ON sprag_failure (key, outcome, at DESC, event) WHERE key IS NOT NULL;
CREATE INDEX sprag_failure_digest ON sprag_failure (key, outcome, digest) WHERE digest IS NOT NULL;
CREATE INDEX sprag_failure_blocks ON sprag_failure (blocks) WHERE blocks IS NOT NULL;

CREATE TABLE sprag_failure_group (
  key text COLLATE "C" PRIMARY KEY,
  endpoint text COLLATE "C" NOT NULL,
  event_type text COLLATE "C" NOT NULL,
  failed bigint NOT NULL,
  dead_lettered bigint NOT NULL,
  unsupported bigint NOT NULL
);
-- The orders of the list of groups and of the overview, which leaves out dead letters.
CREATE INDEX sprag_failure_group_size ON sprag_failure_group ((failed + dead_lettered + unsupported) DESC, key);
CREATE INDEX sprag_failure_group_open ON sprag_failure_group ((failed + unsupported) DESC, key);

CREATE TABLE sprag_blocked_count (
  endpoint text COLLATE "C" PRIMARY KEY,
  sessions bigint NOT NULL
);

-- Events of this outcome that last changed before this time have yet to be counted.
CREATE TABLE sprag_failure_backfill (
  outcome text COLLATE "C" PRIMARY KEY,
  before bigint NOT NULL DEFAULT 9223372036854775807
);

CREATE FUNCTION sprag_note_failure() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
  INSERT INTO sprag_failure_change (event) VALUES (coalesce(NEW.hash, OLD.hash)) ON CONFLICT DO NOTHING;
  RETURN NULL;
END $$;
-- The server parses a condition for every statement, and an array constant is its shortest form.
CREATE TRIGGER sprag_failure_inserted AFTER INSERT ON sprag_event FOR EACH ROW
WHEN (NEW.outcome = ANY ('{failed,dead-lettered,unsupported,handoff}')) EXECUTE FUNCTION sprag_note_failure();
CREATE TRIGGER sprag_failure_updated
AFTER UPDATE OF session, event_type, outcome, error_kind, error_text, digest, at ON sprag_event FOR EACH ROW
WHEN (ARRAY[OLD.outcome, NEW.outcome] && '{failed,dead-lettered,unsupported,handoff}')
EXECUTE FUNCTION sprag_note_failure();
CREATE TRIGGER sprag_failure_deleted AFTER DELETE ON sprag_event FOR EACH ROW
WHEN (OLD.outcome = ANY ('{failed,dead-lettered,unsupported,handoff}')) EXECUTE FUNCTION sprag_note_failure();

INSERT INTO sprag_failure_backfill (outcome) SELECT unnest('{failed,dead-lettered,unsupported,handoff}'::text[])
WHERE pg_relation_size('sprag_event') > 0;


-- name:    in lower case, because names compare without case.
-- version: of the declaration that last changed the entity. The highest is the catalog's version.
-- spec:    all settings, as JSON. The columns after it repeat those that SQL statements need.
CREATE TABLE sprag_entity (
  id integer PRIMARY KEY,
  name text COLLATE "C" NOT NULL UNIQUE,
  version bigint NOT NULL,
  spec text COLLATE "C" NOT NULL,
  declared_name text COLLATE "C" NOT NULL UNIQUE,
  topic integer,
  accepts_sends boolean NOT NULL,
  requires_session boolean NOT NULL,
  max_message_size bigint NOT NULL,
  max_size bigint,
  forwards boolean NOT NULL
);
CREATE INDEX sprag_entity_version ON sprag_entity (version);

-- Duplicate detection: the message ids that an entity has accepted, and the number of the first copy.
CREATE TABLE sprag_seen (
  id_hash bytea PRIMARY KEY,
  seq bigint NOT NULL,
  expires_at bigint NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.05, vacuum_truncate = false);
CREATE INDEX sprag_seen_expiry ON sprag_seen (expires_at);

-- Messages from sprag_send that no host has routed yet. Staging keeps lane locks out of producers' transactions.
CREATE TABLE sprag_staged (
  id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  entity integer NOT NULL,
  header text COLLATE "C" NOT NULL,
  body bytea
) WITH (autovacuum_vacuum_scale_factor = 0.02, vacuum_truncate = false);

-- Hosts route without reading first. This raises SP002 if a declaration has replaced their catalog, or if a message
-- would overtake one in the outbox. Declarations take the advisory lock exclusively.
CREATE FUNCTION sprag_check_routes(known_version bigint, outbox_lanes bytea[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM pg_advisory_xact_lock_shared('sprag_entity'::regclass::integer, 0);
  IF known_version < (SELECT version FROM sprag_entity ORDER BY version DESC LIMIT 1) THEN
    PERFORM sprag_raise('SP002', 'entities were redeclared; the host will retry');
  END IF;
  IF outbox_lanes <> '{}' THEN
    PERFORM sprag_raise('SP002', 'an earlier message is in the outbox; the host will retry')
    FROM unnest(outbox_lanes) AS q(lane), LATERAL (SELECT FROM sprag_outbox WHERE lane = q.lane LIMIT 1) o;
  END IF;
END $$;

-- Numbers a list of routing entries, with 0 for the copies of a duplicate. An entry with a window checks an id and
-- covers the next `span` entries. Its number is that of the first copy, whether that was stored earlier or follows.
CREATE FUNCTION sprag_number(hashes bytea[], windows bigint[], spans bigint[]) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
  entry record;
  numbers bigint[] := array_fill(0::bigint, ARRAY[cardinality(spans)]);
  pending bigint;
  skip_to bigint := 0;
  clock bigint := extract(epoch FROM clock_timestamp()) * 1000;
BEGIN
  IF 0 = ALL (spans) THEN
    RETURN ARRAY(SELECT nextval('sprag_sequence') FROM unnest((SELECT spans)));
  END IF;
  FOR entry IN SELECT * FROM unnest(hashes, windows, spans) WITH ORDINALITY AS e(hash, duration, span, n) LOOP
    CONTINUE WHEN entry.n <= skip_to;
    pending := coalesce(pending, nextval('sprag_sequence'));
    numbers[entry.n] := pending;
    IF entry.duration IS NOT NULL THEN
      INSERT INTO sprag_seen AS s VALUES (entry.hash, pending, clock + entry.duration)
      ON CONFLICT (id_hash) DO UPDATE SET seq = EXCLUDED.seq, expires_at = EXCLUDED.expires_at WHERE s.expires_at < clock;
      CONTINUE WHEN FOUND;
      numbers[entry.n] := (SELECT seq FROM sprag_seen WHERE id_hash = entry.hash);
      skip_to := entry.n + entry.span;
    END IF;
    pending := NULL;
  END LOOP;
  RETURN numbers;
END $$;

-- Keeps sequences ahead of the stored rows. Logical replication copies rows but no sequence values, and numbers that
-- start again would collide with stored ones, or sort before them.
--
-- The checks compare rows with the sequence in one statement. Its snapshot is older than the value that it reads, so a
-- concurrent insert cannot look like a sequence that is behind. Functions that run with their owner's permissions
-- qualify all names, as sprag_send does.
DO $create$ BEGIN EXECUTE replace($functions$

-- Advances each sequence that is behind, and returns its name. Needs no permission, because it changes nothing else.
CREATE FUNCTION @schema@.sprag_advance_sequences() RETURNS SETOF text LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET enable_seqscan = on SET jit = off AS $body$
DECLARE
  -- Also skips the numbers of rows that are uncommitted, not sampled, or deleted but still remembered by a host.
  gap CONSTANT bigint := 1000000;
  item record;
  highest bigint;
  drawn bigint;
BEGIN
  FOR item IN SELECT coalesce(name, pg_get_serial_sequence(source, field)) AS name, field,
    coalesce(query, source) AS source FROM (VALUES
    ($$@schema@.sprag_sequence$$, NULL, 'seq', $$(
      SELECT (SELECT max(seq) FROM @schema@.sprag_message WHERE entity = e.id AND part = p::smallint) AS seq
      FROM @schema@.sprag_entity e, generate_series(0, 4) AS p UNION ALL SELECT max(head) FROM @schema@.sprag_lane)$$),
    (NULL, $$@schema@.sprag_staged$$, 'id', NULL),
    (NULL, $$@schema@.sprag_outbox$$, 'id', NULL),
    (NULL, $$@schema@.sprag_audit$$, 'id', NULL),
    (NULL, $$@schema@.sprag_action$$, 'id', NULL),
    -- The largest table has no index on its numbers. Events are hashes, so these rows are a random sample.
    (NULL, $$@schema@.sprag_history$$, 'n', $$(SELECT n FROM @schema@.sprag_history ORDER BY event LIMIT 10000)$$),
    ($$@schema@.sprag_version$$, $$@schema@.sprag_state$$, 'version', NULL)
  ) AS s(name, source, field, query) LOOP
    EXECUTE format('SELECT max(%I) FROM %s AS s', item.field, item.source) INTO highest;
    BEGIN
      PERFORM pg_advisory_xact_lock(item.name::regclass::integer, 0);
      EXECUTE format('SELECT last_value - (NOT is_called)::integer FROM %s', item.name) INTO drawn;
      IF drawn < highest THEN
        PERFORM setval(item.name, highest + gap);
        RAISE LOG 'sprag: advanced sequence %, which was at %, past the stored number %', item.name, drawn, highest;
        RETURN NEXT item.name;
      END IF;
      -- Rolling this block back frees the lock before the caller's transaction ends. It does not undo setval.
      RAISE SQLSTATE 'SP000';
    EXCEPTION WHEN SQLSTATE 'SP000' THEN NULL;
    END;
  END LOOP;
END $body$;

-- Precedes drawing numbers for messages of these entities and lanes.
CREATE FUNCTION @schema@.sprag_check_sequence(entities integer[], lanes bytea[]) RETURNS void LANGUAGE plpgsql AS $body$
BEGIN
  PERFORM FROM (SELECT coalesce(pg_sequence_last_value('sprag_sequence'), 0) AS drawn OFFSET 0) s
  WHERE EXISTS (
    SELECT FROM unnest((SELECT lanes)) AS q(lane), LATERAL (SELECT head FROM sprag_lane WHERE lane = q.lane LIMIT 1) l
    WHERE l.head > drawn
  ) OR EXISTS (
    SELECT FROM (SELECT DISTINCT unnest((SELECT entities))) AS q(entity), unnest('{0,1,2,3,4}'::smallint[]) AS p(part),
    LATERAL (SELECT FROM sprag_message WHERE entity = q.entity AND part = p.part AND seq > drawn ORDER BY seq LIMIT 1) m
  );
  IF FOUND THEN
    PERFORM sprag_advance_sequences();
  END IF;
END $body$;

-- Precedes inserts into a table with an identity column. The argument is the column's name.
CREATE FUNCTION @schema@.sprag_check_identity() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $body$
DECLARE
  counter CONSTANT regclass := pg_get_serial_sequence(TG_RELID::regclass::text, TG_ARGV[0]);
BEGIN
  -- Reading the table makes concurrent serializable callers of sprag_send abort each other, so they check only a
  -- sequence that is unused, as after a copy or a restart.
  IF current_setting('transaction_isolation') = 'serializable' AND pg_sequence_last_value(counter) IS NOT NULL THEN
    RETURN NULL;
  END IF;
  CASE TG_TABLE_NAME
    WHEN 'sprag_staged' THEN PERFORM FROM @schema@.sprag_staged
      WHERE id > (SELECT coalesce(pg_sequence_last_value(counter), 0)) ORDER BY id LIMIT 1;
    WHEN 'sprag_outbox' THEN PERFORM FROM @schema@.sprag_outbox
      WHERE id > (SELECT coalesce(pg_sequence_last_value(counter), 0)) ORDER BY id LIMIT 1;
    WHEN 'sprag_audit' THEN PERFORM FROM @schema@.sprag_audit
      WHERE id > (SELECT coalesce(pg_sequence_last_value(counter), 0)) ORDER BY id LIMIT 1;
    WHEN 'sprag_action' THEN PERFORM FROM @schema@.sprag_action
      WHERE id > (SELECT coalesce(pg_sequence_last_value(counter), 0)) ORDER BY id LIMIT 1;
    WHEN 'sprag_history' THEN PERFORM FROM (SELECT n FROM @schema@.sprag_history ORDER BY event LIMIT 1) h
      WHERE n > coalesce(pg_sequence_last_value(counter), 0);
  END CASE;
  IF FOUND THEN
    PERFORM @schema@.sprag_advance_sequences();
  END IF;
  RETURN NULL;
END $body$;

$functions$, '@schema@', (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'sprag_entity'::regclass));
END $create$;

-- In the order in which a commit writes the tables, so that the migration does not deadlock with one.
CREATE TRIGGER check_identity BEFORE INSERT ON sprag_staged EXECUTE FUNCTION sprag_check_identity('id');
CREATE TRIGGER check_identity BEFORE INSERT ON sprag_audit EXECUTE FUNCTION sprag_check_identity('id');
CREATE TRIGGER check_identity BEFORE INSERT ON sprag_history EXECUTE FUNCTION sprag_check_identity('n');
CREATE TRIGGER check_identity BEFORE INSERT ON sprag_outbox EXECUTE FUNCTION sprag_check_identity('id');
CREATE TRIGGER check_identity BEFORE INSERT ON sprag_action EXECUTE FUNCTION sprag_check_identity('id');


-- A connection counts in a new row of sprag_depth every second, and upkeep folds these rows. Under an open snapshot,
-- each update of a row reads all its earlier versions. The keys are above Linux's process ids.
CREATE OR REPLACE FUNCTION sprag_count() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
  slot CONSTANT integer :=
    hashtext(pg_backend_pid() || ' ' || date_part('epoch', now())::bigint) & 1073741823 | 1073741824;
BEGIN
  INSERT INTO sprag_depth AS d
  SELECT entity, part, slot, count(*) * TG_ARGV[0]::integer, sum(size) * TG_ARGV[0]::integer
  FROM changed GROUP BY entity, part
  ON CONFLICT (entity, part, backend)
  DO UPDATE SET messages = d.messages + EXCLUDED.messages, bytes = d.bytes + EXCLUDED.bytes;
  RETURN NULL;
END $$;

-- As in sequences.sql, but reads each lane in the way of `select_lane!` in engine/lane.rs.
CREATE OR REPLACE FUNCTION sprag_check_sequence(entities integer[], lanes bytea[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM FROM (SELECT coalesce(pg_sequence_last_value('sprag_sequence'), 0) AS drawn OFFSET 0) s
  WHERE EXISTS (
    SELECT FROM unnest((SELECT lanes)) AS q(lane),
    LATERAL (SELECT head FROM sprag_lane WHERE lane BETWEEN q.lane AND q.lane ORDER BY lane DESC LIMIT 1) l
    WHERE l.head > drawn
  ) OR EXISTS (
    SELECT FROM (SELECT DISTINCT unnest((SELECT entities))) AS q(entity), unnest('{0,1,2,3,4}'::smallint[]) AS p(part),
    LATERAL (SELECT FROM sprag_message WHERE entity = q.entity AND part = p.part AND seq > drawn ORDER BY seq LIMIT 1) m
  );
  IF FOUND THEN
    PERFORM sprag_advance_sequences();
  END IF;
END $$;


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

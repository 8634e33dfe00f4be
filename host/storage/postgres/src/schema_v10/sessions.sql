-- The owner of a call record, as a JSON string: its session if it names one, and otherwise its fingerprint. A host
-- inserts it with the record, and a trigger keeps it right when any release updates the record. The records that older
-- hosts or `sprag move` insert have none until call_owners.rs backfills it.
--
-- An index on an expression of the value would prevent heap-only updates of all state keys.
ALTER TABLE sprag_state ADD COLUMN call_owner bytea;

CREATE FUNCTION sprag_set_call_owner() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
  head CONSTANT bytea := substr(NEW.value, 1, greatest(position(',"progress":' IN NEW.value) - 1, 0));
  session_at CONSTANT integer := position(',"session":' IN head);
BEGIN
  NEW.call_owner := CASE session_at WHEN 0 THEN substr(head, 16, 18) ELSE substr(head, session_at + 11, 256) END;
  RETURN NEW;
END $$;
CREATE TRIGGER call_owner BEFORE UPDATE ON sprag_state FOR EACH ROW
  WHEN (NEW.call_owner IS NOT NULL) EXECUTE FUNCTION sprag_set_call_owner();

-- The owner of a call record, as a JSON string: its session if it names one, and otherwise its fingerprint. A trigger
-- sets it, so that it is also right for the writes of older hosts. Records from before this version have none.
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
CREATE TRIGGER call_owner BEFORE INSERT OR UPDATE OF value ON sprag_state FOR EACH ROW
  WHEN (NEW.key > '$sprag/call/' AND NEW.key < '$sprag/call/g') EXECUTE FUNCTION sprag_set_call_owner();

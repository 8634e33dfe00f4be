-- Version 6, with the scripts in engine/: history is deleted by a trigger.
--
-- The foreign key ran a query and locked the event for every inserted line. Writers already hold that lock, because
-- they upsert the event first.
ALTER TABLE sprag_history DROP CONSTRAINT IF EXISTS sprag_history_event_fkey;

CREATE FUNCTION sprag_delete_history() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
  DELETE FROM sprag_history WHERE event = ANY (ARRAY(SELECT hash FROM deleted));
  RETURN NULL;
END $$;
CREATE TRIGGER deleted AFTER DELETE ON sprag_event REFERENCING OLD TABLE deleted EXECUTE FUNCTION sprag_delete_history();

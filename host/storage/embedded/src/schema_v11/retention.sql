-- Indexes that let each purge read only the rows that it deletes.

-- Only purges repeat this condition, so the planner cannot prefer the index in other queries.
CREATE INDEX sprag_event_purge ON event (endpoint, outcome, at) WHERE outcome <> 0;
CREATE INDEX sprag_lease_expiry ON sprag_lease (endpoint, expires_at) WHERE expires_at IS NOT NULL;

-- The resolved events that have a stored message. An index cannot span `event` and `kept`, so triggers keep this table.
CREATE TABLE sprag_resolved_body (
  event INTEGER PRIMARY KEY, endpoint INTEGER NOT NULL, outcome INTEGER NOT NULL, at INTEGER NOT NULL
);
INSERT INTO sprag_resolved_body
  SELECT e.id, e.endpoint, e.outcome, e.at FROM kept k CROSS JOIN event e ON e.id = k.event
  WHERE e.outcome IN (1, 4, 5);
CREATE INDEX sprag_resolved_body_age ON sprag_resolved_body (endpoint, outcome, at);

CREATE TRIGGER sprag_body_inserted AFTER INSERT ON kept BEGIN
  INSERT OR FAIL INTO sprag_resolved_body
    SELECT id, endpoint, outcome, at FROM event WHERE id = new.event AND outcome IN (1, 4, 5);
END;
CREATE TRIGGER sprag_body_deleted AFTER DELETE ON kept BEGIN
  DELETE FROM sprag_resolved_body WHERE event = old.event;
END;
CREATE TRIGGER sprag_body_event_changed AFTER UPDATE OF outcome, at ON event
WHEN EXISTS (SELECT 1 FROM kept WHERE event = new.id) BEGIN
  DELETE FROM sprag_resolved_body WHERE event = new.id;
  INSERT OR FAIL INTO sprag_resolved_body
    SELECT new.id, new.endpoint, new.outcome, new.at WHERE new.outcome IN (1, 4, 5);
END;

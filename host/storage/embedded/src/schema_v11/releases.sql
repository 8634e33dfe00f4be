-- The compressed parts of handlers' components. The table has row ids, so a lookup reads no other part.
CREATE TABLE sprag_component (
  id TEXT NOT NULL, part INTEGER NOT NULL, content BLOB NOT NULL
);
CREATE UNIQUE INDEX sprag_component_part ON sprag_component (id, part);

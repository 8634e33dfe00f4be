-- The parts of handlers' components. Hosts compress them, so the server need not try.
CREATE TABLE sprag_component (
  id text COLLATE "C" NOT NULL,
  part bigint NOT NULL,
  content bytea NOT NULL,
  PRIMARY KEY (id, part)
);
ALTER TABLE sprag_component ALTER COLUMN content SET STORAGE EXTERNAL;

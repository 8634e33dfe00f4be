-- Version 6: the queues of the PostgreSQL engine. They stay empty where the database is only a store.

CREATE SEQUENCE sprag_sequence;

-- A lane is the unit that a host claims: a session, or one message of an entity without sessions. The row exists while
-- the lane has a holder, state, or active or parked messages. Changing those messages requires the row's lock.
--
-- token:        the fencing token of the current claim.
-- ready_at:     with a token, the end of the lease. Without, when the lane may be claimed; null if it has no work.
-- head:         no active message has a lower number, so scans skip the index entries of deleted rows.
-- single_until: after an expired lease, messages up to this number are fetched singly, to find one that crashes hosts.
CREATE TABLE sprag_lane (
  lane bytea PRIMARY KEY,
  entity integer NOT NULL,
  token bigint,
  ready_at bigint,
  head bigint NOT NULL DEFAULT nextval('sprag_sequence'),
  single_until bigint NOT NULL DEFAULT 0,
  state bytea
) WITH (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.02, vacuum_truncate = false);
CREATE INDEX sprag_lane_ready ON sprag_lane (entity, ready_at, head, lane) WHERE token IS NULL AND ready_at IS NOT NULL;
CREATE INDEX sprag_lane_held ON sprag_lane (entity, ready_at) WHERE token IS NOT NULL;

-- part:       0 active, 1 scheduled, 2 parked, 3 dead letter, 4 transfer dead letter.
-- seq:        drawn under the lane's lock, so that it follows commit order within a lane.
-- deliveries: those that were abandoned or whose lease expired.
-- id_hash:    only for the messages that are looked up by id: scheduled ones and the host's own.
CREATE TABLE sprag_message (
  entity integer NOT NULL,
  part smallint NOT NULL,
  id_assigned boolean NOT NULL,
  seq bigint NOT NULL DEFAULT nextval('sprag_sequence'),
  enqueued_at bigint NOT NULL,
  size bigint NOT NULL,
  deliveries bigint NOT NULL DEFAULT 0,
  due_at bigint,
  expires_at bigint,
  moved_at bigint,
  parked_as bigint,
  lane bytea NOT NULL,
  id_hash bytea,
  session text COLLATE "C",
  reason text COLLATE "C",
  description text COLLATE "C",
  header bytea NOT NULL,
  body bytea NOT NULL,
  PRIMARY KEY (entity, part, seq)
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_insert_scale_factor = 0.05, vacuum_truncate = false);
CREATE INDEX sprag_message_active ON sprag_message (lane, seq) WHERE part = 0;
CREATE INDEX sprag_message_parked ON sprag_message (lane, parked_as, seq) WHERE part = 2;
CREATE INDEX sprag_message_due ON sprag_message (due_at, seq) WHERE part = 1;
CREATE INDEX sprag_message_expiry ON sprag_message (expires_at) WHERE part IN (0, 2) AND expires_at IS NOT NULL;
CREATE INDEX sprag_message_id ON sprag_message (id_hash) WHERE id_hash IS NOT NULL;

-- The sum over `backend` is the size of a part. Each connection has its own rows, so counting never waits for a lock.
CREATE TABLE sprag_depth (
  entity integer NOT NULL,
  part smallint NOT NULL,
  backend integer NOT NULL,
  messages bigint NOT NULL,
  bytes bigint NOT NULL,
  PRIMARY KEY (entity, part, backend)
) WITH (fillfactor = 20, vacuum_truncate = false);

CREATE FUNCTION sprag_count() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
  INSERT INTO sprag_depth AS d
  SELECT entity, part, pg_backend_pid(), count(*) * TG_ARGV[0]::integer, sum(size) * TG_ARGV[0]::integer
  FROM changed GROUP BY entity, part
  ON CONFLICT (entity, part, backend)
  DO UPDATE SET messages = d.messages + EXCLUDED.messages, bytes = d.bytes + EXCLUDED.bytes;
  RETURN NULL;
END $$;
CREATE TRIGGER inserted AFTER INSERT ON sprag_message REFERENCING NEW TABLE changed EXECUTE FUNCTION sprag_count('1');
CREATE TRIGGER deleted AFTER DELETE ON sprag_message REFERENCING OLD TABLE changed EXECUTE FUNCTION sprag_count('-1');
CREATE TRIGGER moved_to AFTER UPDATE ON sprag_message REFERENCING NEW TABLE changed EXECUTE FUNCTION sprag_count('1');
CREATE TRIGGER moved_from AFTER UPDATE ON sprag_message REFERENCING OLD TABLE changed EXECUTE FUNCTION sprag_count('-1');

-- Aborts a transaction whose COMMIT is already pipelined. SP001: a lease was lost. SP002: a route is outdated.
CREATE FUNCTION sprag_raise(code text, message text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RAISE USING ERRCODE = code, MESSAGE = message;
END $$;

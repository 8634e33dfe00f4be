
-- name:    in lower case, because names compare without case.
-- version: of the declaration that last changed the entity. The highest is the catalog's version.
-- spec:    all settings, as JSON. The columns after it repeat those that SQL statements need.
CREATE TABLE sprag_entity (
  id integer PRIMARY KEY,
  name text COLLATE "C" NOT NULL UNIQUE,
  version bigint NOT NULL,
  spec text COLLATE "C" NOT NULL,
  declared_name text COLLATE "C" NOT NULL UNIQUE,
  topic integer,
  accepts_sends boolean NOT NULL,
  requires_session boolean NOT NULL,
  max_message_size bigint NOT NULL,
  max_size bigint,
  forwards boolean NOT NULL
);
CREATE INDEX sprag_entity_version ON sprag_entity (version);

-- Duplicate detection: the message ids that an entity has accepted, and the number of the first copy.
CREATE TABLE sprag_seen (
  id_hash bytea PRIMARY KEY,
  seq bigint NOT NULL,
  expires_at bigint NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.05, vacuum_truncate = false);
CREATE INDEX sprag_seen_expiry ON sprag_seen (expires_at);

-- Messages from sprag_send that no host has routed yet. Staging keeps lane locks out of producers' transactions.
CREATE TABLE sprag_staged (
  id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  entity integer NOT NULL,
  header text COLLATE "C" NOT NULL,
  body bytea
) WITH (autovacuum_vacuum_scale_factor = 0.02, vacuum_truncate = false);

-- Hosts route without reading first. This raises SP002 if a declaration has replaced their catalog, or if a message
-- would overtake one in the outbox. Declarations take the advisory lock exclusively.
CREATE FUNCTION sprag_check_routes(known_version bigint, outbox_lanes bytea[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM pg_advisory_xact_lock_shared('sprag_entity'::regclass::integer, 0);
  IF known_version < (SELECT version FROM sprag_entity ORDER BY version DESC LIMIT 1) THEN
    PERFORM sprag_raise('SP002', 'entities were redeclared; the host will retry');
  END IF;
  IF outbox_lanes <> '{}' THEN
    PERFORM sprag_raise('SP002', 'an earlier message is in the outbox; the host will retry')
    FROM unnest(outbox_lanes) AS q(lane), LATERAL (SELECT FROM sprag_outbox WHERE lane = q.lane LIMIT 1) o;
  END IF;
END $$;

-- Numbers a list of routing entries, with 0 for the copies of a duplicate. An entry with a window checks an id and
-- covers the next `span` entries. Its number is that of the first copy, whether that was stored earlier or follows.
CREATE FUNCTION sprag_number(hashes bytea[], windows bigint[], spans bigint[]) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
  entry record;
  numbers bigint[] := array_fill(0::bigint, ARRAY[cardinality(spans)]);
  pending bigint;
  skip_to bigint := 0;
  clock bigint := extract(epoch FROM clock_timestamp()) * 1000;
BEGIN
  IF 0 = ALL (spans) THEN
    RETURN ARRAY(SELECT nextval('sprag_sequence') FROM unnest((SELECT spans)));
  END IF;
  FOR entry IN SELECT * FROM unnest(hashes, windows, spans) WITH ORDINALITY AS e(hash, duration, span, n) LOOP
    CONTINUE WHEN entry.n <= skip_to;
    pending := coalesce(pending, nextval('sprag_sequence'));
    numbers[entry.n] := pending;
    IF entry.duration IS NOT NULL THEN
      INSERT INTO sprag_seen AS s VALUES (entry.hash, pending, clock + entry.duration)
      ON CONFLICT (id_hash) DO UPDATE SET seq = EXCLUDED.seq, expires_at = EXCLUDED.expires_at WHERE s.expires_at < clock;
      CONTINUE WHEN FOUND;
      numbers[entry.n] := (SELECT seq FROM sprag_seen WHERE id_hash = entry.hash);
      skip_to := entry.n + entry.span;
    END IF;
    pending := NULL;
  END LOOP;
  RETURN numbers;
END $$;

-- Sends a message if the caller's transaction commits, and returns its id. It runs with its owner's permissions, so
-- its search path has no schema in which callers might create objects, and its tables are qualified.
DO $create$ BEGIN EXECUTE replace($function$
CREATE FUNCTION sprag_send(
  destination text, body anycompatible, type text = NULL, session text = NULL, id text = NULL, properties jsonb = NULL,
  scheduled_for timestamptz = NULL, ttl interval = NULL, content_type text = NULL, subject text = NULL,
  correlation_id text = NULL, reply_to text = NULL, reply_to_session text = NULL
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $body$
DECLARE
  control CONSTANT text := E'[\\u0001-\\u001f\\u007f-\\u009f]';
  target record;
  payload bytea;
  problem text;
BEGIN
  SELECT e.* INTO target FROM @schema@.sprag_entity e WHERE e.declared_name = destination OR e.name = lower(destination);
  IF NOT FOUND THEN
    RAISE undefined_object USING MESSAGE = format('sprag_send: there is no queue or topic %L', destination),
      HINT = 'Declare it in sprag.toml and start a host that uses this database as its engine.';
  END IF;
  IF NOT target.accepts_sends THEN
    RAISE object_not_in_prerequisite_state USING MESSAGE = format('sprag_send: sending to %L is disabled', destination);
  END IF;

  -- Only built-in types: a cast from a caller's type would run the caller's code as the owner.
  CASE pg_typeof(body)
    WHEN 'bytea'::regtype THEN payload := body;
    WHEN 'text'::regtype, 'varchar'::regtype THEN payload := convert_to(body::text, 'UTF8');
    WHEN 'jsonb'::regtype, 'json'::regtype THEN
      payload := convert_to(body::text, 'UTF8');
      content_type := coalesce(content_type, 'application/json');
    ELSE RAISE datatype_mismatch USING HINT = 'Convert it with to_jsonb().',
      MESSAGE = format('sprag_send: body has type %s; use jsonb, json, text or bytea', pg_typeof(body));
  END CASE;

  properties := coalesce(nullif(properties, 'null'), '{}');
  problem := CASE
    WHEN target.topic IS NOT NULL THEN format('%L is a subscription; send to its topic', destination)
    WHEN target.requires_session AND session IS NULL THEN format('%L requires a session', destination)
    WHEN octet_length(payload) >= target.max_message_size THEN format(
      'body has %s bytes; %L accepts %s, including properties', octet_length(payload), destination, target.max_message_size)
    WHEN octet_length(id) > 1024 THEN 'id is longer than 1024 bytes'
    WHEN NOT isfinite(scheduled_for) OR scheduled_for >= '9999-12-30' THEN 'scheduled_for is out of range'
    WHEN extract(epoch FROM ttl) < 0.001 THEN 'ttl must be at least 1 millisecond'
    WHEN jsonb_typeof(properties) <> 'object' THEN 'properties must be a JSON object'
  END;
  IF problem IS NULL THEN
    SELECT min(CASE
      WHEN value ~ '^[[:space:]]*$' THEN format('%s is blank', field)
      WHEN value ~ control THEN format('%s has control characters', field)
      WHEN length(value) > most THEN format('%s is longer than %s characters', field, most)
    END) INTO problem FROM (VALUES
      ('type', type, 512), ('id', id, 512), ('session', session, 128), ('reply_to_session', reply_to_session, 512)
    ) AS f(field, value, most);
  END IF;
  IF problem IS NULL THEN
    SELECT min(CASE
      WHEN key = '' OR key ~ control THEN 'a property name is empty or has control characters'
      WHEN key IN (
        'InboxMessageId', 'BlockedByMessageId', 'OriginalSessionId', 'DeferralSequence', 'RetryCount', 'SpragActionId',
        'SpragPlace', 'SpragHops', 'SpragSignal', 'SpragTimer', 'SpragRequestId', 'SpragSignature', 'DeadLetterReason',
        'DeadLetterErrorDescription'
      ) OR key = 'MessageType' AND value #>> '{}' IN (
        'RetryRequest', 'ResubmissionRequest', 'SkipRequest', 'HandoffCompletedRequest', 'HandoffFailedRequest',
        'HandoffExpired', 'SkipSessionRequest', 'MendSessionRequest', 'ProcessDeferredRequest'
      ) THEN format('property %L is reserved for the host', key)
      WHEN jsonb_typeof(value) IN ('array', 'object') THEN format('property %L must be a string, number or boolean', key)
      WHEN jsonb_typeof(value) = 'number' AND value NOT BETWEEN '-1e308' AND '1e308'
        THEN format('property %L is out of range', key)
    END) INTO problem FROM jsonb_each(properties);
  END IF;
  IF problem IS NOT NULL THEN
    RAISE invalid_parameter_value USING MESSAGE = 'sprag_send: ' || problem;
  END IF;

  SELECT e.declared_name INTO problem FROM @schema@.sprag_entity e
  WHERE target.id IN (e.id, e.topic) AND e.max_size IS NOT NULL AND e.max_size <= coalesce(octet_length(payload), 0)
    + (SELECT coalesce(sum(d.bytes), 0) FROM @schema@.sprag_depth d WHERE d.entity = e.id);
  IF FOUND THEN
    RAISE configuration_limit_exceeded USING MESSAGE = format('sprag_send: %L is full', problem),
      HINT = 'Retry later, or raise its max_size.';
  END IF;

  id := coalesce(id, gen_random_uuid()::text);
  INSERT INTO @schema@.sprag_staged (entity, header, body) VALUES (target.id, json_build_object(
    'id', id, 'event_type', type, 'session', session, 'properties', properties, 'content_type', content_type,
    'subject', subject, 'correlation_id', correlation_id, 'reply_to', reply_to, 'reply_to_session', reply_to_session,
    'scheduled_for', (extract(epoch FROM scheduled_for) * 1000)::bigint, 'ttl', (extract(epoch FROM ttl) * 1000)::bigint
  ), payload);
  RETURN id;
END $body$
$function$, '@schema@', quote_ident(current_schema())); END $create$;
REVOKE ALL ON FUNCTION sprag_send FROM PUBLIC;

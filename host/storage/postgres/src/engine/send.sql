-- Sends a message if the caller's transaction commits, and returns its id. It runs with its owner's permissions, so
-- its search path has no schema in which callers might create objects, and its tables are qualified.
--
-- This is the only definition. To change it, move this file to the newest step in schema.rs: it creates the function or
-- replaces an earlier one, whose grants remain.
DO $create$ DECLARE
  home CONSTANT regnamespace := (SELECT relnamespace FROM pg_class WHERE oid = 'sprag_entity'::regclass);
  is_new CONSTANT boolean := NOT EXISTS (SELECT FROM pg_proc WHERE pronamespace = home AND proname = 'sprag_send');
BEGIN EXECUTE replace($function$
CREATE OR REPLACE FUNCTION @schema@.sprag_send(
  destination text, body anycompatible, type text = NULL, session text = NULL, id text = NULL, properties jsonb = NULL,
  scheduled_for timestamptz = NULL, ttl interval = NULL, content_type text = NULL, subject text = NULL,
  correlation_id text = NULL, reply_to text = NULL, reply_to_session text = NULL
) RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $body$
DECLARE
  control CONSTANT text := E'[\\u0001-\\u001f\\u007f-\\u009f]';
  target record;
  payload bytea;
  problem text;
  header text;
  size bigint;
  due_ms bigint;
  ttl_ms bigint;
BEGIN
  SELECT e.* INTO target FROM @schema@.sprag_entity e WHERE e.declared_name = destination OR e.name = lower(destination);
  IF NOT FOUND THEN
    RAISE undefined_object USING MESSAGE = format('sprag_send: there is no queue or topic %L', left(destination, 260)),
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

  id := coalesce(id, gen_random_uuid()::text);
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
    due_ms := extract(epoch FROM scheduled_for) * 1000;
    ttl_ms := extract(epoch FROM ttl) * 1000;
    -- The size in the stored form of codec.rs, which is what the limit applies to. Each part is a number of seven bits
    -- per byte, followed by `bytes` more.
    WITH property AS (
      SELECT key, value FROM jsonb_each(properties) WHERE type IS NULL OR key <> 'EventTypeId'
      UNION ALL SELECT 'EventTypeId', to_jsonb(type) WHERE type IS NOT NULL
    ), part(number, bytes) AS (
      SELECT n::bigint, n FROM unnest(ARRAY[
        octet_length(id), octet_length(subject), octet_length(content_type), octet_length(correlation_id),
        octet_length(reply_to), octet_length(reply_to_session)
      ]) AS n
      UNION ALL SELECT n, 0 FROM unnest(ARRAY[
        128 * sign(num_nonnulls(ttl, scheduled_for))::bigint, ttl_ms / 1000, ttl_ms % 1000 * 1000000,
        (due_ms << 1) # (due_ms >> 63), (SELECT count(*) FROM property)
      ]) AS n
      UNION ALL SELECT octet_length(key), octet_length(key) + CASE jsonb_typeof(value) WHEN 'number' THEN 9 ELSE 1 END
      FROM property
      UNION ALL SELECT n, n FROM property, octet_length(value #>> '{}') AS n WHERE jsonb_typeof(value) = 'string'
    )
    SELECT 2 + coalesce(octet_length(payload), 0)
      + sum(bytes + (length(ltrim((number | 1)::bit(64)::text, '0')) + 6) / 7) INTO size FROM part;
    IF size > target.max_message_size THEN
      problem := format('the message has %s bytes, including its properties and other arguments; %L accepts %s',
        size, destination, target.max_message_size);
    END IF;
  END IF;
  IF problem IS NULL THEN
    SELECT min(CASE
      WHEN length(value) > most THEN format('%s is longer than %s characters', field, most)
      WHEN value ~ '^[[:space:]]*$' THEN format('%s is blank', field)
      WHEN value ~ control THEN format('%s has control characters', field)
    END) INTO problem FROM (VALUES
      ('type', type, 512), ('id', id, 512), ('session', session, 128), ('reply_to_session', reply_to_session, 512)
    ) AS f(field, value, most);
  END IF;
  IF problem IS NULL THEN
    SELECT min(CASE
      WHEN key = '' OR key ~ control THEN 'a property name is empty or has control characters'
      WHEN key IN (
        'InboxMessageId', 'BlockedByMessageId', 'OriginalSessionId', 'DeferralSequence', 'RetryCount', 'SpragActionId',
        'SpragPlace', 'SpragHops', 'SpragSignal', 'SpragTimer', 'SpragCall', 'SpragRequestId', 'SpragSignature',
        'SpragWorkflow', 'DeadLetterReason', 'DeadLetterErrorDescription'
      ) OR key = 'MessageType' AND value #>> '{}' IN (
        'RetryRequest', 'ResubmissionRequest', 'SkipRequest', 'HandoffCompletedRequest', 'HandoffFailedRequest',
        'HandoffExpired', 'SkipSessionRequest', 'MendSessionRequest', 'ProcessDeferredRequest'
      ) THEN format('property %L is reserved for the host', key)
      WHEN jsonb_typeof(value) IN ('array', 'object')
        THEN format('property %L must be a string, number or boolean', left(key, 100))
      WHEN jsonb_typeof(value) = 'number' AND value NOT BETWEEN '-1e308' AND '1e308'
        THEN format('property %L is out of range', left(key, 100))
    END) INTO problem FROM jsonb_each(properties);
  END IF;
  IF problem IS NULL THEN
    header := json_build_object(
      'id', id, 'event_type', type, 'session', session, 'properties', properties, 'content_type', content_type,
      'subject', subject, 'correlation_id', correlation_id, 'reply_to', reply_to, 'reply_to_session', reply_to_session,
      'scheduled_for', due_ms, 'ttl', ttl_ms
    );
    -- Escapes and long decimals make JSON larger than the stored form. Hosts do not read a row beyond this size.
    IF octet_length(header)::bigint + coalesce(octet_length(payload), 0) > target.max_message_size + 4194304 THEN
      problem := format('the properties and other arguments have %s bytes as JSON, which is too large for %L',
        octet_length(header), destination);
    END IF;
  END IF;
  IF problem IS NOT NULL THEN
    RAISE invalid_parameter_value USING MESSAGE = 'sprag_send: ' || problem;
  END IF;

  SELECT e.declared_name INTO problem FROM @schema@.sprag_entity e
  WHERE target.id IN (e.id, e.topic) AND e.max_size IS NOT NULL AND e.max_size < size
    + (SELECT coalesce(sum(d.bytes), 0) FROM @schema@.sprag_depth d WHERE d.entity = e.id);
  IF FOUND THEN
    RAISE configuration_limit_exceeded USING MESSAGE = format('sprag_send: %L is full', problem),
      HINT = 'Retry later, or raise its max_size.';
  END IF;

  INSERT INTO @schema@.sprag_staged (entity, header, body) VALUES (target.id, header, payload);
  RETURN id;
END $body$
$function$, '@schema@', home::text);
IF is_new THEN
  EXECUTE format('REVOKE ALL ON FUNCTION %s.sprag_send FROM PUBLIC', home);
END IF;
END $create$;

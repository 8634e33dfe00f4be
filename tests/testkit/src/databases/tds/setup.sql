-- What the fake's statements call, and the catalogue as they ask for it.
CREATE SCHEMA sys;

CREATE FUNCTION sysutcdatetime() RETURNS timestamp LANGUAGE sql VOLATILE AS $$ SELECT clock_timestamp() AT TIME ZONE 'UTC' $$;
CREATE FUNCTION datediff_big(unit text, one timestamp, other timestamp) RETURNS bigint LANGUAGE sql IMMUTABLE AS
  $$ SELECT CASE WHEN unit = 'millisecond' THEN floor(extract(epoch FROM other) * 1000)::bigint - floor(extract(epoch FROM one) * 1000)::bigint END $$;
CREATE FUNCTION datalength(value text) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$ SELECT octet_length(value)::bigint $$;
CREATE FUNCTION datalength(value bytea) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$ SELECT octet_length(value)::bigint $$;
CREATE FUNCTION charindex(part text, whole text) RETURNS int LANGUAGE sql IMMUTABLE AS
  $$ SELECT CASE WHEN part = '' THEN 0 ELSE strpos(whole, part) END $$;
CREATE FUNCTION schema_name() RETURNS text LANGUAGE sql STABLE AS $$ SELECT 'dbo' $$;
CREATE FUNCTION user_name() RETURNS text LANGUAGE sql STABLE AS $$ SELECT current_user::text $$;
CREATE FUNCTION has_perms_by_name(name text, class text, permission text) RETURNS int LANGUAGE sql STABLE AS $$
  SELECT max((has_any_column_privilege(c.oid, 'SELECT, INSERT, UPDATE, REFERENCES') OR has_table_privilege(c.oid, 'DELETE, TRUNCATE, TRIGGER'))::int)
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE format('[%s].[%s]', n.nspname, c.relname) = name AND class = 'OBJECT' AND permission = 'ANY' $$;

CREATE TABLE sys.options AS SELECT 1 AS is_read_committed_snapshot_on;
CREATE VIEW sys.databases AS SELECT current_database()::text AS name, is_read_committed_snapshot_on FROM sys.options;

-- Types as they were declared: PostgreSQL has one for bytes and one for texts.
CREATE TABLE sys.declared (table_schema text, table_name text, column_name text, data_type text, length bigint, collation_name text);

-- Names come back in lower case, as from engines that fold them.
CREATE VIEW sys.information_schema_columns AS SELECT lower(table_schema) AS "TABLE_SCHEMA", lower(table_name) AS "TABLE_NAME", lower(column_name) AS "COLUMN_NAME",
  data_type AS "DATA_TYPE", length AS "CHARACTER_MAXIMUM_LENGTH", collation_name AS "COLLATION_NAME"
  FROM sys.declared d WHERE EXISTS (SELECT 1 FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE n.nspname = d.table_schema AND c.relname = d.table_name AND a.attname = d.column_name AND NOT a.attisdropped);
CREATE VIEW sys.information_schema_table_constraints AS SELECT lower(n.nspname::text) AS "CONSTRAINT_SCHEMA", lower(k.conname::text) AS "CONSTRAINT_NAME",
  lower(n.nspname::text) AS "TABLE_SCHEMA", lower(c.relname::text) AS "TABLE_NAME",
  CASE k.contype WHEN 'p' THEN 'PRIMARY KEY' WHEN 'u' THEN 'UNIQUE' ELSE 'CHECK' END AS "CONSTRAINT_TYPE"
  FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid JOIN pg_namespace n ON n.oid = c.relnamespace;
CREATE VIEW sys.information_schema_constraint_column_usage AS SELECT lower(n.nspname::text) AS "CONSTRAINT_SCHEMA", lower(k.conname::text) AS "CONSTRAINT_NAME",
  lower(c.relname::text) AS "TABLE_NAME", lower(a.attname::text) AS "COLUMN_NAME"
  FROM pg_constraint k JOIN pg_class c ON c.oid = k.conrelid JOIN pg_namespace n ON n.oid = c.relnamespace
  JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = ANY (k.conkey);
CREATE VIEW sys.schemas AS SELECT oid::bigint AS schema_id, lower(nspname::text) AS name FROM pg_namespace;
CREATE VIEW sys.tables AS SELECT oid::bigint AS object_id, relnamespace::bigint AS schema_id, lower(relname::text) AS name,
  (relnamespace::regnamespace::text IN ('pg_catalog', 'information_schema', 'sys'))::int AS is_ms_shipped FROM pg_class WHERE relkind = 'r';
CREATE VIEW sys.columns AS SELECT attrelid::bigint AS object_id, attnum::bigint AS column_id, lower(attname::text) AS name FROM pg_attribute
  WHERE attnum > 0 AND NOT attisdropped;
CREATE VIEW sys.indexes AS SELECT i.indrelid::bigint AS object_id, i.indexrelid::bigint AS index_id, lower(c.relname::text) AS name, i.indisunique::int AS is_unique,
  (i.indpred IS NOT NULL)::int AS has_filter, (NOT i.indisvalid)::int AS is_disabled FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid;
CREATE VIEW sys.index_columns AS SELECT i.indrelid::bigint AS object_id, i.indexrelid::bigint AS index_id, k.column_id::bigint AS column_id,
  k.n AS key_ordinal FROM pg_index i CROSS JOIN LATERAL unnest(i.indkey::int2[]) WITH ORDINALITY AS k(column_id, n);
CREATE FUNCTION sys.rows_of(counted oid) RETURNS bigint LANGUAGE plpgsql STABLE AS
  $$ DECLARE found bigint; BEGIN EXECUTE format('SELECT count(*) FROM %s', counted::regclass) INTO found; RETURN found; END $$;
CREATE VIEW sys.partitions AS SELECT oid::bigint AS object_id, 1::bigint AS index_id, sys.rows_of(oid) AS rows FROM pg_class WHERE relkind = 'r';
-- A role's comment is its default schema.
CREATE VIEW sys.database_principals AS SELECT rolname::text AS name, coalesce(shobj_description(oid, 'pg_authid'), 'dbo') AS default_schema_name FROM pg_roles;
CREATE VIEW sys.dm_exec_requests AS SELECT pid AS session_id, coalesce((pg_blocking_pids(pid))[1], 0) AS blocking_session_id FROM pg_stat_activity;
CREATE VIEW sys.dm_exec_sessions AS SELECT pid AS session_id, usename::text AS login_name, application_name AS program_name,
  datname::text AS database_id FROM pg_stat_activity;

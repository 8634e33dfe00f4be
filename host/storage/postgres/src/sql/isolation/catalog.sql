-- $1, $2: the schemas and names of a plan's relations. $3: functions. $4: the names after FROM and JOIN.
-- A partition stands for its root. The languages 12 and 13 are internal and C.
SELECT json_build_object(
    'relations', ARRAY(
        SELECT json_build_object(
            'table', coalesce(root.relname::text, r.name),
            'has_row_security', coalesce(c.relrowsecurity OR root.relrowsecurity, false),
            'has_triggers', EXISTS (SELECT FROM pg_trigger WHERE tgrelid IN (c.oid, root.oid) AND NOT tgisinternal))
        FROM unnest($1::text[], $2::text[]) WITH ORDINALITY AS r(schema, name, position)
        LEFT JOIN pg_namespace n ON n.nspname = r.schema::name
        LEFT JOIN pg_class c ON c.relname = r.name::name AND c.relnamespace = n.oid
        LEFT JOIN pg_class root ON root.oid = coalesce(pg_partition_root(c.oid)::oid, c.oid)
        ORDER BY r.position),
    'functions', ARRAY(
        SELECT json_build_object(
            'name', proname,
            'is_volatile', bool_or(provolatile = 'v'),
            'is_users', bool_or(pronamespace <> 'pg_catalog'::regnamespace AND prolang NOT IN (12, 13)))
        FROM pg_proc WHERE proname = ANY ($3::name[]) GROUP BY proname),
    'named_tables', ARRAY(
        SELECT relname FROM pg_class
        WHERE relname = ANY ($4::name[]) AND relkind IN ('r', 'p') AND NOT relispartition AND pg_table_is_visible(oid)))

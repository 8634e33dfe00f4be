-- $1: the tables and views that a query's columns come from.
SELECT array_to_json(ARRAY(
    SELECT json_build_object(
        'oid', c.oid::bigint,
        'table', root.relname,
        'sql_name', c.oid::regclass::text,
        'is_view', c.relkind = 'v',
        'key', ARRAY(
            SELECT json_build_array(a.attnum, a.attname)
            FROM pg_constraint k JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)
            WHERE k.conrelid = c.oid AND k.contype = 'p' ORDER BY a.attnum))
    FROM pg_class c JOIN pg_class root ON root.oid = coalesce(pg_partition_root(c.oid)::oid, c.oid)
    WHERE c.oid = ANY ($1::oid[])))

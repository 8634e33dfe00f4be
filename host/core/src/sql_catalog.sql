WITH functions AS (
    SELECT proname, prosrc,
        EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e') AS is_extension
    FROM pg_proc p WHERE oid >= 16384 AND proname !~ '^sprag_'
), patterns AS (
    SELECT 'set_config|\mset\s+((local|session)\s+[\w"]|time\s*zone|search_path|\w+\.)' AS assignment,
        '(?:^|[;'']|\m(?:begin|then|else|loop))(?:\s|--[^\n]*\n)*set\s+' AS set_statement
)
SELECT json_build_object(
    'version', current_setting('server_version_num')::int,
    'default_schema', current_schema(),
    'hstore', (SELECT ARRAY[oid, typarray]::bigint[] FROM pg_type WHERE oid = to_regtype('hstore')),
    'has_deferrable_constraints', count(*) > 0,
    'immediate_constraints', string_agg(connamespace::regnamespace || '.' || quote_ident(conname), ', ')
        FILTER (WHERE NOT condeferred AND has_schema_privilege(connamespace, 'USAGE')),
    'setters', (
        SELECT json_agg(DISTINCT proname) FROM functions, patterns
        WHERE prosrc ~* assignment OR NOT is_extension AND prosrc ~* ('^$|' || set_statement)),
    'setting_names', (
        SELECT json_agg(DISTINCT lower(found[1]))
        FROM (SELECT prosrc FROM functions UNION SELECT concat(qual, with_check) FROM pg_policies) sources, patterns,
            regexp_matches(
                prosrc,
                '(?:(?:set_config|current_setting)\s*\(\s*''|' || set_statement || '(?:local\s+|session\s+)?"?)'
                    || '(\w+(?:\.\w+)+|search_path|timezone)',
                'gi') found))
FROM pg_constraint WHERE condeferrable

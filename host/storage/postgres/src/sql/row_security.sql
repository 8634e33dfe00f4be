-- The tables on which policies restrict a command that the role $1 may use. A restriction counts as intended if its
-- policy names that role, or if the store's user is subject to the same policies.
SELECT DISTINCT c.oid::regclass::text
FROM pg_roles AS handlers, pg_class AS c,
  (VALUES ('r', 'SELECT'), ('w', 'UPDATE'), ('d', 'DELETE')) AS command(code, privilege),
  LATERAL (
    SELECT count(*) FILTER (WHERE for_handlers AND polpermissive) AS permitting,
      count(*) FILTER (WHERE for_handlers AND polpermissive AND is_accepted) AS accepted,
      count(*) FILTER (WHERE for_handlers AND NOT polpermissive AND NOT is_accepted) AS restricting,
      count(*) FILTER (WHERE for_handlers <> for_store) AS differing
    FROM pg_policy, LATERAL (
      SELECT bool_or(CASE target WHEN 0 THEN true ELSE pg_has_role(handlers.oid, target, 'USAGE') END) AS for_handlers,
        bool_or(CASE target WHEN 0 THEN true ELSE pg_has_role(target, 'USAGE') END) AS for_store,
        -- Only a constant can be deparsed without locking its table.
        bool_or(target = handlers.oid)
          OR CASE WHEN polqual::text LIKE '{CONST %' THEN pg_get_expr(polqual, 0) = 'true' ELSE false END AS is_accepted
      FROM unnest(polroles) AS target
    ) AS scope
    WHERE polrelid = c.oid AND polcmd::text IN ('*', command.code) AND polqual IS NOT NULL
  ) AS policies
WHERE handlers.rolname = $1 AND NOT handlers.rolbypassrls AND NOT handlers.rolsuper AND c.relrowsecurity
  AND (c.relforcerowsecurity OR NOT pg_has_role(handlers.oid, c.relowner, 'USAGE'))
  AND CASE command.code WHEN 'd' THEN has_table_privilege(handlers.oid, c.oid, command.privilege)
    ELSE has_any_column_privilege(handlers.oid, c.oid, command.privilege) END
  AND (permitting = 0 OR (accepted = 0 OR restricting > 0) AND (differing > 0 OR NOT row_security_active(c.oid)))
ORDER BY 1

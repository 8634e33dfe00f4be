-- The tables on which policies restrict a command that the role $1 may use, each with a restrictive policy that does
-- so, if there is one. A policy is accepted if it names that role, or hides nothing.
SELECT c.oid::regclass::text, min(restricting)
FROM pg_roles AS handlers, pg_class AS c,
  (VALUES ('r', 'SELECT'), ('w', 'UPDATE'), ('d', 'DELETE')) AS command(code, privilege),
  LATERAL (
    SELECT count(*) FILTER (WHERE for_handlers AND polpermissive AND is_accepted) AS accepted,
      min(polname::text) FILTER (WHERE for_handlers AND NOT polpermissive AND NOT is_accepted) AS restricting
    FROM pg_policy, LATERAL (
      SELECT bool_or(CASE target WHEN 0 THEN true ELSE pg_has_role(handlers.oid, target, 'USAGE') END) AS for_handlers,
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
  AND (accepted = 0 OR restricting IS NOT NULL)
GROUP BY 1
ORDER BY 1

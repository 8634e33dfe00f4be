-- Gives the records ($1, $2) the rows in the other parameters. It writes only the rows and counts that differ.
-- In a FROM clause, unnest would copy each array to a tuple store.
WITH changes AS (
  SELECT w.endpoint, w.key, group_id, coalesce(w.scope, s.scope) AS scope, w.description, w.started_at, w.since,
    w.due_at, w.expires_at, s.place, (s.place IS NULL)::integer - (w.key IS NULL)::integer AS difference
  FROM (
    SELECT *, CASE WHEN expires THEN (SELECT expires_at FROM sprag_state WHERE endpoint = q.endpoint AND key = q.key)
      END AS expires_at
    FROM (
      SELECT unnest((SELECT $3::text[])) COLLATE "C", unnest($4::bytea[]), unnest($5::boolean[]), unnest($6::bigint[]),
        unnest($7::bigint[]), unnest($8::text[]), unnest($9::bigint[]), unnest($10::bigint[]), unnest($11::bigint[])
    ) q(endpoint, key, expires, group_id, scope, description, started_at, since, due_at)
  ) w FULL JOIN (
    SELECT r.* FROM (SELECT unnest((SELECT $1::text[])), unnest($2::bytea[])) q(endpoint, key),
      LATERAL (SELECT ctid AS place, * FROM sprag_workflow WHERE endpoint = q.endpoint AND key = q.key OFFSET 0) r
  ) s USING (endpoint, key, group_id)
  WHERE (w.started_at, w.since, w.due_at, w.expires_at) IS DISTINCT FROM (s.started_at, s.since, s.due_at, s.expires_at)
), deleted AS (
  DELETE FROM sprag_workflow WHERE ctid = ANY (ARRAY(SELECT place FROM changes)) RETURNING 1
), inserted AS (
  -- A changed row is replaced, so this reads `deleted` to its end first.
  INSERT INTO sprag_workflow (endpoint, key, group_id, scope, started_at, since, due_at, expires_at)
  SELECT endpoint, key, group_id, scope, started_at, since, due_at, expires_at FROM changes
  WHERE key IS NOT NULL AND ARRAY(TABLE deleted) IS NOT NULL
)
INSERT INTO sprag_workflow_count AS c (scope, group_id, count, description)
SELECT scope, group_id, sum(difference), max(description COLLATE "C") FROM changes WHERE scope IS NOT NULL
GROUP BY scope, group_id HAVING sum(difference) <> 0
ON CONFLICT (scope, group_id, period, backend)
DO UPDATE SET count = c.count + EXCLUDED.count, description = coalesce(c.description, EXCLUDED.description)

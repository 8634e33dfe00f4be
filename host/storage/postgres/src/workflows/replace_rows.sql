-- Gives the records ($1, $2) the rows in the other parameters. It writes only the rows and counts that differ.
WITH wanted AS (
  SELECT endpoint COLLATE "C", key, group_id, scope, description, started_at, since, due_at,
    CASE WHEN expires THEN (SELECT expires_at FROM sprag_state WHERE endpoint = q.endpoint AND key = q.key) END
    AS expires_at
  FROM unnest((SELECT $3::text[]), $4::bytea[], $5::boolean[], $6::bigint[], $7::bigint[], $8::text[], $9::bigint[],
    $10::bigint[], $11::bigint[]) AS q(endpoint, key, expires, group_id, scope, description, started_at, since, due_at)
), stored AS (
  SELECT w.* FROM unnest((SELECT $1::text[]), $2::bytea[]) AS q(endpoint, key),
    LATERAL (SELECT ctid AS place, * FROM sprag_workflow WHERE endpoint = q.endpoint AND key = q.key OFFSET 0) w
), changes AS (
  SELECT endpoint, key, group_id, coalesce(w.scope, s.scope) AS scope, w.description, w.started_at, w.since, w.due_at,
    w.expires_at, s.place, (s.place IS NULL)::integer - (w.since IS NULL)::integer AS difference
  FROM wanted w FULL JOIN stored s USING (endpoint, key, group_id)
  WHERE (w.started_at, w.since, w.due_at, w.expires_at) IS DISTINCT FROM (s.started_at, s.since, s.due_at, s.expires_at)
), deleted AS (
  DELETE FROM sprag_workflow WHERE ctid = ANY (ARRAY(SELECT place FROM changes WHERE difference < 0))
), written AS (
  INSERT INTO sprag_workflow (endpoint, key, group_id, scope, started_at, since, due_at, expires_at)
  SELECT endpoint, key, group_id, scope, started_at, since, due_at, expires_at FROM changes WHERE difference >= 0
  ON CONFLICT (endpoint, key, group_id) DO UPDATE SET started_at = EXCLUDED.started_at, since = EXCLUDED.since,
    due_at = EXCLUDED.due_at, expires_at = EXCLUDED.expires_at
)
INSERT INTO sprag_workflow_count AS c (scope, group_id, count, description)
SELECT scope, group_id, sum(difference), max(description COLLATE "C") FROM changes WHERE scope IS NOT NULL
GROUP BY scope, group_id HAVING sum(difference) <> 0
ON CONFLICT (scope, group_id, period, backend)
DO UPDATE SET count = c.count + EXCLUDED.count, description = coalesce(c.description, EXCLUDED.description)

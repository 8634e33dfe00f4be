-- One statement per line. Both engines must return the same column names, values and row count, unless a note says:
--   fails CODE              both fail with this SQLSTATE, or both refuse
--   embedded refuses TEXT   PostgreSQL succeeds, and the embedded engine refuses with this text
--   before version N        later versions of PostgreSQL give another result, and skip the statement
-- The note `with` gives the parameters as JSON, and `types` their OIDs in text mode. That mode also compares column
-- types and the fields of constraint violations, except as these notes say:
--   other detail            the detail has random values, or the embedded engine leaves out some

-- Columns, defaults and RETURNING
SELECT * FROM orders
INSERT INTO customers (id, name) VALUES ($1, $2), ($3, 'bob') RETURNING * -- with ["AAAAAAAA-0000-4000-8000-000000000001", "ada", "aaaaaaaa000040008000000000000002"]
INSERT INTO orders (customer, total, quantity, gift, due, created_at, details) VALUES ($1, $2, $3, $4, $5, $6, $7) RETURNING * -- with ["aaaaaaaa-0000-4000-8000-000000000001", "30.30", 3, false, {"date": "2026-02-28"}, {"timestamp": 1770000000123456}, {"json": {"sku": "a", "n": 2, "lines": [1, {"b": null}]}}]
INSERT INTO orders AS o (id, customer, total, quantity, gift, created_at) VALUES (DEFAULT, $1, 30, 1, true, '2026-03-01T01:00:00+02:00'), (DEFAULT, $1, $2, NULL, NULL, '2026-01-01') RETURNING o.id, o.total AS amount, created_at, total * 2 -- with ["aaaaaaaa-0000-4000-8000-000000000001", 9.995]
INSERT INTO orders (customer, total, quantity) SELECT id, $1, 7 FROM customers WHERE name = 'bob' RETURNING id, total -- with [{"decimal": "-100.105"}]
INSERT INTO orders DEFAULT VALUES RETURNING id, total
INSERT INTO samples (id, small, big, wide, free, single, wave, code, data, local, raw) VALUES (1, 2, $1, 9007199254740993, 1.25, 0.1, 0.1, 'ab', $2, '2026-01-01 10:00:00.1236+05', '{"b":  1.50, "a": 2}') -- with [9007199254740993, {"bytes": "a\u0000b"}]
INSERT INTO samples (id, wide, single, wave, raw) VALUES (2, 0.0000000001, 1e10, 0.2, '12'), (3, 12345.6789012345, 3.3, 0.3, '"text"')
SELECT id, small, big, wide, free, single, wave, code, data, local, raw FROM samples ORDER BY id
SELECT o.id, c.name AS Customer, o.total, o.gift, c."signUp", c.isActive FROM orders o LEFT JOIN customers c ON c.id = o.customer ORDER BY o.id
SELECT * FROM revenue ORDER BY total
SELECT r.total / 3 AS third FROM public.revenue r WHERE has_gift

-- Decimals
SELECT SUM(total), AVG(total), MIN(total), MAX(total), COUNT(*), COUNT(DISTINCT total), SUM(quantity), AVG(quantity), SUM(id) FROM orders
SELECT SUM(total), COALESCE(SUM(total), 0), AVG(total), MAX(created_at) FROM orders WHERE false
SELECT total * 2, total * quantity, total * 0.19, total + 1, total / 7, total % 4, -total, abs(total), round(total * 0.075, 2), round(total), floor(total), ceil(total), trunc(total, 1), round(total, -1) FROM orders ORDER BY id
SELECT 0.1 + 0.2, 0.1 + 0.2 = 0.3, 1 / 3.0, 100000 / 3.0, 0.00001 / 7, 0 / 3.0, 0.00 * 5, 7 / 2, -7 % 3, 1e3, 12345678901234567890.12 * 3, -0.001::numeric(5,2)
SELECT CAST(quantity AS NUMERIC(12,2)), CAST($1 AS NUMERIC(12,2)), total::int, total::text, total::float8, 2.5::float8::int, 2.5::int FROM orders ORDER BY id -- with ["1.005"]
SELECT id FROM orders WHERE total > $1 AND total BETWEEN 9 AND 30.3 AND total IN (10, 30.3, 30) ORDER BY total DESC -- with ["9.5"]
SELECT total, COALESCE(total, 0), NULLIF(total, 30), GREATEST(total, 20), LEAST(total, quantity), CASE WHEN gift THEN 0 ELSE total END FROM orders ORDER BY 1
SELECT customer, SUM(total) AS spent FROM orders GROUP BY customer HAVING SUM(total) > -200 ORDER BY spent DESC
SELECT id, SUM(total) OVER (ORDER BY id), SUM(total) OVER (ORDER BY id ROWS 1 PRECEDING), rank() OVER w, lag(total) OVER w FROM orders WINDOW w AS (ORDER BY total) ORDER BY id
SELECT max(total)::text = '30.3', max(total)::text < '4' FROM orders
UPDATE customers SET balance = balance + $1 -- with [0.1]
UPDATE customers SET balance = balance + $1 -- with ["0.2"]
UPDATE customers SET balance = balance - $1 WHERE name = 'ada' AND balance >= $1 RETURNING balance, balance = 0 -- with [{"decimal": "0.30"}]
UPDATE customers SET balance = balance - 0.01 -- fails 23514 -- other detail
UPDATE customers SET balance = 1e10 -- fails 22003
UPDATE customers SET balance = $1 -- with ["ten"] -- fails 22P02
SELECT total / 0 FROM orders -- fails 22012

-- Integers, floats, booleans and text
SELECT EXISTS (SELECT 1 FROM orders), NOT EXISTS (SELECT 1 FROM orders), quantity > 2, gift IS NULL, gift IS NOT TRUE, NOT gift, total IS DISTINCT FROM 30, true, gift::int FROM orders ORDER BY id
SELECT bool_and(gift), bool_or(gift), count(*) FILTER (WHERE gift = $1) FROM orders -- with [false]
SELECT SUM(wave), AVG(wave), SUM(single), MAX(single), SUM(big), SUM(wide) FROM samples
SELECT single * 2, single = 0.1, single::text, single::numeric, wave::numeric, (wave / 1e7)::text, round(wave * 25), big + 1 FROM samples ORDER BY id
SELECT quantity * 2147483647 FROM orders -- fails 22003
SELECT quantity / 0 FROM orders -- fails 22012
SELECT quantity + $1 FROM orders -- with [1.5] -- fails 22P02
UPDATE samples SET small = 40000 -- fails 22003
UPDATE orders SET gift = 1 -- fails 42804
SELECT id FROM orders WHERE gift = 1 -- fails 42883
SELECT $1, $2::int, $3::boolean, NULL, 'a', 5 & 4 -- with [1, "2", "yes"]
SELECT name LIKE 'A%', name ILIKE 'A%', name LIKE '_d_', 'a*%' LIKE 'a*\%', upper('é'), lower('É'), length('é'), name || balance, concat(name, NULL, true, 1.50), substring(name FROM 0 FOR 3), substr(name, 2), trim('  a '), position('d' IN name), replace(name, 'a', 'o'), name::varchar(2) FROM customers ORDER BY name
SELECT string_agg(name, '; ' ORDER BY name DESC), string_agg(DISTINCT name, '-') FROM customers
UPDATE customers SET name = 'far too long a name' -- fails 22001
SELECT length(gen_random_uuid()::text), count(DISTINCT gen_random_uuid()) FROM orders

-- Dates and times
SELECT MAX(created_at), MIN(due), MAX(created_at)::date, MAX(created_at)::text FROM orders
SELECT id FROM orders WHERE created_at >= $1 ORDER BY created_at -- with ["2026-02-01"]
SELECT name FROM customers WHERE "signUp" > $1 ORDER BY name -- with ["2026-01-31T22:00:00Z"]
SELECT stamped <= now(), stamped > now() - interval '1 day', stamped::date <= current_date FROM samples
SELECT "signUp" + interval '1 month', "signUp" - $1::interval, date_trunc('week', "signUp"), extract(year FROM "signUp"), extract(epoch FROM "signUp"), date("signUp") FROM customers -- with ["2 days 3 hours"]
SELECT due + 1, due - DATE '2026-01-01', due < created_at, '9999-12-31'::date, '9999-12-31 23:59:59'::timestamp, '1969-12-31 23:59:59.5'::timestamptz FROM orders WHERE due = $1 -- with [{"timestamp": 1772236800000000}]
SELECT 'soon'::date -- fails 22007

-- JSON
SELECT details->'lines', details->>'n', (details->>'n')::int + 1, details->'lines' -> -1 ->>'b', details ? 'sku', details @> $1, details || '{"n": 3.0}' FROM orders WHERE details->>'sku' = 'a' -- with [{"json": {"lines": [1]}}]
SELECT '{"bb":1, "a":1e2, "bb":[ ], "c":"\u00e9\n"}'::jsonb, jsonb_array_length('[1,2]'), raw->'b', raw::jsonb FROM samples ORDER BY id
SELECT jsonb_agg(jsonb_build_object('total', total, 'at', created_at, 'gift', gift) ORDER BY id), json_build_object('n', count(*)) FROM orders
UPDATE orders SET details = '{' -- fails 22P02
UPDATE orders SET details = $1 -- with [[1]] -- fails refused

-- Arrays
UPDATE customers SET tags = $1 WHERE name = 'ada' RETURNING tags, tags::text -- with [["vip", "a,b", "\"q\" \\", "", "NULL", null]]
UPDATE samples SET counts = $1, prices = $2, ids = $3, flags = $4, days = $5, times = $6, blobs = $7 WHERE id = 1 RETURNING counts, prices, ids, flags, days, times, blobs -- with [[1, null, 3], ["1.50", 2], ["AAAAAAAA-0000-4000-8000-000000000001"], [true, false], ["2026-01-02"], [{"timestamp": 1}], [{"bytes": "hi"}]]
SELECT id FROM orders WHERE id = ANY($1) AND total = ANY($2) AND customer = ANY($3) ORDER BY id -- with [[1, 2, 9], [30, "30.3"], ["AAAAAAAA-0000-4000-8000-000000000001"]]
SELECT 1 = ANY($1), 1 <> ALL($1), 1 = ANY($2), 2 = ANY(counts), 2 <> ALL('{1, 3}') FROM samples ORDER BY id -- with [[], null]
SELECT name, 'vip' = ANY(tags), tags @> ARRAY['vip'], tags && $1, cardinality(tags), array_length(tags, 1), tags[1], c.tags[9], tags = '{}' FROM customers c ORDER BY name -- with [["x", "a,b"]]
UPDATE customers SET tags = array_append(array_remove(tags, 'vip'), $1) || ARRAY['z'] WHERE name = 'bob' RETURNING tags -- with ["new"]
SELECT array_agg(total ORDER BY total), array_agg(DISTINCT gift), array_agg(id) FILTER (WHERE false), ARRAY[1, 2.5], ARRAY[]::int[] FROM orders
SELECT tag FROM customers, unnest(tags) AS tag WHERE name = 'bob' ORDER BY tag
SELECT n * 2 FROM unnest($1::numeric[]) AS t(n) ORDER BY n -- with [["10.0", 9]]
SELECT id FROM orders WHERE id IN ($1) -- with [[1, 2]] -- fails refused
SELECT '{{1},{2}}'::int[] -- fails refused

-- Queries and writes
SELECT id, quantity FROM orders ORDER BY quantity, id LIMIT $1 OFFSET $2 -- with [3, 1]
SELECT id FROM orders ORDER BY quantity DESC, id OFFSET 1 FOR UPDATE
SELECT id FROM orders LIMIT -1 -- fails 2201W
SELECT id FROM orders WHERE (total, id) > ($1, $2) ORDER BY id -- with ["10", 3]
SELECT name, (SELECT SUM(total) FROM orders WHERE customer = c.id), (SELECT total FROM orders WHERE false) FROM customers c WHERE id IN (SELECT customer FROM orders) ORDER BY name
SELECT (SELECT total FROM orders) -- fails 21000
WITH big AS (SELECT id, total * 2 AS doubled FROM orders) SELECT * FROM big JOIN (SELECT id, gift FROM orders) g USING (id) WHERE doubled > 9 ORDER BY id
WITH RECURSIVE n(i, amount) AS (SELECT 1, 1.00 UNION ALL SELECT i + 1, amount * 1.05 FROM n WHERE i < 3) SELECT * FROM n
SELECT total FROM orders UNION SELECT quantity FROM orders UNION ALL SELECT NULL ORDER BY total
SELECT DISTINCT gift FROM orders ORDER BY gift
SELECT * FROM (VALUES (1, 'a'), (2.5, NULL)) AS v(n, t) ORDER BY n DESC
SELECT date_trunc('month', created_at) AS month, count(*) FROM orders GROUP BY month ORDER BY 1
select "o"."id", "c"."name" as "customerName" from "orders" as "o" inner join "customers" as "c" on "c"."id" = "o"."customer" where "o"."total" >= $1 order by "o"."id" desc limit $2 -- with [10, 5]
SELECT id FROM orders WHERE ($1::uuid IS NULL OR customer = $1) ORDER BY id -- with [null]
SELECT c.name, array_agg(o.id ORDER BY o.id), coalesce(array_agg(o.id) FILTER (WHERE false), '{}'), coalesce(json_agg(o.total ORDER BY o.id), '[]') FROM customers c LEFT JOIN orders o ON o.customer = c.id GROUP BY c.name ORDER BY c.name
(SELECT id FROM orders ORDER BY id LIMIT 1) UNION ALL (SELECT id FROM orders ORDER BY id DESC LIMIT 1)
SELECT id FROM orders EXCEPT SELECT 1 INTERSECT SELECT 2 ORDER BY 1
SELECT id FROM orders WHERE (id, quantity) IN ((1, 3), (2, 2))
SELECT id FROM orders WHERE total NOT IN (SELECT quantity * 10 FROM orders WHERE quantity IS NOT NULL) ORDER BY id
SELECT created_at + $1 * interval '1 day' FROM orders ORDER BY id -- with [2]
SELECT created_at + ($1 || ' days')::interval FROM orders ORDER BY id -- with [2]
SELECT id, sum(total) OVER (PARTITION BY customer), total / sum(total) OVER (), row_number() OVER (PARTITION BY gift ORDER BY total DESC, id) FROM orders ORDER BY id
SELECT 1 - -1, 2 * 3 + 4, 2 + 3 * 4, 10 - 2 - 3, 'a' || 1 + 2, NOT true AND false, NOT 1 = 2, 5 / 2 * 2.0, 1 = 1 IS NULL
SELECT 1 IS DISTINCT FROM 2 AND false, 1 IS NOT DISTINCT FROM 2 OR true
SELECT $1::float8, $2::float8, $3::numeric, $4::real, $5::text, $6::text -- with [1e300, 0.30000000000000004, 1e21, 16777217, 1.5, true]
SELECT $1::bytea, $2::text[], $3::jsonb, $4::jsonb, $5::timestamptz -- with ["abc", [], "null", {"json": "s"}, "2026-01-01 10:00+02"]
SELECT 1.5::numeric / 1000000, 123456789.123 / 0.001, 1::numeric / 10000, 9999 / 9999.0, 5.5 % 2, 1e-20::numeric, round(-0.5), round(0.004, 2), ceil(-0.5), -5.5 % 2, round(5, 2), round(7)
SELECT nullif(quantity, 0), total / nullif(quantity, 0), coalesce(quantity, total), coalesce(due, created_at), coalesce($1, total) FROM orders ORDER BY id -- with [null]
UPDATE samples SET big = 2.5, code = 'abcd ', wave = 1, data = 'x', raw = '1.5' WHERE id = 2 RETURNING big, code, wave, data, raw, code = 'abcd', length(code)
INSERT INTO orders (total) SELECT n FROM unnest($1::numeric[]) n RETURNING id, total -- with [[1, 2]]
UPDATE orders SET total = (SELECT sum(total) FROM orders) WHERE id IN (1, 2) RETURNING id, total
INSERT INTO customers (id, name, balance) VALUES ($1, 'bob', 1.10) ON CONFLICT (name) DO UPDATE SET balance = customers.balance + excluded.balance RETURNING balance -- with ["aaaaaaaa-0000-4000-8000-000000000003"]
INSERT INTO customers (id, name) VALUES (gen_random_uuid(), 'bob') ON CONFLICT DO NOTHING
INSERT INTO customers (id, name) VALUES (gen_random_uuid(), 'bob') -- fails 23505
INSERT INTO customers (id, name) VALUES (gen_random_uuid(), 'bob') ON CONFLICT (name) DO UPDATE SET balance = balance + 1 -- fails 42702
INSERT INTO customers (id) VALUES (gen_random_uuid()) -- fails 23502 -- other detail
UPDATE orders SET customer = gen_random_uuid() -- fails 23503 -- other detail
UPDATE orders o SET total = o.total + c.balance FROM customers c WHERE c.id = o.customer AND c.name = 'bob' RETURNING o.total
DELETE FROM orders o USING customers c WHERE c.id = o.customer AND c.name = 'bob' RETURNING o.id
WITH gone AS (SELECT id FROM customers WHERE name = 'ada') DELETE FROM customers WHERE id IN (SELECT id FROM gone)
SELECT count(*) FROM orders
SELECT "missing" FROM orders -- fails 42703
SELECT * FROM missing -- fails 42P01
SELECT $1::int -- fails 08P01
SELECT FROM WHERE ( -- fails 42601
CREATE TABLE other (id int) -- fails refused

-- Statements of query builders, on rows that the migration wrote
SELECT * FROM "Authors" ORDER BY id
select "id" from "Authors" where "active" = $1 and "seen" < $2 order by "id" -- with [true, "2026-01-01T11:15:00+01:00"]
SELECT "Authors"."fullName" FROM "Authors" WHERE "Authors".rate > $1::NUMERIC(5, 2) ORDER BY "Authors".id LIMIT $2::INTEGER OFFSET $3::INTEGER -- with ["9.001", 5, 0]
SELECT "a"."id" "x",SUM("p"."price") "s" FROM "Authors" "a" JOIN "posts" "p" ON "a"."id"="p"."author" GROUP BY "a"."id" HAVING SUM("p"."price")>9.5 ORDER BY "s"
SELECT slug FROM posts ORDER BY slug FOR NO KEY UPDATE
SELECT slug FROM posts ORDER BY slug FOR KEY SHARE
SELECT slug FROM posts WHERE created BETWEEN $1 AND $2 ORDER BY slug -- with ["2026-01-01T01:00:00+01:00", "2026-01-02T05:30:00+0530"]
SELECT slug FROM posts WHERE (author, views) IN (SELECT author, max(views) FROM posts GROUP BY author) ORDER BY slug
SELECT slug FROM posts WHERE (author, price) IN (VALUES (-3, 9.5))
SELECT 1 WHERE (1, NULL::int) NOT IN (SELECT 1, 2)
SELECT -views AS views FROM posts ORDER BY (views)
SELECT count(*), 0 AS author FROM posts GROUP BY (author) ORDER BY 1
SELECT slug FROM posts ORDER BY slug COLLATE "C"
SELECT DISTINCT ON (author) author, slug FROM posts ORDER BY author, price DESC
SELECT DISTINCT ON (p.views) * FROM posts p ORDER BY p.views DESC, created LIMIT 1
SELECT DISTINCT ON (1) views AS v, count(*) FROM posts GROUP BY views, author ORDER BY v, author
SELECT DISTINCT ON (views) views FROM posts
SELECT $1 AS n UNION ALL SELECT views FROM posts ORDER BY 1 -- with [10]
SELECT slug, NULL AS a FROM posts UNION SELECT NULL, views FROM posts ORDER BY 1, 2
WITH s AS (SELECT 1 AS a, 2 AS a, 3 AS "A") SELECT *, "A", to_json(s) FROM s
SELECT id = id FROM (SELECT gen_random_uuid() AS id FROM posts) u
SELECT random() < 1, random() >= 0, r = r FROM (SELECT random() AS r FROM posts) s
SELECT ntile(2) OVER (ORDER BY slug), count(*) OVER (), max(price) OVER (ORDER BY slug ROWS 1 PRECEDING) FROM posts ORDER BY slug
SELECT lower(slug) FILTER (WHERE false), upper(DISTINCT slug) FROM posts -- fails 42809
SELECT concat($1, 'a') -- with ["a"] -- fails 42P18
SELECT $1 IS NULL -- with [1] -- fails 42P18
SELECT concat_ws('-', slug, NULL, price), left(slug, 1), right('abc', -1), split_part('a,b', ',', 2), starts_with(slug, 'a'), array_to_string(ARRAY[1, NULL, 2], ',') FROM posts ORDER BY slug
SELECT concat_ws($1, 'a', 'b'), concat_ws(NULL, 'a'), split_part('a,b', ',', -1), split_part('a', '', 1), split_part('a', ',', 3), left('äbc', -1), right('abc', 9) -- with ["-"]
SELECT 'abc'::char(5) || 'x', 'abc'::char(5) LIKE 'abc', concat('a'::char(3), 'b'), to_json('a'::char(3)), 'a '::text = 'a'::char(2)
SELECT extract(epoch FROM (seen - born)), extract(epoch FROM seen - interval '1 day'), extract(epoch FROM seen - $1), extract(epoch FROM born), interval '1 day' + seen FROM "Authors" WHERE id < 0 ORDER BY id -- with ["2026-01-01"]
SELECT (seen AT TIME ZONE 'utc')::text, ((seen AT TIME ZONE 'UTC') AT TIME ZONE 'UTC')::text FROM "Authors" WHERE id = -3
SELECT created + interval '1' day, interval '-2' hour + created FROM posts WHERE slug = 'a'
SELECT '2026-01-01 10:00:00 UTC'::timestamptz, '2026-01-01 10:00:00.000 +01:00'::timestamptz
SELECT meta #>> '{a,0}', meta #> '{a}' FROM posts ORDER BY slug
SELECT jsonb_set('{"a":{"b":1}}', '{a,c}', '[1]'), jsonb_set('{"a":1}', '{x,y}', '1'), '["a","b",1]'::jsonb - 'a', '{"a":[{"b":null}]}'::json #>> '{a,-1,b}', '{"0":1}'::jsonb #> '{0}', jsonb_build_array(), json_build_array(1, NULL, 'a')

-- Whole rows, LATERAL and set-returning functions
select "id", (select coalesce(json_agg(agg), '[]') from (select "slug", "price", "created", "meta" from "posts" where "posts"."author" = "a"."id" order by "views" desc) as agg) as "posts" from "Authors" as "a" order by "id"
select "slug", (select to_json(obj) from (select "id", "fullName", "active", "born" from "Authors" where "id" = "posts"."author" and "active") as obj) as "author" from "posts" order by "slug"
SELECT a.id, json_agg(p ORDER BY p.slug), jsonb_agg(p.* ORDER BY p.slug) FILTER (WHERE p.slug IS NOT NULL), row_to_json(a), to_jsonb(a.*) FROM "Authors" a LEFT JOIN posts p ON p.author = a.id GROUP BY a.id ORDER BY a.id
SELECT to_json(a) FROM "Authors" a RIGHT JOIN posts p ON p.author = a.id ORDER BY p.slug
SELECT json_agg(x) FROM (SELECT id, (SELECT coalesce(json_agg(agg), '[]') FROM (SELECT slug FROM posts WHERE author = a.id ORDER BY slug DESC) agg) AS posts FROM "Authors" a WHERE id < 0 ORDER BY seen DESC) x
SELECT json_agg(ARRAY[views]), json_agg(meta), json_agg(day) FROM posts WHERE views = 9
select "a"."id", "a_posts"."data" as "posts" from "Authors" "a" left join lateral (select coalesce(json_agg(json_build_array("a_posts"."slug", "a_posts"."price") order by "a_posts"."slug" desc), '[]'::json) as "data" from (select * from "posts" "a_posts" where "a_posts"."author" = "a"."id" order by "a_posts"."slug" desc limit $1) "a_posts") "a_posts" on true order by "a"."id" -- with [5]
SELECT a.id, p.* FROM "Authors" a LEFT JOIN LATERAL (SELECT *, views / 7.0::float8 AS f, ARRAY[slug, NULL] AS l, 'x'::bytea AS b, views > 5 AS hot FROM posts WHERE author = a.id ORDER BY price LIMIT 1) p ON true ORDER BY a.id
SELECT l.* FROM LATERAL (SELECT '[1]'::text AS t, 'null'::jsonb AS j, '"s"'::json AS s, 9007199254740993 AS b, 0.1::real AS r, ARRAY['{"a":1}'::jsonb] AS js, ARRAY[]::int[] AS e, '12'::text AS n, 'a'::char(3) AS c) l
SELECT a.id, n FROM "Authors" a, LATERAL (SELECT count(*) AS n FROM posts WHERE author = a.id) c WHERE n > 0 ORDER BY a.id
SELECT a.id, to_json(l), to_jsonb(u) FROM "Authors" a LEFT JOIN LATERAL (SELECT slug FROM posts WHERE author = a.id ORDER BY 1 LIMIT 1) l ON true LEFT JOIN unnest(ARRAY[-3], ARRAY['x']) u(id, t) ON u.id = a.id WHERE a.id < 0 ORDER BY 1
SELECT ARRAY(SELECT slug FROM posts ORDER BY price DESC), ARRAY(SELECT 1 WHERE false)
SELECT * FROM unnest($1::text[], $2::numeric[]) AS u(slug, price) -- with [["a", "b", null], ["1.50"]]
SELECT * FROM unnest($1::text[]) WITH ORDINALITY AS u(slug, n) ORDER BY n DESC -- with [["x", "y"]]
SELECT unnest($1::int[]) AS n, unnest($2::text[]) ORDER BY n DESC -- with [[1, 2], ["a"]]
SELECT slug, e FROM posts CROSS JOIN LATERAL unnest(ARRAY[views]) e WHERE slug = 'a'
SELECT slug, e FROM posts CROSS JOIN LATERAL jsonb_array_elements(meta -> 'a') e WHERE slug = 'a'
SELECT e ->> 'n', e.value, value FROM jsonb_array_elements($1) e -- with [{"json": [{"n": 1.50}, null, "s"]}]
SELECT slug, t FROM posts, jsonb_array_elements_text(meta -> 'a') AS x(t) WHERE slug = 'a'
SELECT d, d::date, (SELECT count(*) FROM posts WHERE day = d::date) FROM generate_series('2026-01-01'::date, $1, '1 day') d -- with ["2026-01-03"]
SELECT * FROM generate_series(10, 1, -4) WITH ORDINALITY
SELECT * FROM generate_series(1, 2, 0) -- fails 22023

-- Defaults, keys and upserts
INSERT INTO "Authors" ("fullName") VALUES ('dee') RETURNING *
insert into "Authors" ("id", "fullName", "active", "rate") values (default, $1, default, $2), (default, $3, $4, default) returning "id", "active", "rate" -- with ["eve", 2.345, "fay", false]
INSERT INTO "Authors" (id, "fullName") VALUES (-9, 'i'), (DEFAULT, 'j') RETURNING id < 0
INSERT INTO "Authors" ("fullName", rate) SELECT p0::VARCHAR, p1::NUMERIC(5, 2) FROM (VALUES ($1::VARCHAR, $2::NUMERIC(5, 2), 0), ($3::VARCHAR, $4::NUMERIC(5, 2), 1)) AS imp_sen(p0, p1, sen_counter) ORDER BY sen_counter RETURNING "Authors".rate, "Authors"."fullName" AS id__1 -- with ["gus", 1, "hal", 2]
INSERT INTO posts (slug) VALUES ($1) -- with [null] -- fails 23502 -- other detail
INSERT INTO posts (views) VALUES (1) -- fails 23502 -- other detail
UPDATE posts SET slug = NULL WHERE slug = 'a' -- fails 23502 -- other detail
INSERT INTO posts (slug, views, views) VALUES ('q', 1, 2) -- fails 42701
UPDATE posts SET views = 1, views = 2 -- fails 42601
INSERT INTO posts (slug) VALUES ('d') RETURNING created = now(), day = current_date, meta
SELECT slug FROM posts WHERE day = created::date ORDER BY slug
INSERT INTO events (note) VALUES ('a'), ('b') RETURNING length(id::text), at = now()
INSERT INTO events (id, at, note) VALUES (DEFAULT, DEFAULT, 'a'), (gen_random_uuid(), '2026-01-01', DEFAULT) RETURNING note, at = now()
INSERT INTO events (note) SELECT slug FROM posts
SELECT count(DISTINCT id), count(*) FROM events
insert into "posts" ("slug", "price") values ($1, $2) on conflict ("slug") do update set "price" = "excluded"."price" where "posts"."price" is distinct from "excluded"."price" returning * -- with ["a", 1]
INSERT INTO posts (slug, views) VALUES ('a', 1) ON CONFLICT (slug) DO UPDATE SET (views, price) = (excluded.views, 2) RETURNING views, price
INSERT INTO posts (slug, views) SELECT * FROM unnest($1::text[], $2::int[]) ON CONFLICT (slug) DO UPDATE SET views = excluded.views -- with [["a", "e"], [3, 4]]
UPDATE posts SET views = u.n FROM unnest($1::text[], $2::int[]) AS u(slug, n) WHERE posts.slug = u.slug RETURNING posts.views -- with [["a"], [3]]
UPDATE posts SET views = DEFAULT, price = DEFAULT WHERE slug = 'b' RETURNING views, price
UPDATE posts SET views = (SELECT sum(views) FROM posts q WHERE q.slug <= posts.slug)
WITH old AS (SELECT slug, views FROM posts) UPDATE posts SET views = (SELECT sum(views) FROM old WHERE old.slug <= posts.slug)
SELECT slug, views FROM posts ORDER BY slug

-- Forms that Prisma, Django and SQLAlchemy write. Only PostgreSQL has the enum "Plan".
INSERT INTO "public"."Team" ("id","shortName","plan","opens","data") VALUES ($1,$2,CAST($3::text AS "public"."Plan"),$4,$5) RETURNING "public"."Team"."id", "public"."Team"."plan"::text, "public"."Team"."opens" -- with [1, "red", "PRO", "09:30:00.250", "{\"a\": {\"b\": [5, \"x\"]}, \"n\": 10}"]
INSERT INTO "Team" ("id", "shortName", "seats") SELECT * FROM UNNEST(($1)::integer[], ($2)::varchar[], ($3)::integer[]) RETURNING "Team"."id" -- with [[2, 3], ["green", "blue"], [4, null]] -- types [1005, 0, 1005]
SELECT COUNT(*) AS "_count$_all" FROM (SELECT "public"."Team"."id" FROM "public"."Team" WHERE (1=1 AND "public"."Team"."shortName"::text LIKE ('%' || $1 || '%')) OFFSET $2) AS "sub" -- with ["re", "0"]
SELECT CAST($1::text[] AS "public"."Plan"[])::text[] AS plans, "public"."Team".* FROM "public"."Team" ORDER BY 2 -- with [["PRO"]]
SELECT id FROM "Team" WHERE ("public"."Team"."data"#>ARRAY[$1]::text[])::jsonb > $2 AND JSONB_TYPEOF(("data"#>ARRAY[$1]::text[])::jsonb) = 'number' -- with ["n", "9"]
SELECT a, b, a < b, a >= b, jsonb_typeof(a) FROM jsonb_array_elements($1) WITH ORDINALITY x(a, i), jsonb_array_elements($1) WITH ORDINALITY y(b, j) ORDER BY i, j -- with [{"json": [null, "a", "b", 9, 10, false, true, [], [1], {}]}]
SELECT t.data[$1::TEXT][$2::TEXT][$3::INT], data['n'], data ?| $4, data ?& $4 FROM "Team" t ORDER BY id -- with ["a", "b", -1, ["n", "z"]]
SELECT $1 AS "a" FROM "Team" WHERE UPPER("Team"."shortName"::text) LIKE UPPER($2) AND "Team"."id" < $3 LIMIT 1 FOR UPDATE OF "Team" SKIP LOCKED -- with [1, "R%", 3000] -- types [21, 0, 20]
UPDATE "Team" SET "seats" = (CASE WHEN ("Team"."id" = $1) THEN $2 ELSE NULL END)::integer WHERE "Team"."id" IN ($1) -- with [2, 7] -- types [21, 21]
SELECT DATE_TRUNC($1, created AT TIME ZONE $2), (created AT TIME ZONE $2)::date, (created AT TIME ZONE $2)::time, EXTRACT(ISOYEAR FROM created AT TIME ZONE 'UTC'), extract(doy FROM created), created + $3, created < STATEMENT_TIMESTAMP() FROM posts WHERE slug = 'b' -- with ["month", "America/Chicago", "1 day 0:30:00"] -- types [0, 0, 1186]
SELECT TIMESTAMP '2026-03-29 02:30' AT TIME ZONE 'Europe/Paris', timezone('europe/paris', TIMESTAMP '2026-10-25 02:30'), pg_catalog.reverse('äb')
SELECT opens > '09:30', opens < '10:00', opens::time(1), to_json(opens) FROM "Team" ORDER BY opens, id
INSERT INTO "Team" (id, "shortName") VALUES (3, 'navy') ON CONFLICT ON CONSTRAINT "Team_pk" DO UPDATE SET "shortName" = excluded."shortName" RETURNING "shortName"
INSERT INTO "Team" (id, "shortName") VALUES (3, 'navy') ON CONFLICT ON CONSTRAINT missing DO NOTHING -- fails 42704
SELECT pg_advisory_xact_lock(hashtext($1)), pg_try_advisory_xact_lock($2), pg_try_advisory_xact_lock_shared(1, 2) -- with ["a", 7]
SELECT created + '-1 day 23:00:00'::interval, created - '-3 days 0:00:00.000001'::interval, meta->'a'->-1, sum(views) OVER (ORDER BY slug ROWS $1::INTEGER PRECEDING) FROM posts WHERE slug < 'd' ORDER BY slug -- with [1] -- types [21]
SELECT '10.0.0.1'::inet::text -- embedded refuses the type inet

-- Constraint violations
INSERT INTO members VALUES (1, 1, NULL, 'a@x', 1, 1), (2, 1, 1, 'b@x', 2, 2)
INSERT INTO "Team" (id, "shortName") VALUES (8, 'new'), (9, $1) RETURNING id -- with ["red"] -- fails 23505
INSERT INTO "Team" (id, "shortName") VALUES (7, 'o'), (8, 'p'), (8, 'q') -- fails 23505
WITH s AS (SELECT 2 AS n) INSERT INTO members (id, email) SELECT n, 'c@x' FROM s -- fails 23505
UPDATE members m SET level = t.id FROM "Team" t WHERE t.id = m."teamId" -- fails 23505
UPDATE members SET a_number_with_a_name_that_is_too_long_for_its_constraint = 5 -- fails 23505
INSERT INTO members (id, email) VALUES (3, 'A@x') -- fails 23505 -- other detail
INSERT INTO members (id, email) VALUES (3, 'c@x'), (4, NULL) -- fails 23502
UPDATE "Team" SET seats = -1 WHERE id = 1 -- fails 23514
INSERT INTO members (id, email, level) VALUES (3, $1 || $1 || $1, 10) -- with ["äbcdefghijklmnopqrstuvwxyz"] -- fails 23514
UPDATE members SET mentor = id WHERE id = 2 -- fails 23514
INSERT INTO members (id, email, level) VALUES (999, 'c@x', 5) -- fails 23514
INSERT INTO members (id, "teamId", email) VALUES (3, 2, 'c@x'), (4, 77, 'd@x') RETURNING id -- fails 23503
INSERT INTO members (id, mentor, email) VALUES (3, 4, 'c@x'), (4, 77, 'd@x') -- fails 23503
UPDATE members SET mentor = $1 -- with [77] -- fails 23503
DELETE FROM "public"."Team" WHERE "public"."Team"."id" < $1 -- with [3] -- fails 23503 -- before version 18
DELETE FROM members WHERE id = 1 -- fails 23503

-- Refusals come last, because PostgreSQL applies these writes.
UPDATE samples SET wide = 1234567890.1234567891 -- embedded refuses 15 significant digits
UPDATE samples SET free = 30.30 -- embedded refuses declare a scale
UPDATE samples SET wave = 'NaN' -- embedded refuses NaN
UPDATE posts SET views = 1 RETURNING (SELECT sum(views) FROM posts) -- embedded refuses a subquery on the changed table
UPDATE posts SET views = 2 FROM "Authors" a WHERE a.id = author RETURNING a.rate -- embedded refuses columns of other tables
SELECT to_json(s) FROM posts LEFT JOIN (SELECT 1) s ON false -- embedded refuses in an outer join
SELECT now() + '-1d 2h' -- embedded refuses cannot read the interval
SELECT count(*) FROM generate_series(1, 100001) -- embedded refuses at most 100000 values
SELECT 1 INTERSECT ALL SELECT 1 -- embedded refuses INTERSECT ALL
SELECT to_char(now(), 'YYYY') -- embedded refuses to_char
SELECT tags FROM customers ORDER BY tags -- embedded refuses the order of text[]

-- A serial never goes back
INSERT INTO tickets (code) VALUES ('a'), ('b') RETURNING *
DELETE FROM tickets WHERE code = 'b'
INSERT INTO tickets (code) VALUES ('b') RETURNING *
INSERT INTO tickets (code) VALUES ('a') -- fails 23505
INSERT INTO tickets (code) VALUES ('a') ON CONFLICT DO NOTHING RETURNING *
INSERT INTO tickets (code) VALUES ('a') ON CONFLICT (code) DO UPDATE SET code = 'a' RETURNING *
INSERT INTO tickets (code) SELECT code FROM tickets ON CONFLICT DO NOTHING RETURNING *
INSERT INTO tickets (code) SELECT code FROM tickets WHERE false RETURNING *
INSERT INTO tickets (id, position, code) VALUES (DEFAULT, 2, 'c'), (2, DEFAULT, 'd'), (DEFAULT, DEFAULT, 'e') RETURNING *
DELETE FROM tickets
INSERT INTO tickets DEFAULT VALUES RETURNING *
INSERT INTO tickets (code) SELECT NULL FROM generate_series(1, 32767) -- fails 2200H

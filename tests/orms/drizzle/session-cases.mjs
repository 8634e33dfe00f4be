// Settings, transaction modes and deferred constraints.

import pg from "pg";

import { config, observe, pool, script, sleep, withClient } from "./driver-cases.mjs";

const TENANT = "SELECT coalesce(current_setting('app.tenant', true), '') AS tenant";
const STATE = `${TENANT}, '2030-01-01Z'::timestamptz::text AS time, (SELECT count(*) FROM notes)`;

/** Runs each query on a pool with these options, and shows that the default pool is not affected. */
async function withPool(options, queries, onConnect) {
  const other = new pg.Pool({ ...config, ...options });
  if (onConnect) other.on("connect", (client) => client.query(onConnect));
  const results = [];
  for (const query of queries) results.push([query, await observe(other, query), await observe(pool, STATE)]);
  await other.end();
  return results;
}

export const sessionCases = {
  localSettings: script(
    ...["BEGIN", "SET LOCAL app.tenant = 'north'", "SAVEPOINT a"],
    { text: "SELECT set_config($1, $2, true)", values: ["app.tenant", "south"] },
    ...["SHOW app.tenant", "ROLLBACK TO a", TENANT, "SELECT pg_advisory_xact_lock(7)", "COMMIT", TENANT],
    ...["SELECT set_config('app.tenant', 'west', true)", TENANT],
    ...["BEGIN; SET LOCAL TIME ZONE 'Asia/Tokyo'; SHOW timezone; COMMIT", "SHOW timezone"],
  ),

  sessionSettings: script(
    ...["SET app.tenant = north", TENANT, "BEGIN; SET SESSION app.tenant TO south; ROLLBACK", TENANT],
    ...["BEGIN; SET app.tenant = east; SET LOCAL app.tenant = west", TENANT, "COMMIT", TENANT],
    ...["BEGIN; SAVEPOINT a; RESET app.tenant", TENANT, "ROLLBACK TO a; COMMIT", TENANT],
    { text: "SELECT set_config($1, $2, $3)", values: ["app.tenant", "one", false] },
    ...[TENANT, "SELECT set_config('app.tenant', concat('t', 'wo'), false)", "SET TIME ZONE 'Nowhere'"],
    ...["SET SCHEMA 'archive'", "SET statement_timeout = '5min'", "SET NAMES 'utf8'", STATE, "RESET ALL", STATE],
  ),

  functionSettings: script(
    ...["BEGIN", "SELECT set_tenant('north')", TENANT, "COMMIT", TENANT, "SELECT set_tenant('south')", TENANT],
    ...["BEGIN", "SELECT set_any('tenant', 'east')", TENANT, "COMMIT", TENANT],
    ...["INSERT INTO notes VALUES (set_any('tenant', 'west'))", TENANT],
    ...["SELECT public.keep_tenant('kept')", TENANT, TENANT, "DISCARD ALL", TENANT],
    ...["SELECT 1 AS first, keep_tenant('second')", TENANT, "DISCARD ALL"],
  ),

  overlappingTenants: () =>
    withClient(async (client) => {
      await client.query("BEGIN; SELECT set_tenant('north')");
      const inner = `BEGIN; SELECT set_tenant('south'); ${TENANT}; COMMIT`;
      const others = [observe(pool, TENANT), observe(pool, inner)];
      await sleep(1);
      return Promise.all([...others, observe(client, `${TENANT}; COMMIT`)]);
    }),

  startupOptions: () =>
    withPool({ options: String.raw`-c search_path=archive,public --statement-timeout=90000 -capp.tenant=a\ b` }, [
      ...[STATE, "SET app.tenant = c", STATE],
      ...["SET app.tenant TO DEFAULT", `BEGIN; ${STATE}; ROLLBACK`, STATE],
    ]),

  clientTimeouts: async () => [
    await withPool({ statement_timeout: 30_000, lock_timeout: 20_000 }, ["SHOW statement_timeout; SHOW lock_timeout"]),
    await withClient(async (client) => {
      const limited = new pg.Client({ ...config, statement_timeout: 1000 });
      await limited.connect();
      const results = [await observe(limited, "SELECT pg_sleep(30)"), await observe(client, "SELECT 1")];
      await limited.end();
      return results;
    }),
  ],

  connectListener: () => withPool({}, [STATE, STATE], "SET search_path TO archive, public; SET TIME ZONE 'Asia/Tokyo'"),

  readOnlyPool: () =>
    withPool({ options: "-c default_transaction_read_only=on" }, [
      ...[STATE, "DELETE FROM notes", "SELECT add_note('refused')"],
      "BEGIN READ WRITE; SELECT add_note('kept'); COMMIT",
    ]),

  readOnlyTransactions: script(
    ...["BEGIN READ ONLY", "SELECT add_note('refused')", "ROLLBACK", "SELECT add_note('kept')"],
    ...["BEGIN READ ONLY", "SELECT 1 AS update -- a comment", "SELECT * FROM notes FOR UPDATE", "COMMIT"],
    ...["SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY", "DELETE FROM notes"],
    ...["SET default_transaction_read_only = off", "SELECT add_note('also kept')"],
  ),

  deferredConstraints: script(
    ...["BEGIN", "INSERT INTO notes VALUES ('undone')", "INSERT INTO pins VALUES ('missing')", "COMMIT"],
    ...["INSERT INTO pins VALUES ('missing')", "INSERT INTO pins VALUES ('missing'); SELECT 1"],
    ...["BEGIN", "SET CONSTRAINTS ALL IMMEDIATE", "COMMIT"],
    ...["BEGIN", "INSERT INTO pins VALUES ('later')", "INSERT INTO notes VALUES ('later')", "COMMIT"],
  ),

  deferredDuringOverlap: () =>
    withClient(async (client) => {
      await client.query("BEGIN; INSERT INTO pins VALUES ('missing')");
      const insert = observe(pool, "INSERT INTO notes VALUES ('kept')");
      await sleep(1);
      return Promise.all([insert, observe(client, "COMMIT")]);
    }),
};

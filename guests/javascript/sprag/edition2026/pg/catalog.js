// Asks the database which tables and locks a statement may have used.

import { queryJson } from "../../pg/catalog.js";

/** Excludes PostgreSQL's and Sprag's own functions. */
const IS_USERS = "oid >= 16384 AND proname !~ '^sprag_'";

/**
 * Only differences are meaningful, because the counters can include the connection's earlier transactions. Null if
 * `track_counts` is off, and undefined on the embedded engine.
 * @type {() => Record<string, [reads: number, changes: number]> | null | undefined}
 */
export const readTableCounters = () =>
  queryJson(`SELECT coalesce(json_object_agg(relname, ARRAY[reads, changes]), '{}') FROM (
      SELECT relname, sum(seq_scan + coalesce(idx_scan, 0) + n_tup_upd + n_tup_del) AS reads,
        sum(n_tup_ins + n_tup_upd + n_tup_del) AS changes
      FROM pg_stat_xact_user_tables GROUP BY relname
    ) counters WHERE reads + changes > 0 HAVING current_setting('track_counts')::boolean`);

/**
 * The tables that this one's foreign keys refer to. Empty if it has a trigger, which could read them too.
 * @type {(table: string) => string[]}
 */
export const findParentTables = (table) =>
  queryJson(
    `SELECT json_agg(parent.relname) FROM pg_constraint
      JOIN pg_class child ON child.oid = conrelid JOIN pg_class parent ON parent.oid = confrelid
      WHERE child.relname = $1 AND NOT EXISTS (
        SELECT 1 FROM pg_trigger JOIN pg_class ON pg_class.oid = tgrelid WHERE relname = $1 AND NOT tgisinternal)`,
    table,
  ) ?? [];

/**
 * Where the schema may skip locked rows or try a lock. A `BEGIN ATOMIC` body has no source text, so it counts.
 * @type {(pattern: RegExp) => { inFunctions?: boolean, inTriggersOrViews?: boolean }}
 */
export const findLockProbes = ({ source }) =>
  queryJson(
    `WITH RECURSIVE probes AS (
      SELECT oid, proname, prorettype FROM pg_proc WHERE ${IS_USERS} AND prosrc ~* $1
      UNION SELECT caller.oid, caller.proname, caller.prorettype FROM probes
        JOIN (SELECT * FROM pg_proc WHERE ${IS_USERS}) caller ON strpos(lower(prosrc), lower(probes.proname)) > 0
    ), views AS MATERIALIZED (SELECT definition FROM pg_views WHERE schemaname !~ '^(pg_catalog|information_schema)$')
    SELECT json_build_object(
      'inFunctions', EXISTS (SELECT 1 FROM probes),
      'inTriggersOrViews', EXISTS (SELECT 1 FROM probes WHERE prorettype = 'trigger'::regtype) OR EXISTS (
        SELECT 1 FROM views LEFT JOIN probes ON true WHERE definition ~* $1 OR strpos(definition, proname) > 0))`,
    `^$|${source}`,
  ) ?? {};

/** @type {() => boolean} Whether a view calls a function that is allowed to write. */
export const hasVolatileView = () =>
  queryJson(`SELECT to_json(count(*) > 0) FROM pg_depend JOIN pg_proc ON oid = refobjid
    WHERE classid = 'pg_rewrite'::regclass AND refclassid = pg_proc.tableoid AND provolatile = 'v'`) ?? false;

// Asks the database about effects that a statement's text does not show.

import { errorFields, queryText, toParameter } from "./host.js";

/** The embedded engine has no catalogs, and reports that as an unsupported feature or an unknown name. */
const NO_CATALOG = ["0A000", "42P01", "42883"];
/** Excludes PostgreSQL's and Sprag's own functions. */
export const IS_USERS = "oid >= 16384 AND proname !~ '^sprag_'";

/**
 * Returns the query's only value, which is JSON. Undefined on the embedded engine.
 * @type {(query: string, ...values: string[]) => any}
 */
export function queryJson(query, ...values) {
  try {
    return JSON.parse(queryText(query, values.map(toParameter)).rows[0]?.[0] ?? "null");
  } catch (error) {
    if (NO_CATALOG.includes(errorFields(error)?.code ?? "")) return undefined;
    throw error;
  }
}

/** @type {(name: string) => string[]} */
export const readFunctionSources = (name) =>
  queryJson("SELECT json_agg(prosrc) FROM pg_proc WHERE proname = $1", name) ?? [];

/**
 * The argument of the SET CONSTRAINTS that defers the initially deferred constraints, or null if there are none. It is
 * ALL if one of them cannot be named.
 * @type {() => string | null}
 */
export const listDeferredConstraints = () =>
  queryJson(`SELECT to_json(CASE WHEN bool_and(can_name) THEN string_agg(name, ',') ELSE 'ALL' END) FROM (
      SELECT format('%s.%I', connamespace::regnamespace, conname) AS name,
        bool_and(condeferrable) AND has_schema_privilege(connamespace, 'USAGE') AS can_name
      FROM pg_constraint GROUP BY connamespace, conname HAVING bool_or(condeferred)
    ) names HAVING count(*) > 0`);

/**
 * @typedef {object} Schema The features that need work at the end of a transaction.
 * @property {boolean} [isEmbedded]
 * @property {boolean} [hasDeferrable]
 * @property {string[] | null} [setters] The functions that may change settings.
 * @property {string[] | null} [settingNames] The settings that functions and policies name.
 */

/** The start of a SET statement in a function's source, as opposed to the SET of an UPDATE. */
const SET = String.raw`(?:^|[;'']|\m(?:begin|then|else|loop))(?:\s|--[^\n]*\n)*set\s+`;
const SCHEMA = String.raw`WITH functions AS (
    SELECT proname, prosrc FROM pg_proc p WHERE ${IS_USERS}
      AND NOT EXISTS (SELECT 1 FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e'))
  SELECT json_build_object(
    'hasDeferrable', EXISTS (SELECT 1 FROM pg_constraint WHERE condeferrable),
    'setters', (SELECT json_agg(proname) FROM functions WHERE prosrc ~* '^$|set_config|${SET}'),
    'settingNames', (
      SELECT json_agg(DISTINCT lower(found[1]))
      FROM (SELECT prosrc FROM functions UNION SELECT concat(qual, with_check) FROM pg_policies) sources,
        regexp_matches(prosrc, '(?:(?:set_config|current_setting)\s*\(\s*''|${SET}(?:local\s+|session\s+)?"?)'
          || '(\w+(?:\.\w+)+|search_path|timezone)', 'gi') found))
--sprag:cache`;

/**
 * The host caches the result, so that a run needs no round trip for it.
 * @type {() => Schema}
 */
export function readSchema() {
  const schema = queryJson(SCHEMA);
  return schema === undefined ? { isEmbedded: true } : (schema ?? {});
}

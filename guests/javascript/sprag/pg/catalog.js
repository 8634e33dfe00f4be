// Asks the database about effects that a statement's text does not show.

import { errorFields, queryText, toParameter } from "./host.js";

/** @import { Catalog } from "./host.js" */

/** The embedded engine has no catalogs, and reports that as an unsupported feature or an unknown name. */
const NO_CATALOG = ["0A000", "42P01", "42883"];

/**
 * Returns the query's only value, which is JSON. Undefined on the embedded engine.
 * @type {(query: string, ...values: string[]) => any}
 */
function queryJson(query, ...values) {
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
 * @property {string[]} [setters] The functions that may change settings.
 * @property {string[]} [settingNames] The settings that functions and policies name.
 */

/** @type {(catalog: Catalog | undefined) => Schema} */
export function toSchema(catalog) {
  if (!catalog) return { isEmbedded: true };
  const { hasDeferrableConstraints, setters, settingNames } = catalog;
  return { hasDeferrable: hasDeferrableConstraints, setters: setters.length > 0 ? setters : undefined, settingNames };
}

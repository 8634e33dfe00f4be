// The host's check of the address that a driver connects to.

import { createRequire } from "node:module";

import { importer, textError } from "./database.js";

/** @import { Address } from "../pg/host.js" */
/** @import { Run } from "./run.js" */

/** @type {(host: string) => string} */
const normalizeHost = (host) => host.toLowerCase().replace(/^\[(.*)\]$/, "$1");

/** @type {(url: string) => Address} */
function resolveUrl(url) {
  const { Client } = createRequire(importer)("pg");
  return new Client(url).connectionParameters;
}

/** @type {(alias: string) => Address} An alias is a connection string or HOST:PORT/DATABASE. */
function parseAlias(alias) {
  if (alias.includes("://")) return resolveUrl(alias);
  const [, host, port = 5432, database] = /^(\/[^:]+|\[.+\]|[^:/]+)(?::(\d+))?(?:\/(.+))?$/.exec(alias) ?? [];
  if (!host) throw new TypeError("each of sqlAliases must be HOST:PORT/DATABASE or a connection string");
  return { host, port: Number(port), database };
}

/** @type {(given: Address, known: Address) => boolean} */
const matches = ({ host, port, database }, known) =>
  (host === undefined || normalizeHost(host) === normalizeHost(known.host ?? "")) &&
  (port === undefined || port === known.port) &&
  (database === undefined || database === known.database);

/** @type {(run: Run, storeUrl: string, given: Address) => void} */
export function checkAddress(run, storeUrl, given) {
  const known = run.callStub(() => [resolveUrl(storeUrl), ...(run.options.sqlAliases ?? []).map(parseAlias)]);
  if (known.some((address) => matches(given, address))) return;
  const address = `${given.host ?? "localhost"}:${given.port ?? 5432}${given.database ? `/${given.database}` : ""}`;
  const text =
    `the database ${address} is not the endpoint's store, and a handler can use no other. If that address means the ` +
    `store, add it to sql_aliases in sprag.toml, and to the test host's options: sqlAliases: ["${address}"]`;
  run.refuse("sql-refused", `sql:${address}`, text);
  throw textError("refused", text);
}

// The address that the program has given to `pg`. The host checks it against the endpoint's store.

/** @import { Address } from "./host.js" */
/** @import { ClientParameters } from "./session.js" */

const DEFAULT_HOST = "localhost";
const DEFAULT_PORT = 5432;

/**
 * Leaves out the defaults of `pg`, unless the program has named a server: its port and database are then implied too.
 * `options` is the client's argument.
 * @type {(parameters: ClientParameters, options: any) => Address}
 */
export function findAddress({ host, port, database, user }, options) {
  const { PGHOST, PGPORT, PGDATABASE } = globalThis.process?.env ?? {};
  const hasUrl = typeof options === "string" ? options !== "" : options?.connectionString;
  // The comparisons find the values that the program has put into `pg.defaults`.
  if (hasUrl || options?.host || PGHOST || host !== DEFAULT_HOST) return { host, port, database };
  return {
    port: options?.port || PGPORT || port !== DEFAULT_PORT ? port : undefined,
    database: options?.database || PGDATABASE || database !== user ? database : undefined,
  };
}

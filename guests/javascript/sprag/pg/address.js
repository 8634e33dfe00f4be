// The addresses that the program has given to `pg`. The host checks them against the endpoint's store.

/** @import { Address } from "./host.js" */
/** @import { ClientParameters } from "./session.js" */

const DEFAULT_HOST = "localhost";
const DEFAULT_PORT = 5432;

/** @type {{ first?: string, hasSeveral?: boolean }} */
let given = {};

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

/** @param {Address} address */
export function addAddress({ host, port, database }) {
  const key = `${host?.toLowerCase()}:${port}/${database}`;
  given.first ??= key;
  given.hasSeveral ||= key !== given.first;
}

export const isOnlyAddress = () => !given.hasSeveral;

/** @param {() => Promise<void>} warmUp */
export async function withoutAddingAddresses(warmUp) {
  const saved = given;
  given = {};
  try {
    await warmUp();
  } finally {
    given = saved;
  }
}

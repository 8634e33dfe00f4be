// The adapters for PostgreSQL.

import { connectionErrors } from "./database-errors.js";
import { Database, compile, execute } from "./database.js";
import { kyselyDriver, prismaDriver } from "./orm-drivers.js";
import { OnceAborted } from "./results.js";
import { postgresql as sources } from "./statements.js";

/** @import * as api from "./index.js" */
/** @import { Dialect, Driver, Query } from "./database.js" */

const statements = compile(sources, (position) => `$${position}`);
// "sprag" in ASCII
const CREATE_LOCK = 0x7370726167;
const NO_ACTIVE_TRANSACTION = "25P01";

/** @type {Dialect} */
const dialect = {
  statements,
  begin: async (query, claim) => (await execute(query, statements.begin[0], claim))[0].state,
  async createTables(query) {
    // Two concurrent CREATE TABLE IF NOT EXISTS can both try to create the table.
    await query(`SELECT 1 AS locked FROM pg_advisory_xact_lock(${CREATE_LOCK})`, []);
    // CREATE INDEX IF NOT EXISTS locks the table even if the index exists, so it would wait for every running job.
    const exists =
      "to_regclass('sprag_markers_dispatched') IS NOT NULL AND to_regclass('sprag_fences_dispatched') IS NOT NULL";
    if ((await query(`SELECT 1 AS found WHERE ${exists}`, [])).length > 0) return;
    for (const { text } of statements.create) await query(text, []);
  },
};

/** @type {WeakSet<object>} */
const guarded = new WeakSet();

/**
 * pg reports a lost connection as an `error` event, which ends the process unless it has a listener. The connection's
 * statements are rejected as well, so a job still gets the error.
 * @param {any} pool
 */
function guardPool(pool) {
  // With a single Client, concurrent jobs would share one transaction.
  if (typeof pool?.totalCount !== "number") throw new TypeError("the adapter needs a Pool of the package pg");
  if (guarded.has(pool)) return;
  guarded.add(pool);
  pool.on("acquire", (/** @type {any} */ client) => {
    if (guarded.has(client)) return;
    guarded.add(client);
    client.on("error", (/** @type {Error} */ error) => connectionErrors.add(error));
  });
  pool.on("error", (/** @type {Error} */ error) => {
    if (pool.listenerCount("error") === 1) process.emitWarning(`lost an idle PostgreSQL connection: ${error.message}`);
  });
}

/** @type {(client: any) => Promise<boolean>} */
async function isInTransaction(client) {
  if (typeof client?.query !== "function") return false;
  if (client.getTransactionStatus) return ["T", "E"].includes(client.getTransactionStatus());
  // Older versions of pg do not keep the status.
  try {
    await client.query("SAVEPOINT sprag_probe; RELEASE sprag_probe");
    return true;
  } catch (error) {
    if (/** @type {any} */ (error).code === NO_ACTIVE_TRANSACTION) return false;
    throw error;
  }
}

/**
 * @param {any} pool
 * @param {boolean} prepare
 * @param {(client: any, body: (transaction: unknown) => Promise<void>) => Promise<any>} transact Begins a
 *   transaction, and returns the result of its COMMIT.
 * @param {(transaction: any) => unknown} clientOf
 * @returns {Driver}
 */
function poolDriver(pool, prepare, transact, clientOf) {
  guardPool(pool);
  /** @type {(client: any) => Query} */
  const queryIn = (client) => async (text, values, name) =>
    (await client.query({ text, values, name: prepare ? name : undefined })).rows;

  return {
    async transact(body) {
      const client = await pool.connect();
      /** @type {unknown} Makes the pool close the connection, which also ends its transaction. */
      let rollbackError;
      try {
        const { command } = await transact(client, (transaction) => body(transaction, queryIn(client)));
        // The COMMIT of an aborted transaction rolls back without an error.
        if (command !== "COMMIT") throw new OnceAborted("a statement failed after the job had ended; await it");
      } catch (error) {
        await client.query("ROLLBACK").catch((/** @type {unknown} */ cause) => (rollbackError = cause));
        throw error;
      } finally {
        client.release(rollbackError);
      }
    },
    async join(transaction) {
      const client = clientOf(transaction);
      return (await isInTransaction(client)) ? queryIn(client) : undefined;
    },
  };
}

export const schema = sources.create.map((statement) => `${statement};\n`).join("\n");

/** @type {(pool: any, options?: api.PgOptions) => Database} */
export function pg(pool, { prepare = true, ...options } = {}) {
  /** @type {Parameters<typeof poolDriver>[2]} */
  async function transact(client, body) {
    await client.query("BEGIN");
    await body(client);
    return client.query("COMMIT");
  }
  const driver = poolDriver(pool, prepare, transact, (client) => client);
  return new Database(dialect, driver, options);
}

/** @type {(db: any, options?: api.PgOptions) => Database} */
export function drizzle(db, { prepare = true, ...options } = {}) {
  if (!db?.$client || db.session?.client !== db.$client) {
    throw new TypeError("db must be the result of drizzle() from drizzle-orm/node-postgres");
  }
  /**
   * db.transaction never releases a connection on which BEGIN fails, so a database restart could empty the pool.
   * This gives Drizzle a session on a connection that the driver releases.
   * @type {Parameters<typeof poolDriver>[2]}
   */
  async function transact(client, body) {
    let lastResult;
    const query = async (/** @type {unknown[]} */ ...parts) => (lastResult = await client.query(...parts));
    await Object.create(db.session, { client: { value: { query } } }).transaction(body);
    return lastResult;
  }
  const driver = poolDriver(db.$client, prepare, transact, (tx) => tx?.session?.client);
  return new Database(dialect, driver, options);
}

/** @type {(db: any, pool: any, options?: api.DatabaseOptions) => Database} */
export function kysely(db, pool, options) {
  guardPool(pool);
  return new Database(dialect, kyselyDriver(db), options);
}

/** @type {(client: any, options?: api.DatabaseOptions) => Database} */
export function prisma(client, options) {
  return new Database(dialect, prismaDriver(client), options);
}

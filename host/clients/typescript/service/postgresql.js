// The adapters for PostgreSQL.

import { customDriver } from "./custom-driver.js";
import { READ_ONLY, connectionErrors, hasCode } from "./database-errors.js";
import { Database, compile, execute } from "./database.js";
import { kyselyDriver, prismaDriver } from "./orm-drivers.js";
import { onceAborted } from "./results.js";
import { postgresql as sources } from "./statements.js";

/** @import * as api from "./index.js" */
/** @import { Dialect, Driver, Query } from "./database.js" */

const statements = compile(sources, (position) => `$${position}`);
// "sprag" in ASCII
const CREATE_LOCK = 0x7370726167;
const NO_ACTIVE_TRANSACTION = "25P01";
const LATE_STATEMENT = "the job's transaction has ended, so its connection takes no more statements; await each one";

/** @type {Dialect} */
const dialect = {
  statements,
  begin: async (query, claim) => (await execute(query, statements.begin[0], claim))[0].state,
  // One statement, because a custom adapter has no transaction here.
  async createTables(query) {
    const body = [
      // Two concurrent CREATE TABLE IF NOT EXISTS can both try to create the table.
      `PERFORM pg_advisory_xact_lock(${CREATE_LOCK})`,
      // CREATE INDEX IF NOT EXISTS locks the table even if the index exists, so it would wait for every running job.
      "IF to_regclass('sprag_markers_dispatched') IS NOT NULL AND to_regclass('sprag_fences_dispatched') IS NOT NULL " +
        "THEN RETURN; END IF",
      ...sources.create,
    ];
    // Sequelize would rewrite dollar quotes.
    await query(`DO 'BEGIN ${body.join("; ").replaceAll("'", "''")}; END'`, []);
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

/** @type {(query: Query) => Promise<boolean>} */
async function probeTransaction(query) {
  try {
    await query("SAVEPOINT sprag_probe", []);
  } catch (error) {
    if (hasCode(error, NO_ACTIVE_TRANSACTION)) return false;
    throw error;
  }
  await query("RELEASE sprag_probe", []);
  return true;
}

/** Named statements would fail behind a pooler in transaction mode. @type {(client: any) => Query} */
const queryIn = (client) => async (text, values) => (await client.query({ text, values })).rows;

/** @type {(client: any) => Promise<boolean>} */
async function isInTransaction(client) {
  if (typeof client?.query !== "function") return false;
  // Older versions of pg do not keep the status.
  if (!client.getTransactionStatus) return probeTransaction(queryIn(client));
  return ["T", "E"].includes(client.getTransactionStatus());
}

/**
 * A part of a failed job can run on, as in `Promise.all`. Its statements would commit without the marker, or enter
 * another job's transaction. So the job gets a client that can be revoked.
 * @param {any} client
 */
function lendClient(client) {
  let isRevoked = false;
  /** @param {any[]} parts */
  function query(...parts) {
    if (!isRevoked) return client.query(...parts);
    const callback = parts.find((part) => typeof part === "function");
    const error = new Error(LATE_STATEMENT);
    return callback ? process.nextTick(callback, error) : Promise.reject(error);
  }
  const lent = new Proxy(client, { get: (target, name) => (name === "query" ? query : target[name]) });
  return { lent, revoke: () => void (isRevoked = true) };
}

/**
 * @param {any} pool
 * @param {(client: any) => Promise<unknown>} begin Begins a transaction, and returns the job's argument.
 * @param {(transaction: any) => unknown} clientOf
 * @returns {Driver}
 */
function poolDriver(pool, begin, clientOf) {
  guardPool(pool);
  return {
    async transact(body) {
      const client = await pool.connect();
      const { lent, revoke } = lendClient(client);
      /** Makes the pool close the connection, which also ends its transaction. */
      let isUnusable = false;
      try {
        await begin(lent)
          .then((transaction) => body(transaction, queryIn(client)))
          .finally(revoke);
        const { command } = await client.query("COMMIT");
        // The COMMIT of an aborted transaction rolls back without an error.
        if (command !== "COMMIT") throw onceAborted("a statement failed after the job had ended; await it");
      } catch (error) {
        // After a failover, only a new connection reaches the primary.
        isUnusable = hasCode(error, READ_ONLY);
        await client.query("ROLLBACK").catch(() => (isUnusable = true));
        throw error;
      } finally {
        client.release(isUnusable);
      }
    },
    async join(transaction) {
      const client = clientOf(transaction);
      return (await isInTransaction(client)) ? queryIn(client) : undefined;
    },
  };
}

export const schema = sources.create.map((statement) => `${statement};\n`).join("\n");

/** @type {(pool: any, options?: api.DatabaseOptions) => Database} */
export function pg(pool, options) {
  /** @param {any} client */
  const begin = (client) => client.query("BEGIN").then(() => client);
  const driver = poolDriver(pool, begin, (client) => client);
  return new Database(dialect, driver, options);
}

/** @type {(db: any, options?: api.DatabaseOptions) => Database} */
export function drizzle(db, options) {
  if (!db?.$client || db.session?.client !== db.$client) {
    throw new TypeError("db must be the result of drizzle() from drizzle-orm/node-postgres");
  }
  /**
   * db.transaction never releases a connection on which BEGIN fails, so a database restart could empty the pool.
   * This gives Drizzle a session on the driver's connection. Its callback never ends, because the driver commits.
   * @param {unknown} client
   */
  function begin(client) {
    const session = Object.create(db.session, { client: { value: client } });
    return new Promise((resolve, reject) => {
      session.transaction((/** @type {unknown} */ tx) => new Promise(() => resolve(tx))).catch(reject);
    });
  }
  const driver = poolDriver(db.$client, begin, (tx) => tx?.session?.client);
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

/** @type {(runStatement: api.RunStatement<any>, options?: api.DatabaseOptions) => Database} */
export function custom(runStatement, options) {
  return new Database(dialect, customDriver(runStatement, probeTransaction), options);
}

// The adapters for SQLite.

import { betterSqlite3Driver } from "./better-sqlite3-driver.js";
import { customDriver } from "./custom-driver.js";
import { Database, compile, execute } from "./database.js";
import { kyselyDriver, prismaDriver } from "./orm-drivers.js";
import { wait } from "./results.js";
import { guardKysely, guardPrisma, probeTransaction } from "./sqlite-guards.js";
import { sqlite as sources } from "./statements.js";

/** @import * as api from "./index.js" */
/** @import { Dialect, Driver } from "./database.js" */

const statements = compile(sources, () => "?");
const LOCK_TIMEOUT = 1000;

/** @type {Dialect} */
const dialect = {
  statements,
  async begin(query, claim) {
    const [{ timeout }] = await query("PRAGMA busy_timeout", []);
    await query(`PRAGMA busy_timeout = ${LOCK_TIMEOUT}`, []);
    try {
      if ((await execute(query, statements.mark[0], claim)).length === 0) return "repeat";
      if (claim.fence === null) return "new";
      return (await execute(query, statements.fence[0], claim)).length === 0 ? "stale" : "new";
    } finally {
      await query(`PRAGMA busy_timeout = ${timeout}`, []);
    }
  },
  async createTables(query) {
    for (const { text } of statements.create) await query(text, []);
  },
};

/**
 * Runs a connection's transactions in turn. A waiting one gives up when the running one has kept it waiting for the
 * lock timeout, so a queue of short jobs fails none of them.
 * @type {(driver: Driver) => Driver}
 */
function serialize(driver) {
  /** @type {Set<{ start: () => void, timer: NodeJS.Timeout }>} */
  const waiting = new Set();
  let isBusy = false;

  /** @returns {Promise<void>} */
  function waitForTurn() {
    return new Promise((start, reject) => {
      const waiter = { start, timer: setTimeout(giveUp, LOCK_TIMEOUT) };
      function giveUp() {
        waiting.delete(waiter);
        reject(wait("the SQLite database is locked by another message's job"));
      }
      waiting.add(waiter);
    });
  }

  function startNext() {
    const [next] = waiting;
    isBusy = next !== undefined;
    if (!next) return;
    waiting.delete(next);
    clearTimeout(next.timer);
    for (const { timer } of waiting) timer.refresh();
    next.start();
  }

  return {
    async transact(body) {
      if (isBusy) await waitForTurn();
      isBusy = true;
      try {
        await driver.transact(body);
      } finally {
        startNext();
      }
    },
    join: driver.join,
    guard: driver.guard,
  };
}

/** @type {(open: unknown) => () => unknown} */
function checkOpen(open) {
  if (typeof open === "function") return () => open();
  throw new TypeError(
    "pass a function that opens a new connection; on a shared one, other code would join a job's transaction",
  );
}

export const schema = sources.create.map((statement) => `${statement};\n`).join("\n");

/** @type {(open: () => unknown, options?: api.DatabaseOptions) => Database} */
export function betterSqlite3(open, options) {
  return new Database(dialect, serialize(betterSqlite3Driver(checkOpen(open), (db) => db)), options);
}

/** @type {(open: () => unknown, options?: api.DatabaseOptions) => Database} */
export function drizzle(open, options) {
  return new Database(dialect, serialize(betterSqlite3Driver(checkOpen(open), (db) => db?.$client)), options);
}

/** @type {(db: unknown, options?: api.DatabaseOptions) => Database} */
export function kysely(db, options) {
  return new Database(dialect, serialize({ ...kyselyDriver(db), guard: guardKysely }), options);
}

/** @type {(open: () => unknown, options?: api.DatabaseOptions) => Database} */
export function prisma(open, options) {
  return new Database(dialect, serialize({ ...prismaDriver(checkOpen(open)()), guard: guardPrisma }), options);
}

/** @type {(runStatement: api.RunStatement<any>, options?: api.DatabaseOptions) => Database} */
export function custom(runStatement, options) {
  return new Database(dialect, customDriver(runStatement, probeTransaction), options);
}

// SQLite rolls a transaction back after some errors, and then commits each later statement by itself. Kysely and Prisma
// hide their connection and have no hook for a running transaction, so these guards intercept their internal methods.

import { isSqliteError } from "./database-errors.js";
import { toKyselyQuery } from "./orm-drivers.js";

/** @import { Guard, Query } from "./database.js" */

const ROLLED_BACK = "SQLite has rolled the job's transaction back after an error, so it takes no more statements";

/** @type {(query: Query) => Promise<boolean>} */
export async function probeTransaction(query) {
  try {
    await query("BEGIN", []);
  } catch (error) {
    if (isSqliteError(error, /within a transaction/)) return true;
    throw error;
  }
  await query("ROLLBACK", []);
  return false;
}

/** Sends a transaction's requests in turn, and checks after each error whether the transaction is still open. */
class Requests {
  /** @type {Promise<unknown>} */
  #last = Promise.resolve();
  #isOpen = true;

  /** @param {() => Promise<unknown>} request @param {Query} query Bypasses this queue. */
  send(request, query) {
    const result = this.#last.then(() => this.#sendNow(request, query));
    this.#last = Promise.allSettled([result]);
    return result;
  }

  /** @param {() => Promise<unknown>} request @param {Query} query */
  async #sendNow(request, query) {
    if (!this.#isOpen) throw new Error(ROLLED_BACK);
    let hasFailed = true;
    try {
      const result = await request();
      // A batch of Prisma returns its errors.
      hasFailed = Array.isArray(result) && result.some((each) => each instanceof Error);
      return result;
    } finally {
      if (hasFailed) {
        // It stays false if the probe fails too.
        this.#isOpen = false;
        this.#isOpen = await probeTransaction(query);
      }
    }
  }
}

/** @type {(target: any, methods: object, use: () => Promise<void>) => Promise<void>} */
async function withMethods(target, methods, use) {
  const originals = Object.fromEntries(Object.keys(methods).map((name) => [name, target[name]]));
  Object.assign(target, methods);
  await use().finally(() => Object.assign(target, originals));
}

/** @type {Guard} */
export async function guardKysely(transaction, use) {
  const connection = await transaction.getExecutor().provideConnection(async (/** @type {unknown} */ it) => it);
  const execute = connection.executeQuery.bind(connection);
  const requests = new Requests();
  /** @type {Query} */
  const query = (sql, parameters) => execute(toKyselyQuery(sql, parameters));
  const executeQuery = (/** @type {unknown[]} */ ...parts) => requests.send(() => execute(...parts), query);
  await withMethods(connection, { executeQuery }, use);
}

/** @type {Guard} */
export async function guardPrisma({ _engine: engine }, use) {
  const { request, requestBatch } = engine;
  const requests = new Requests();
  /** @type {(method: Function) => (body: unknown, options: any) => unknown} */
  const intercept = (method) => (body, options) => {
    const send = () => method.call(engine, body, options);
    const interactiveTransaction =
      options.transaction?.kind === "itx" ? options.transaction.options : options.interactiveTransaction;
    if (!interactiveTransaction) return send();
    return requests.send(send, (sql) => {
      const raw = { action: "executeRaw", query: { arguments: { query: sql, parameters: "[]" }, selection: {} } };
      return request.call(engine, raw, { interactiveTransaction, isWrite: true });
    });
  };
  await withMethods(engine, { request: intercept(request), requestBatch: intercept(requestBatch) }, use);
}

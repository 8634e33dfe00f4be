// The driver for better-sqlite3. Its own transactions are synchronous, so this one sends BEGIN and COMMIT itself.

import { onceAborted, transient } from "./results.js";

/** @import { Driver, Query } from "./database.js" */

const ENDED =
  "the job's transaction has ended, so its connection takes no more statements. If the job has committed, some of " +
  "its statements may have committed without an outcome; check its data before you resubmit. A job must not commit " +
  "or roll back, or catch an error that rolls back";

/** @param {any} connection */
function checkConnected(connection) {
  if (!connection.open) throw transient("the job's SQLite connection was closed");
}

/** @type {(connection: any) => Query} */
const queryIn = (connection) => async (text, values) => {
  checkConnected(connection);
  const statement = connection.prepare(text);
  if (statement.reader) return statement.all(values);
  statement.run(values);
  return [];
};

/**
 * SQLite rolls a transaction back after some errors, such as a full disk. If the job catches one, its next statement
 * would commit without the marker. This makes the connection refuse statements outside a transaction.
 * @param {any} connection
 */
function requireTransaction(connection) {
  /** @param {Function} original */
  function guard(original) {
    /** @this {unknown} @param {unknown[]} parts */
    return function (...parts) {
      checkConnected(connection);
      if (!connection.inTransaction) throw onceAborted(ENDED);
      return original.apply(this, parts);
    };
  }
  /** @type {(target: any, source: any, methods: string[]) => unknown} */
  const guardMethods = (target, source, methods) =>
    Object.assign(target, Object.fromEntries(methods.map((method) => [method, guard(source[method])])));

  const { prepare, transaction } = connection;
  connection.exec = guard(connection.exec);
  connection.prepare = (/** @type {string} */ text) => {
    const statement = prepare.call(connection, text);
    return guardMethods(statement, statement, ["run", "get", "all", "iterate"]);
  };
  connection.transaction = (/** @type {Function} */ body) => {
    const original = transaction.call(connection, body);
    return guardMethods(guard(original), original, ["default", "deferred", "immediate", "exclusive"]);
  };
}

/** @type {(open: () => any, connectionOf: (handle: any) => any) => Driver} */
export function betterSqlite3Driver(open, connectionOf) {
  function connect() {
    const handle = open();
    const connection = connectionOf(handle);
    if (typeof connection?.inTransaction !== "boolean") {
      throw new TypeError("open must return a better-sqlite3 database");
    }
    const begin = connection.prepare("BEGIN");
    requireTransaction(connection);
    return { handle, connection, begin };
  }
  let current = connect();

  return {
    async transact(body) {
      if (!current.connection.open) current = connect();
      const { handle, connection, begin } = current;
      begin.run();
      try {
        await body(handle, queryIn(connection));
        connection.exec("COMMIT");
      } finally {
        if (connection.inTransaction) connection.exec("ROLLBACK");
      }
    },
    async join(transaction) {
      const joined = connectionOf(transaction);
      // A synchronous transaction(callback) ends here, before the check, instead of in the middle of the job.
      await undefined;
      return joined?.inTransaction ? queryIn(joined) : undefined;
    },
  };
}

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

/** The connections that refuse statements outside a transaction. @type {WeakSet<object>} */
const guarded = new WeakSet();
/** @type {WeakSet<object>} */
const patched = new WeakSet();

/** @type {(prototype: any, methods: string[], connectionOf: (target: any) => any) => void} */
function patch(prototype, methods, connectionOf) {
  if (patched.has(prototype)) return;
  patched.add(prototype);
  for (const method of methods) {
    const original = prototype[method];
    prototype[method] = function (/** @type {unknown[]} */ ...parts) {
      const connection = connectionOf(this);
      if (guarded.has(connection)) {
        checkConnected(connection);
        if (!connection.inTransaction) throw onceAborted(ENDED);
      }
      return original.apply(this, parts);
    };
  }
}

/**
 * SQLite rolls a transaction back after some errors, such as a full disk. If the job catches one, its next statement
 * would commit without the marker. This makes the connection refuse statements outside a transaction. Only the
 * prototype reaches the statements that the application has already prepared.
 * @param {any} connection
 */
function requireTransaction(connection) {
  const statements = Object.getPrototypeOf(connection.prepare("SELECT 1"));
  patch(statements, ["run", "get", "all", "iterate"], (statement) => statement.database);
  patch(Object.getPrototypeOf(connection), ["exec"], (database) => database);
  guarded.add(connection);
}

/** @type {(open: () => any, connectionOf: (handle: any) => any) => Driver} */
export function betterSqlite3Driver(open, connectionOf) {
  function connect() {
    const handle = open();
    const connection = connectionOf(handle);
    if (typeof connection?.inTransaction !== "boolean") {
      throw new TypeError("open must return a better-sqlite3 database");
    }
    requireTransaction(connection);
    return { handle, connection };
  }
  let current = connect();

  return {
    async transact(body) {
      if (!current.connection.open) current = connect();
      const { handle, connection } = current;
      guarded.delete(connection);
      try {
        connection.exec("BEGIN");
      } finally {
        guarded.add(connection);
      }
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
    async guard(transaction, use) {
      const connection = connectionOf(transaction);
      if (guarded.has(connection)) return use();
      requireTransaction(connection);
      await use().finally(() => guarded.delete(connection));
    },
  };
}

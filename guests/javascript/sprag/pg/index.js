// Connects the application's own `pg` package to the run's transaction. The build applies these functions to the
// package's classes; values, results, pools and errors remain the package's.

import { beginSqlScope, endSqlScope } from "../sql-scope.js";
import { Connection } from "./connection.js";
import { Driver } from "./driver.js";

export { adaptPrisma } from "./prisma.js";

/** @typedef {new (...values: any[]) => any} Class */

/** @type {(DatabaseError: Class) => Class} */
export const createConnectionClass = (DatabaseError) =>
  class extends Connection {
    constructor() {
      super(DatabaseError);
    }
  };

/** @type {(Base: Class) => Class} */
export const adaptClient = (Base) =>
  class Client extends Base {
    #options;

    /** @param {unknown} options */
    constructor(options) {
      super(options);
      this.#options = options;
    }

    /** @param {(error?: Error) => void} callback */
    _connect(callback) {
      try {
        this.connection.configure(this.connectionParameters, this.#options);
      } catch (/** @type {any} */ error) {
        return queueMicrotask(() => callback(error));
      }
      // Connecting takes no time, and the host limits each statement's.
      this._connectionTimeoutMillis = 0;
      this.connectionParameters.query_timeout = false;
      return super._connect(callback);
    }
  };

/** @type {(Base: Class) => Class} */
export const adaptPool = (Base) =>
  class Pool extends Base {
    /** @param {unknown[]} values */
    constructor(...values) {
      super(...values);
      // Idle connections cost nothing, and their timers would outlive the run.
      Object.assign(this.options, { idleTimeoutMillis: 0, maxLifetimeSeconds: 0, connectionTimeoutMillis: 0 });
    }

    /** @param {Function} [callback] */
    connect(callback) {
      const pools = Driver.find()?.pools;
      if (pools && !pools.includes(this)) pools.push(this);
      return super.connect(callback);
    }

    /** The code of an ended run never releases its clients, and must not continue in a later run. */
    forgetBorrowers() {
      this._pendingQueue.length = 0;
      this._clients = this._idle.map((/** @type {{ client: unknown }} */ { client }) => client);
    }
  };

/**
 * The build runs this transaction against a fake host, so that messages start with its code paths initialised.
 * @type {(pg: { Pool: Class }) => object}
 */
export function addWarmUp(pg) {
  // The application may replace this export.
  const { Pool } = pg;
  async function transact() {
    const pool = new Pool({ connectionString: "postgres://a:b@c:1/d" });
    (await pool.connect()).release();
    beginSqlScope();
    try {
      await pool.query("begin");
      await pool.query({ text: "select $1, $2", rowMode: "array" }, [1, "a"]);
      await pool.query("commit");
    } finally {
      endSqlScope();
    }
  }
  Reflect.get(globalThis, Symbol.for("sprag.runtime")).warmUps?.push(transact);
  return pg;
}

// The driver for a database library without an adapter. The application begins and commits each job's transaction.

/** @import * as api from "./index.js" */
/** @import { Driver, Query } from "./database.js" */

/**
 * @param {api.RunStatement<any>} runStatement
 * @param {(query: Query) => Promise<boolean>} isInTransaction
 * @returns {Driver}
 */
export function customDriver(runStatement, isInTransaction) {
  if (typeof runStatement !== "function") throw new TypeError("custom needs a function that runs a statement");

  /** @type {(transaction: unknown) => Query} */
  const queryIn = (transaction) => async (text, values) => {
    // Not every driver can bind a bigint, and these are times that a double holds exactly.
    const parameters = values.map((value) => (typeof value === "bigint" ? Number(value) : value));
    const rows = await runStatement(text, /** @type {api.SqlParameter[]} */ (parameters), transaction);
    if (Array.isArray(rows) && !rows.some(Array.isArray)) return rows;
    throw new TypeError("the function of custom must return the statement's rows, as a list of objects");
  };

  return {
    canOnlyJoin: true,
    // The library's work outside a job needs no transaction: each of its statements can commit by itself.
    transact: (body) => body(undefined, queryIn(undefined)),
    async join(transaction) {
      if (Object(transaction) !== transaction) return undefined;
      const query = queryIn(transaction);
      return (await isInTransaction(query)) ? query : undefined;
    },
    // Sequelize keeps the functions of `afterCommit` here.
    countCommitHooks: (transaction) => transaction._afterCommitHooks?.length ?? 0,
  };
}

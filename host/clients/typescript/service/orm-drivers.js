// The drivers of the ORMs that have one interface for both dialects.

/** @import { Driver, Query } from "./database.js" */

/** @param {string} sql @param {unknown[]} parameters */
export function toKyselyQuery(sql, parameters) {
  const query = { kind: "RawNode", sqlFragments: [sql], parameters: [] };
  return { sql, parameters, query, queryId: { queryId: "sprag" } };
}

/** @type {(db: any) => Driver} */
export function kyselyDriver(db) {
  if (db?.isTransaction !== false) throw new TypeError("db must be a Kysely instance; pass a transaction to join");

  /** @type {(transaction: any) => Query} */
  function queryIn(transaction) {
    // A plugin could parse a stored outcome, and round its numbers.
    const plain = transaction.withoutPlugins();
    return async (sql, parameters) => (await plain.executeQuery(toKyselyQuery(sql, parameters))).rows;
  }

  return {
    transact: (body) => db.transaction().execute((/** @type {any} */ tx) => body(tx, queryIn(tx))),
    join: async (tx) => (tx?.isTransaction ? queryIn(tx) : undefined),
  };
}

/** @type {(client: any) => Driver} */
export function prismaDriver(client) {
  // The client of an interactive transaction has no $connect.
  if (typeof client?.$connect !== "function") {
    throw new TypeError(
      "the adapter needs a PrismaClient of Prisma 7 (npm install prisma@7 @prisma/client@7), and does not support " +
        "the client of Prisma 8; pass a transaction to join instead of to the adapter",
    );
  }

  /** @type {(transaction: any) => Query} */
  const queryIn = (transaction) => async (text, values) => transaction.$queryRawUnsafe(text, ...values);

  return {
    transact: (body) => client.$transaction((/** @type {any} */ tx) => body(tx, queryIn(tx))),
    join: async (tx) => (tx?.$queryRawUnsafe && !tx.$connect ? queryIn(tx) : undefined),
  };
}

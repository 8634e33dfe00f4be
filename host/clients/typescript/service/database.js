// The tables of `once` in one database, and the transactions that use them.

import { checkDuration, checkMembers } from "./checks.js";

/** @import * as api from "./index.js" */
/** @typedef {{ text: string, parameters: string[] }} Statement */
/** @typedef {(text: string, values: unknown[]) => Promise<any[]>} Query Returns the rows. */
/** @typedef {{ marker: string, fence: string | null, session: string | null, dispatched: bigint }} Claim */
/**
 * Calls `use`. Meanwhile, the connection refuses statements once SQLite has rolled the transaction back.
 * @typedef {(transaction: any, use: () => Promise<void>) => Promise<void>} Guard
 */
/**
 * @typedef {object} Dialect
 * @property {Record<string, Statement[]>} statements
 * @property {(query: Query, claim: Claim) => Promise<"new" | "repeat" | "stale">} begin
 * @property {(query: Query) => Promise<void>} createTables
 */
/**
 * @typedef {object} Driver
 * @property {(body: (transaction: any, query: Query) => Promise<void>) => Promise<void>} transact Commits unless the
 *   body throws.
 * @property {(transaction: any) => Promise<Query | undefined>} join Undefined if the argument is not in a transaction.
 * @property {boolean} [canOnlyJoin] Whether `transact` has no transaction, so that no job may run in it.
 * @property {(transaction: any) => number} [countCommitHooks]
 * @property {Guard} [guard]
 */

const DEFAULT_RETENTION = 30 * 86_400_000;
const PURGE_INTERVAL = 60_000;
// The LIMIT of the `purge` statements.
const PURGE_BATCH = 1000;

/**
 * Replaces each `:parameter` with a placeholder of its own.
 * @type {(statements: Record<string, string[]>, placeholder: (position: number) => string) => Dialect["statements"]}
 */
export function compile(statements, placeholder) {
  /** @type {(source: string) => Statement} */
  function compileOne(source) {
    /** @type {string[]} */
    const parameters = [];
    const text = source.replace(/:(\w+)/g, (_, parameter) => placeholder(parameters.push(parameter)));
    return { text, parameters };
  }
  return Object.fromEntries(Object.entries(statements).map(([name, sources]) => [name, sources.map(compileOne)]));
}

/** @type {(query: Query, statement: Statement, values: Record<string, unknown>) => Promise<any[]>} */
export function execute(query, { text, parameters }, values) {
  const bound = parameters.map((parameter) => values[parameter]);
  return query(text, bound);
}

/** PostgreSQL cannot store NUL in text. @param {string} session */
export const toStoredSession = (session) => session.replaceAll("\0", "");

export class Database {
  #retention;
  #nextPurge = 0;

  /** @param {Dialect} dialect @param {Driver} driver @param {api.DatabaseOptions} options */
  constructor(dialect, driver, options = {}) {
    checkMembers("options", options, ["retention"]);
    this.#retention = BigInt(checkDuration("retention", options.retention ?? DEFAULT_RETENTION));
    this.dialect = dialect;
    this.driver = driver;
  }

  /** @param {unknown} transaction */
  join(transaction) {
    return new JoinedTransaction(this, transaction);
  }

  createTables() {
    return this.driver.transact((_, query) => this.dialect.createTables(query));
  }

  async purge() {
    const cutoff = BigInt(Date.now()) - this.#retention;
    let deleted = 0;
    let isFull = true;
    while (isFull) {
      const counts = await this.#purgeSeparately(cutoff);
      deleted += counts[0];
      isFull = counts.includes(PURGE_BATCH);
    }
    return deleted;
  }

  /** Empties the sessions' markers, and returns their number. @param {string[]} sessions @param {string} scope */
  async erase(sessions, scope) {
    let erased = 0;
    // Each session needs a scan of the table, and Prisma limits the time of a transaction.
    for (const session of sessions.map(toStoredSession)) {
      await this.driver.transact(async (_, query) => {
        erased += (await execute(query, this.dialect.statements.erase[0], { session, scope })).length;
      });
    }
    return erased;
  }

  /**
   * Purges one batch in a job's transaction, if that is due. If the transaction's isolation level forbids it, returns
   * a function that purges after the commit.
   * @param {Query} query @param {bigint} dispatched @param {number | undefined} keepSince
   * @returns {Promise<(() => Promise<void>) | undefined>}
   */
  async purgeIfDue(query, dispatched, keepSince) {
    if (performance.now() < this.#nextPurge) return;
    this.#nextPurge = performance.now() + PURGE_INTERVAL;
    const expiry = dispatched - this.#retention;
    const cutoff = keepSince !== undefined && keepSince < expiry ? BigInt(keepSince) : expiry;
    const { strict } = this.dialect.statements;
    if (strict && (await execute(query, strict[0], {})).length > 0) {
      return async () => this.#continueIfFull(await this.#purgeSeparately(cutoff));
    }
    this.#continueIfFull(await this.#purgeBatch(query, cutoff));
  }

  /** @param {number[]} counts */
  #continueIfFull(counts) {
    if (counts.includes(PURGE_BATCH)) this.#nextPurge = 0;
  }

  /** Purges one batch in a transaction of its own. @param {bigint} cutoff */
  async #purgeSeparately(cutoff) {
    const { relax } = this.dialect.statements;
    /** @type {number[]} */
    let counts = [];
    await this.driver.transact(async (_, query) => {
      if (relax && !this.driver.canOnlyJoin) await execute(query, relax[0], {});
      counts = await this.#purgeBatch(query, cutoff);
    });
    return counts;
  }

  /** Returns how many markers and fences it has deleted. @param {Query} query @param {bigint} cutoff */
  async #purgeBatch(query, cutoff) {
    const counts = [];
    for (const statement of this.dialect.statements.purge) {
      counts.push((await execute(query, statement, { cutoff })).length);
    }
    return counts;
  }
}

export class JoinedTransaction {
  /** @param {Database} database @param {unknown} transaction */
  constructor(database, transaction) {
    this.database = database;
    this.transaction = transaction;
  }
}

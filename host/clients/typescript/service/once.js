// Runs a job in a transaction with its marker.

import { createHash } from "node:crypto";
import { asLocked, asMissingTable, asTransient, isFromDatabase } from "./database-errors.js";
import { Database, JoinedTransaction, execute } from "./database.js";
import { Failure, OnceAborted, failed, messageOf, transient } from "./results.js";

/** @import { Claim, Query } from "./database.js" */
/** @import { Effects } from "./effects.js" */
/** @import { ServiceEvent } from "./event.js" */
/** @typedef {{ isRepeat: boolean, mayHaveCommitted: boolean }} Progress What a call of `once` has found and done. */

const STALE = "a later delivery in this session has already committed, so this one must not; check the hosts' clocks";
const INCOMPLETE =
  "an earlier run of this job committed before it finished, so its work may be partial; check its data, and then " +
  "skip the message, or delete its row from sprag_markers and retry. A job must not commit. The marker is";
const ABORTED = "the job ended or aborted its transaction; a job must not roll back, or catch a statement's error";

/** The transactions in which a job is running. @type {WeakSet<object>} */
const running = new WeakSet();

/** @type {(event: ServiceEvent) => Claim} */
function toClaim({ attributes: { key, endpoint, session }, dispatched }) {
  if (session === undefined) return { marker: key, fence: null, session: null, dispatched };
  const fence = createHash("sha256").update(`${endpoint}\n${session}`).digest("hex");
  return { marker: key, fence, session: session.replaceAll("\0", ""), dispatched };
}

/**
 * @param {Database} database @param {Query} query @param {Claim} claim @param {Effects} effects
 * @param {Progress} progress @param {() => unknown} job
 */
async function runWithMarker(database, query, claim, effects, progress, job) {
  const { begin, statements } = database.dialect;
  const state = await begin(query, claim).catch((error) => {
    throw asLocked(error) ?? asMissingTable(error) ?? error;
  });
  if (state === "stale") throw transient(STALE);
  if (state === "repeat") {
    const [marker] = await execute(query, statements.read[0], claim);
    if (!marker) throw transient("the message's marker was deleted while it was being read");
    progress.isRepeat = true;
    if (marker.outcome === null) throw failed("once-incomplete", `${INCOMPLETE} ${claim.marker}`);
    return effects.replay(marker.outcome);
  }

  const outcome = await effects.record(job);
  const finished = await execute(query, statements.finish[0], { ...claim, outcome }).catch((cause) => {
    throw asTransient(cause, true) ?? new OnceAborted(`${ABORTED} (${messageOf(cause).trim()})`, cause);
  });
  if (finished.length === 0) throw new OnceAborted(ABORTED);
  // Last, so that its row locks are held only until the commit.
  await database.purgeIfDue(query, claim.dispatched);
}

/**
 * @param {unknown} target @param {ServiceEvent} event @param {Effects} effects @param {Progress} progress
 * @param {(tx: any) => unknown} job
 */
export async function runOnce(target, event, effects, progress, job) {
  const database = target instanceof JoinedTransaction ? target.database : target;
  if (!(database instanceof Database)) {
    throw new TypeError("once needs an adapter such as postgresql.drizzle(db), or the result of its join(transaction)");
  }
  if (typeof job !== "function") throw new TypeError("the job of once must be a function");

  /** @type {unknown[]} The innermost comes first. An ORM replaces it with its own if the rollback fails too. */
  const errors = [];
  /** @type {(transaction: object) => Promise<void>} */
  async function runJob(transaction) {
    try {
      await job(transaction);
    } catch (error) {
      errors.push(asTransient(error) ?? error);
      throw error;
    }
  }
  /** @type {(transaction: object, query: Query) => Promise<void>} */
  const body = async (transaction, query) => {
    if (running.has(transaction)) throw new Error("another message's job is running in this transaction");
    running.add(transaction);
    try {
      await runWithMarker(database, query, toClaim(event), effects, progress, () => runJob(transaction));
      progress.mayHaveCommitted = true;
    } catch (error) {
      errors.push(asTransient(error, true) ?? error);
      throw error;
    } finally {
      running.delete(transaction);
    }
  };

  try {
    if (target instanceof JoinedTransaction) {
      const query = await database.driver.join(target.transaction);
      if (!query)
        throw new TypeError("the argument of join is not in a transaction; begin one, or call once without join");
      await body(/** @type {object} */ (target.transaction), query);
    } else {
      await database.driver.transact(body);
    }
  } catch (error) {
    // Any other error of the commit, such as a driver's timeout, leaves its outcome open.
    if (error instanceof Failure || isFromDatabase(error)) progress.mayHaveCommitted = false;
    throw errors.length > 0 ? errors[0] : (asTransient(error, true) ?? error);
  }
}

/**
 * Whether a finished `once` has committed. The application may have rolled back a joined transaction, or caught the
 * commit's error. Throws if the database cannot tell.
 * @type {(target: unknown, event: ServiceEvent) => Promise<boolean>}
 */
export async function hasCommitted(target, event) {
  if (!(target instanceof JoinedTransaction)) return true;
  const { driver, dialect } = target.database;
  let isFound = false;
  try {
    await driver.transact(async (_, query) => {
      isFound = (await execute(query, dialect.statements.read[0], { marker: event.attributes.key })).length > 0;
    });
  } catch (error) {
    throw asTransient(error, true) ?? error;
  }
  return isFound;
}

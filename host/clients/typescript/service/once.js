// Runs a job in a transaction with its marker.

import { createHash } from "node:crypto";
import { asLocked, asMissingTable, asTransient, isFromDatabase } from "./database-errors.js";
import { Database, JoinedTransaction, execute, toStoredSession } from "./database.js";
import { Failure, failed, messageOf, onceAborted, transient, withResultCause } from "./results.js";

/** @import { Claim, Query } from "./database.js" */
/** @import { Effects } from "./effects.js" */
/** @import { ServiceEvent } from "./event.js" */
/** @import { Run } from "./handle.js" */
/**
 * @typedef {object} Progress What a call of `once` has found and done.
 * @property {boolean} isRepeat
 * @property {boolean} mayHaveCommitted
 * @property {() => Promise<void>} [purge] A purge that must wait for the commit.
 */
/** @typedef {{ run: Run, effects: Effects, progress: Progress }} Call */

const STALE = "a later delivery in this session has already committed, so this one must not; check the hosts' clocks";
const INCOMPLETE =
  "an earlier run of this job committed before it finished, so its work may be partial; check its data, and then " +
  "skip the message, or delete its row from sprag_markers and retry. A job must not commit. The marker is";
const CONFLICT =
  "once has already committed for a message with this id, but with another session, type or body, so this job did " +
  "not run. Send the message with a new id, run it as new work with `sprag resubmit --again`, or, if you have " +
  "edited it, resubmit it without the edit";
const ENDED =
  "the job ended its transaction, so some of its statements may have committed without the marker; check its data " +
  "before you resubmit. A job must not commit or roll back";
const ABORTED = "the job's transaction cannot commit; a job must not catch a statement's error outside a savepoint";
const COMMIT_HOOK =
  "the job defers work until after the commit with afterCommit, and a repeat would skip that work; publish a " +
  "message for it inside the job instead";

/** The transactions in which a job is running. @type {WeakSet<object>} */
const running = new WeakSet();

/** @type {(event: ServiceEvent) => Claim} */
function toClaim({ attributes: { key, endpoint, session }, dispatched }) {
  if (session === undefined) return { marker: key, fence: null, session: null, dispatched };
  const fence = createHash("sha256").update(`${endpoint}\n${session}`).digest("hex");
  return { marker: key, fence, session: toStoredSession(session), dispatched };
}

/** The markers of release 0.6.0 have no digest. @type {(outcome: string, event: ServiceEvent) => boolean} */
const belongsTo = (outcome, { digest }) => (JSON.parse(outcome).digest ?? digest) === digest;

/** @param {string} problem */
const onceRefused = (problem) =>
  withResultCause("refused", failed("once-refused", `once has rolled the job back: ${problem}`));

/** @type {(database: Database, query: Query, claim: Claim, call: Call) => Promise<void>} */
async function replayMarker({ dialect }, query, claim, { run, effects, progress }) {
  const [marker] = await execute(query, dialect.statements.read[0], claim);
  if (!marker) throw transient("the message's marker was deleted while it was being read");
  if (marker.outcome !== null && !belongsTo(marker.outcome, run.event)) {
    throw withResultCause("refused", failed("once-conflict", CONFLICT));
  }
  progress.isRepeat = true;
  if (marker.outcome === null) throw failed("once-incomplete", `${INCOMPLETE} ${claim.marker}`);
  effects.replay(marker.outcome);
}

/** @type {(database: Database, query: Query, call: Call, job: () => unknown) => Promise<void>} */
async function runWithMarker(database, query, call, job) {
  const { run, effects } = call;
  const { begin, statements } = database.dialect;
  const claim = toClaim(run.event);
  const state = await begin(query, claim).catch((error) => {
    throw asLocked(error) ?? asMissingTable(error) ?? error;
  });
  if (state === "stale") throw transient(STALE);
  if (state === "repeat") return replayMarker(database, query, claim, call);

  const outcome = await effects.record(run.event.digest, job);
  const problem = effects.findProblem(run);
  const finished = await execute(query, statements.finish[0], { ...claim, outcome }).catch((cause) => {
    if (cause instanceof Failure) throw cause;
    throw asTransient(cause, true) ?? onceAborted(`${ABORTED} (${messageOf(cause).trim()})`, cause);
  });
  if (finished.length === 0) throw onceAborted(ENDED);
  // Only now is it certain that a rollback undoes all of the job.
  if (problem) throw onceRefused(problem);
  // Last, so that its row locks are held only until the commit.
  call.progress.purge = await database.purgeIfDue(query, claim.dispatched, run.keepSince);
}

/**
 * A job can catch the error of a lost connection and throw its own, which must not become its answer.
 * @type {(query: Query, error: unknown) => Promise<unknown>}
 */
async function diagnoseJobError(query, error) {
  const known = asTransient(error);
  if (known) return known;
  return query("SELECT 1 AS connected", []).then(
    () => error,
    // In an aborted transaction, the statement also fails on a good connection.
    (probeError) => asTransient(probeError, true) ?? (probeError instanceof Failure ? probeError : error),
  );
}

/**
 * The savepoint undoes a failed job even if the application catches the error, and commits its transaction.
 * @type {(target: JoinedTransaction, body: (transaction: any, query: Query) => Promise<void>) => Promise<void>}
 */
async function runJoined({ database, transaction }, body) {
  const query = await database.driver.join(transaction);
  if (!query) throw new TypeError("the argument of join is not in a transaction; begin one, or call once without join");
  await claimTransaction(transaction, async () => {
    await query("SAVEPOINT sprag_once", []);
    try {
      await body(transaction, query);
    } catch (error) {
      // This fails only if the transaction is over, and the error of the job then explains more.
      await query("ROLLBACK TO SAVEPOINT sprag_once", []).catch(() => {});
      throw error;
    }
  });
}

/** @type {(transaction: any, use: () => Promise<void>) => Promise<void>} */
async function claimTransaction(transaction, use) {
  if (running.has(transaction)) throw new Error("another message's job is running in this transaction");
  running.add(transaction);
  try {
    await use();
  } finally {
    running.delete(transaction);
  }
}

/** @type {(target: unknown, call: Call, job: (transaction: any) => unknown) => Promise<void>} */
export async function runOnce(target, call, job) {
  const database = target instanceof JoinedTransaction ? target.database : target;
  if (!(database instanceof Database)) {
    throw new TypeError("once needs an adapter such as postgresql.drizzle(db), or the result of its join(transaction)");
  }
  if (database === target && database.driver.canOnlyJoin) {
    throw new TypeError("a custom adapter cannot begin a transaction; begin one, and pass database.join(transaction)");
  }
  if (typeof job !== "function") throw new TypeError("the job of once must be a function");
  const { effects, progress } = call;
  const { countCommitHooks = () => 0, guard = (_, use) => use() } = database.driver;

  /** @type {unknown[]} The innermost comes first. An ORM replaces it with its own if the rollback fails too. */
  const errors = [];
  /** @type {(transaction: object, query: Query) => Promise<void>} */
  async function runJob(transaction, query) {
    const hooks = countCommitHooks(transaction);
    try {
      await job(transaction);
    } catch (error) {
      errors.push(await diagnoseJobError(query, error));
      throw error;
    }
    if (countCommitHooks(transaction) > hooks) throw onceRefused(COMMIT_HOOK);
  }
  /** @type {(transaction: object, query: Query) => Promise<void>} */
  const body = async (transaction, query) => {
    try {
      await guard(transaction, () => runWithMarker(database, query, call, () => runJob(transaction, query)));
      progress.mayHaveCommitted = true;
    } catch (error) {
      errors.push(asTransient(error, true) ?? error);
      throw error;
    }
  };

  try {
    if (target instanceof JoinedTransaction) await runJoined(target, body);
    else await database.driver.transact((tx, query) => claimTransaction(tx, () => body(tx, query)));
  } catch (error) {
    effects.unseal();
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
      const [marker] = await execute(query, dialect.statements.read[0], { marker: event.attributes.key });
      isFound = typeof marker?.outcome === "string" && belongsTo(marker.outcome, event);
    });
  } catch (error) {
    throw asTransient(error, true) ?? error;
  }
  return isFound;
}

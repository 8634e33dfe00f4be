// Detects updates that overlapping transactions could lose.
//
// A statement that runs while another connection's transaction is open overtakes it: on real connections, one of the
// transaction's locks might have blocked it. Either of two facts shows that this is harmless, whatever the locks are:
//
// - The transaction awaits the statement. If a lock blocked the statement, real connections would hang.
// - The rest of the transaction does not conflict with the statement, so waiting would have had the same outcome.

import { failed } from "../../index.js";
import { findLockProbes } from "./catalog.js";
import { conflicts, startMeasuring } from "./footprint.js";

/** @import { Footprint } from "./footprint.js" */
/** @import { Transaction } from "../../pg/transaction.js" */
/** @import { Statement } from "../../pg/statement.js" */

/**
 * @typedef {object} Overtaker
 * @property {Transaction | undefined} owner
 * @property {Footprint} footprint
 * @property {boolean} mayHoldLock A transaction can hold a lock for statements that it runs on the pool. Those must
 *   not conflict with such an overtaker either.
 */

/** These forms do not wait for a lock, so awaiting them does not show that the lock was free. */
const LOCK_PROBE = /skip\s+locked|nowait|pg_try_advisory/i;

/** @type {(statement: Statement) => Error} */
const overlapFailure = ({ summary }) =>
  failed(
    "sql-overlap",
    `two connections used the same table while a transaction was open, so an update could be lost (${summary}); ` +
      "run the other connection's statements inside the transaction, or after it",
  );

export class Overtaking {
  /** @type {Map<Transaction, { overtakers: Overtaker[], isProbed: boolean, hasConflict: boolean }>} */
  #overtaken = new Map();
  /** @type {ReturnType<typeof findLockProbes> | undefined} */
  #probes;

  /** @param {Transaction} transaction */
  forget(transaction) {
    this.#overtaken.delete(transaction);
  }

  /**
   * Throws if the run must fail. `isAwaited` means that the run had nothing else to wait for.
   * @template T
   * @param {{ owner: Transaction | undefined, statement: Statement, others: Transaction[], isAwaited: boolean }} call
   * @param {() => T} execute
   */
  run({ owner, statement, others, isAwaited }, execute) {
    const passed = others.map((other) => this.#track(other));
    const isProbed = passed.length > 0 && (passed.some((state) => state.isProbed) || this.#probesLocks(statement));
    const overtakes = passed.length > 0 && (isProbed || !isAwaited);
    if (!overtakes && [...this.#overtaken.values()].every(({ overtakers }) => overtakers.length === 0))
      return execute();

    const finishMeasuring = startMeasuring(statement);
    const result = execute();
    const footprint = finishMeasuring();
    if (this.#mayLoseUpdate(owner, footprint)) throw overlapFailure(statement);
    const mayHoldLock = owner !== undefined || others.length > 1 || statement.effects.functions.length > 0;
    if (overtakes && (mayHoldLock || isProbed || footprint.changed.length > 0)) {
      const overtaker = { owner, footprint, mayHoldLock };
      for (const state of passed) {
        state.overtakers.push(overtaker);
        state.isProbed = isProbed;
      }
    }
    return result;
  }

  /** @param {Statement} statement */
  #probesLocks({ text, effects }) {
    this.#probes ??= findLockProbes(LOCK_PROBE);
    const { inFunctions = false, inTriggersOrViews = false } = this.#probes;
    return LOCK_PROBE.test(text) || inTriggersOrViews || (inFunctions && effects.functions.length > 0);
  }

  /** @param {Transaction} transaction */
  #track(transaction) {
    const state = this.#overtaken.get(transaction) ?? { overtakers: [], isProbed: false, hasConflict: false };
    this.#overtaken.set(transaction, state);
    return state;
  }

  /**
   * A conflicting read does no harm until a write follows.
   * @type {(owner: Transaction | undefined, footprint: Footprint) => boolean}
   */
  #mayLoseUpdate(owner, footprint) {
    /** @type {(overtaker: Overtaker) => boolean} */
    const isConcurrent = (overtaker) => !(owner && overtaker.owner === owner);
    for (const [transaction, state] of this.#overtaken) {
      const rivals = state.overtakers.filter((it) => isConcurrent(it) && (transaction === owner || it.mayHoldLock));
      state.hasConflict ||= rivals.some((rival) => conflicts(rival.footprint, footprint));
      if (state.hasConflict && footprint.changed.length > 0) return true;
    }
    return false;
  }
}

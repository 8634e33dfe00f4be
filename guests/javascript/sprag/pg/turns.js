// Decides when a connection's statement may run while another connection's transaction is open.
//
// The connections share one database transaction, so locks do not separate them. A statement therefore waits until the
// other transactions have ended. A transaction may itself be awaiting that statement, so one waiting statement is
// admitted whenever the run stalls.

import { failed } from "../index.js";
import { countChanges } from "./host.js";

/** @import { Transaction } from "./journal.js" */
/** @import { Statement } from "./statement.js" */

/**
 * @typedef {object} EventLoop `sprag build` and the test host provide it.
 * @property {(callback: () => void) => void} afterJobs Waits until no promise job is left.
 * @property {() => boolean} hasTimers
 * @property {() => boolean} awaitsResponse
 *
 * @typedef {{ owner: Transaction | undefined, statement: Statement, resume(): void }} Waiter
 *
 * @typedef {object} Holder An open transaction that has run a statement.
 * @property {Transaction} owner
 * @property {Map<string, Statement>} statements
 * @property {boolean} hasStalled
 * @property {boolean} isOvertaken A statement has run that one of its locks might have blocked.
 */

const POLL_MILLISECONDS = 20;
// A pending timer may be a sleep that will continue a transaction, or only a timeout, as in every Prisma transaction.
// The run counts as stalled after this long without a statement or a request.
const STALL_MILLISECONDS = 200;
const LOCKED_STALL_MILLISECONDS = 1000;

/** @type {() => EventLoop} */
const eventLoop = () => Reflect.get(globalThis, Symbol.for("sprag.runtime")).eventLoop;

/** @type {(holder: Holder) => string[]} */
const lockedTables = ({ statements }) =>
  [...statements.values()].flatMap(({ effects }) => (effects.locks ? effects.tables : []));

export class Turns {
  /** @type {Holder[]} The last one has the turn. */
  #holders = [];
  /** @type {Waiter[]} */
  #waiters = [];
  /** @type {Statement | undefined} */
  #admitted;
  /** @type {Statement | undefined} The latest admitted statement that no lock can have blocked. */
  #unblocked;
  #idleMilliseconds = 0;
  #isCheckQueued = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /**
   * If the statement cannot run now, `resume` is called when it should ask again.
   * @type {(owner: Transaction | undefined, statement: Statement, resume: () => void) => boolean}
   */
  acquire(owner, statement, resume) {
    if (this.#holders.length === 0 || statement === this.#admitted) return true;
    if (this.#holders.at(-1)?.owner === owner && this.#findBlockers(owner, statement).length === 0) return true;
    this.#waiters.push({ owner, statement, resume });
    this.#queueCheck();
    return false;
  }

  /**
   * Lets a statement pass the locks that might block it. Their holders can no longer write: their writes would have
   * preceded it on real connections, and could now overwrite its own.
   * @type {(owner: Transaction | undefined, statement: Statement) => void}
   */
  overtake(owner, statement) {
    for (const holder of this.#findBlockers(owner, statement)) holder.isOvertaken = true;
  }

  /**
   * Runs a statement whose turn it is. If this throws, the run must fail.
   * @type {<T>(owner: Transaction | undefined, statement: Statement, execute: () => T) => T}
   */
  run(owner, statement, execute) {
    this.#record(owner, statement);
    const others = this.#findOthers(owner);
    const isWatched = others.length > 0 && statement !== this.#unblocked && statement.mayWrite;
    const tables = isWatched ? others.flatMap(lockedTables) : [];
    if (tables.length === 0) return execute();
    // Triggers, views and cascades change tables that the statement does not name.
    const before = countChanges(tables);
    const result = execute();
    const after = countChanges(tables);
    for (const holder of others) {
      holder.isOvertaken = lockedTables(holder).some((table) => before.get(table) !== after.get(table));
    }
    return result;
  }

  /** @type {(owner: Transaction | undefined, statement: Statement) => void} */
  #record(owner, statement) {
    this.#admitted = undefined;
    this.#idleMilliseconds = 0;
    if (!owner) return;
    const holder = this.#remove(owner) ?? { owner, statements: new Map(), hasStalled: false, isOvertaken: false };
    this.#holders.push(holder);
    holder.statements.set(statement.text, statement);
    if (holder.isOvertaken && statement.mayWrite) {
      throw failed(
        "sql-overlap",
        "a transaction wrote after another connection had used a table in which it holds locks, so an update could " +
          "be lost; run the other connection's statements inside the transaction, or after it",
      );
    }
  }

  /** @param {Transaction} owner */
  release(owner) {
    if (!this.#remove(owner) || this.#waiters.length === 0) return;
    for (const { resume } of this.takeWaiters()) resume();
  }

  /** @param {() => void} resume */
  cancel(resume) {
    this.#waiters = this.#waiters.filter((waiter) => waiter.resume !== resume);
  }

  takeWaiters() {
    this.#stopTimer();
    return this.#waiters.splice(0);
  }

  /** @type {(owner: Transaction) => Holder | undefined} */
  #remove(owner) {
    const index = this.#holders.findIndex((holder) => holder.owner === owner);
    return index < 0 ? undefined : this.#holders.splice(index, 1)[0];
  }

  /** @type {(owner: Transaction | undefined) => Holder[]} */
  #findOthers(owner) {
    return this.#holders.filter((holder) => holder.owner !== owner && !holder.isOvertaken);
  }

  /** @type {(owner: Transaction | undefined, statement: Statement) => Holder[]} */
  #findBlockers(owner, statement) {
    const others = this.#findOthers(owner);
    return others.filter(({ statements }) => [...statements.values()].some((held) => statement.mayWaitFor(held)));
  }

  #stopTimer() {
    if (this.#timer !== undefined) clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #queueCheck() {
    this.#stopTimer();
    if (!this.#isCheckQueued) eventLoop().afterJobs(() => this.#checkForStall());
    this.#isCheckQueued = true;
  }

  #checkForStall() {
    this.#isCheckQueued = false;
    const waiters = this.#waiters;
    if (waiters.length === 0) return;
    if (eventLoop().awaitsResponse()) {
      this.#idleMilliseconds = 0;
      this.#poll();
      return;
    }
    // The statement that a transaction awaits is usually the latest.
    const unblocked = waiters.findLast(({ owner, statement }) => this.#findBlockers(owner, statement).length === 0);
    const waiter = unblocked ?? waiters[waiters.length - 1];
    const hasTimers = eventLoop().hasTimers();
    if (hasTimers && this.#idleMilliseconds < this.#stallTime(unblocked)) {
      this.#poll();
      return;
    }
    // If nothing else can continue the run, a lock that blocked this statement would deadlock real connections too.
    const isOnlyChoice = !hasTimers && waiters.length === 1 && !waiter.statement.effects.probesLocks;
    if (isOnlyChoice) this.#unblocked = waiter.statement;
    else this.overtake(waiter.owner, waiter.statement);
    for (const holder of this.#holders) holder.hasStalled = true;
    this.cancel(waiter.resume);
    this.#admitted = waiter.statement;
    waiter.resume();
    if (this.#waiters.length > 0) this.#queueCheck();
  }

  /** @type {(unblocked: Waiter | undefined) => number} */
  #stallTime(unblocked) {
    if (!unblocked) return LOCKED_STALL_MILLISECONDS;
    // A transaction that uses the pool in a loop is delayed only once.
    return this.#holders.at(-1)?.hasStalled ? 0 : STALL_MILLISECONDS;
  }

  #poll() {
    this.#timer = setTimeout(() => {
      this.#idleMilliseconds += POLL_MILLISECONDS;
      this.#queueCheck();
    }, POLL_MILLISECONDS);
  }
}

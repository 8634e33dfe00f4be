// Lets one connection at a time have a transaction. The statements of other connections wait for its end.
//
// A rollback drops every message that the run has published since BEGIN. A transaction therefore begins, and a waiting
// statement continues, only when no promise job is left. Other tasks have then published whatever they can.

import { failed, log } from "../index.js";
import { eventLoop } from "./event-loop.js";
import { remainingMilliseconds } from "./host.js";

/** @import { Statement } from "./statement.js" */
/** @import { Transaction } from "./transaction.js" */

/** @typedef {{ statement: Statement, resume(): void }} Waiter */

/** The event loop does not report when its last timer or response is done, so a wait checks that at this interval. */
const CHECK_MILLISECONDS = 50;
/** An ORM's timeout can end a deadlock with an error that does not name it, so a long wait is logged. */
const WARNING_MILLISECONDS = 1000;
/** The part of the run's time that is kept for reporting a wait. It is less than HTTP's, whose timeouts come first. */
const RESERVE = 0.05;
const ADVICE = "run the statement on the transaction's connection, or after the transaction";

/** @type {(statement: Statement) => string} */
const describeWait = ({ summary }) => `a statement (${summary}) waits for another connection's open transaction`;

export class TransactionLock {
  /** @type {Transaction | undefined} */
  #holder;
  /** @type {Waiter[]} */
  #waiters = [];
  /** @type {Statement | undefined} */
  #admitted;
  /** @type {number | undefined} The run's remaining time when the holder first kept a statement waiting. */
  #remainingAtStart;
  #hasWarned = false;
  #isCheckQueued = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #failRun;

  /** @param {(error: Error) => void} failRun */
  constructor(failRun) {
    this.#failRun = failRun;
  }

  /** @param {Transaction | undefined} owner */
  #isAlone(owner) {
    return this.#holder === undefined || this.#holder === owner;
  }

  /** @type {(owner: Transaction | undefined, statement: Statement, resume: () => void) => boolean} */
  acquire(owner, statement, resume) {
    return this.#isAlone(owner) || this.#wait({ statement, resume });
  }

  /** @type {(statement: Statement, resume: () => void) => boolean} */
  acquireForBegin(statement, resume) {
    return (statement === this.#admitted && !this.#holder) || this.#wait({ statement, resume });
  }

  /** @param {Transaction} owner */
  begin(owner) {
    this.#holder = owner;
  }

  /**
   * Only the SDK's synchronous `sql` gets here without having waited.
   * @type {<T>(owner: Transaction | undefined, statement: Statement, execute: () => T) => T}
   */
  run(owner, statement, execute) {
    if (this.#isAlone(owner)) return execute();
    const text = `the SDK's sql cannot run a statement (${statement.summary}) while a transaction of pg is open`;
    throw failed("sql-overlap", `${text}; ${ADVICE}`);
  }

  release() {
    this.#holder = undefined;
    this.#remainingAtStart = undefined;
    this.#queueCheck();
  }

  /** @param {() => void} resume */
  cancel(resume) {
    this.#waiters = this.#waiters.filter((waiter) => waiter.resume !== resume);
    this.#queueCheck();
  }

  takeWaiters() {
    this.#stopTimer();
    return this.#waiters.splice(0);
  }

  /** @param {Waiter} waiter */
  #wait(waiter) {
    this.#waiters.push(waiter);
    this.#queueCheck();
    return false;
  }

  #stopTimer() {
    if (this.#timer !== undefined) clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  #queueCheck() {
    this.#stopTimer();
    if (this.#isCheckQueued || this.#waiters.length === 0) return;
    this.#isCheckQueued = true;
    eventLoop().afterJobs(() => {
      this.#isCheckQueued = false;
      if (this.#waiters.length === 0) return;
      if (this.#holder) this.#checkProgress();
      else this.#admitNext();
    });
  }

  #admitNext() {
    const { statement, resume } = /** @type {Waiter} */ (this.#waiters.shift());
    this.#admitted = statement;
    resume();
    this.#queueCheck();
  }

  #checkProgress() {
    // If the transaction awaits one of the statements, that is usually the latest.
    const { statement } = this.#waiters[this.#waiters.length - 1];
    if (!eventLoop().hasTimers() && !eventLoop().awaitsResponse()) {
      return this.#fail(`${describeWait(statement)}, and nothing else can end that transaction`);
    }
    const remaining = remainingMilliseconds();
    this.#remainingAtStart ??= remaining;
    const usable = remaining - this.#remainingAtStart * RESERVE;
    if (usable <= 0) return this.#fail(`${describeWait(statement)}, and the run's time is nearly over (limits.time)`);
    if (!this.#hasWarned && this.#remainingAtStart - remaining >= WARNING_MILLISECONDS) {
      this.#hasWarned = true;
      log.warn(`${describeWait(statement)}; if the transaction awaits it, ${ADVICE}`);
    }
    this.#timer = eventLoop().setTimeout(() => this.#queueCheck(), Math.min(CHECK_MILLISECONDS, usable));
  }

  /** @param {string} text */
  #fail(text) {
    this.#failRun(failed("sql-overlap", `${text}; ${ADVICE}`));
    for (const { resume } of this.takeWaiters()) resume();
  }
}

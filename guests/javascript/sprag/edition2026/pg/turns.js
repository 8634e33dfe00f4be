// Decides when a connection's statement may run while another connection's transaction is open.
//
// The connections share one database transaction, so locks do not separate them. A statement therefore waits until the
// other transactions have ended. A transaction may itself be awaiting that statement, so one waiting statement is
// admitted whenever the run stalls. The choice is a guess; overtaking.js fails the run if a wrong one could do harm.

import { log } from "../../index.js";
import { eventLoop } from "../../pg/event-loop.js";
import { Statement } from "../../pg/statement.js";
import { Overtaking } from "./overtaking.js";

/** @import { Transaction } from "../../pg/transaction.js" */

/**
 * @typedef {{ owner: Transaction | undefined, statement: Statement, resume(): void }} Waiter
 *
 * @typedef {object} Holder An open transaction that has run a statement.
 * @property {Transaction} owner
 * @property {number} since `Statement.count` at its first statement.
 * @property {string[]} texts
 * @property {number} longestDelay Each delay applies once, so that a transaction can use the pool in a loop.
 */

const POLL_MILLISECONDS = 20;
// A pending timer may be a sleep that will continue a transaction, or only a timeout, as in every Prisma transaction.
// The run counts as stalled after one of these delays without a statement or a request.
const DELAY_MILLISECONDS = { otherTables: 200, mayConflict: 1000, startedEarlier: 10_000 };

export class Turns {
  /** @type {Holder[]} The last one has the turn. */
  #holders = [];
  /** @type {Waiter[]} */
  #waiters = [];
  /** @type {{ statement: Statement, isAwaited: boolean } | undefined} */
  #admitted;
  /** @type {Overtaking | undefined} Most runs need none. */
  #overtaking;
  #idleMilliseconds = 0;
  #isCheckQueued = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  /** @type {Set<Transaction>} Includes those that have run no statement yet. */
  #open = new Set();
  #hasWarned = false;

  /** Only statements wait. */
  acquireForBegin() {
    return true;
  }

  /** @param {Transaction} owner */
  begin(owner) {
    this.#open.add(owner);
  }

  /** @param {Transaction | undefined} owner */
  isAlone(owner) {
    const holders = this.#holders;
    return holders.length === 0 || (holders.length === 1 && holders[0].owner === owner);
  }

  /**
   * If the statement cannot run now, `resume` is called when it should ask again.
   * @type {(owner: Transaction | undefined, statement: Statement, resume: () => void) => boolean}
   */
  acquire(owner, statement, resume) {
    if (this.isAlone(owner) || statement === this.#admitted?.statement) return true;
    this.#waiters.push({ owner, statement, resume });
    this.#queueCheck();
    return false;
  }

  /**
   * Runs a statement now. If this throws, the run must fail.
   * @type {<T>(owner: Transaction | undefined, statement: Statement, execute: () => T) => T}
   */
  run(owner, statement, execute) {
    this.#warnAboutEdition(owner, statement);
    this.#idleMilliseconds = 0;
    if (owner) {
      const holder = this.#remove(owner) ?? { owner, since: Statement.count, texts: [], longestDelay: 0 };
      holder.texts.push(statement.text);
      this.#holders.push(holder);
    }
    if (!this.#overtaking && this.isAlone(owner)) return execute();
    this.#overtaking ??= new Overtaking();
    const others = this.#holders.map((holder) => holder.owner).filter((other) => other !== owner);
    const isAwaited = statement === this.#admitted?.statement && this.#admitted.isAwaited;
    return this.#overtaking.run({ owner, statement, others, isAwaited }, execute);
  }

  /** @param {Transaction} owner */
  release(owner) {
    this.#open.delete(owner);
    if (!this.#remove(owner)) return;
    this.#overtaking?.forget(owner);
    if (this.#waiters.length === 0) return;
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

  /** @type {(owner: Transaction | undefined, statement: Statement) => void} */
  #warnAboutEdition(owner, statement) {
    // In edition 2027, the transaction that began first runs first.
    if (this.#hasWarned || this.#open.size === 0 || this.#open.values().next().value === owner) return;
    this.#hasWarned = true;
    log.warn(
      `a statement (${statement.summary}) ran while another connection's transaction was open; in edition 2027 it ` +
        "waits for that transaction's end, and the run fails if the transaction awaits it",
    );
  }

  /** @type {(owner: Transaction) => Holder | undefined} */
  #remove(owner) {
    const holders = this.#holders;
    if (holders.length === 0 || holders[holders.length - 1].owner === owner) return holders.pop();
    const index = holders.findIndex((holder) => holder.owner === owner);
    return index < 0 ? undefined : holders.splice(index, 1)[0];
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
    if (this.#waiters.length === 0) return;
    const holder = this.#holders[this.#holders.length - 1];
    const delays = this.#waiters.map((waiter) => this.#findDelay(waiter, holder));
    const delay = Math.min(...delays);
    if (delay > 0 && eventLoop().awaitsResponse()) {
      this.#idleMilliseconds = 0;
      this.#poll();
    } else if (eventLoop().hasTimers() && delay > Math.max(this.#idleMilliseconds, holder.longestDelay)) {
      this.#poll();
    } else {
      holder.longestDelay = Math.max(this.#idleMilliseconds, holder.longestDelay);
      // The statement that a transaction awaits is usually the latest.
      this.#admit(this.#waiters[delays.lastIndexOf(delay)]);
    }
  }

  /** @type {(waiter: Waiter, holder: Holder) => number} */
  #findDelay({ owner, statement }, holder) {
    if (owner === holder.owner) return 0;
    const isHolder = this.#holders.some((other) => other.owner === owner);
    if (!isHolder && (owner ?? statement).number <= holder.since) return DELAY_MILLISECONDS.startedEarlier;
    if (owner) return DELAY_MILLISECONDS.mayConflict;
    const { targets, updates, functions } = statement.effects;
    const sharesTable = updates && targets.some((table) => holder.texts.some((text) => text.includes(table)));
    return sharesTable || functions.length > 0 ? DELAY_MILLISECONDS.mayConflict : DELAY_MILLISECONDS.otherTables;
  }

  /** @param {Waiter} waiter */
  #admit({ statement, resume }) {
    this.cancel(resume);
    // With a timer pending, the transaction could be waiting for either of the two, as in a race or a shared limiter.
    const isAwaited = this.#waiters.length === 0 && !eventLoop().awaitsResponse() && !eventLoop().hasTimers();
    this.#admitted = { statement, isAwaited };
    resume();
    this.#queueCheck();
  }

  #poll() {
    this.#timer = eventLoop().setTimeout(() => {
      this.#idleMilliseconds += POLL_MILLISECONDS;
      this.#queueCheck();
    }, POLL_MILLISECONDS);
  }
}

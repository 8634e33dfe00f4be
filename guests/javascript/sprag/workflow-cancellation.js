// Passes the cancellation on to a function that awaits a `new Promise` instead of an operation.
//
// The host then cancels background code or a race's loser. If that frees a slot, the first operation of the next job
// gets the cancellation. If it leaves nothing that could resolve the promise, the promise is rejected.

import { AWAITED, BACKGROUND, reaches } from "./workflow-attention.js";
import { Cancelled } from "./workflow-errors.js";
import { levelOf } from "./workflow-report.js";

/** @import { WaitNode } from "./workflow-attention.js" */
/** @import { Operation } from "./workflow-operation.js" */
/** @import { Job } from "./workflow-queues.js" */
/** @import { Report } from "./workflow-report.js" */

/** @type {WeakMap<Cancelled, CancellationRelay>} */
const relays = new WeakMap();

/**
 * Call it when a promise's outcome reaches `node`.
 * @type {(node: WaitNode, outcome: unknown) => void}
 */
export function traceCancellation(node, outcome) {
  if (!(outcome instanceof Error)) return;
  const error = outcome instanceof Cancelled ? outcome : outcome.cause;
  if (error instanceof Cancelled) relays.get(error)?.noteArrival(node);
}

export class CancellationRelay {
  #report;
  #error;
  /** The promises that the function awaited when the cancellation arrived. */
  #jobs;
  /** Whether the function has got the cancellation, or other code has handled it and then continued the function. */
  #isDelivered = false;
  /** Whether it has gone unhandled since the last report, or a decided race has ignored it. */
  #isIgnored = false;
  #isUnhandled = false;
  /** Whether the function has continued without it. */
  #isOwed = false;

  /**
   * @param {Report} report
   * @param {Cancelled} error
   */
  constructor(report, error) {
    this.#report = report;
    this.#error = error;
    this.#jobs = this.#findAwaitedJobs();
  }

  /** @type {(operation: Operation, error: Cancelled) => void} */
  noteCancelled(operation, error) {
    relays.set(error, this);
    this.#isDelivered ||= isAwaited(operation);
  }

  /** @param {WaitNode} node */
  noteArrival({ level, isDecided }) {
    this.#isDelivered ||= level === AWAITED;
    this.#isIgnored ||= isDecided && level < BACKGROUND;
  }

  noteUnhandled() {
    this.#isIgnored = true;
    this.#isUnhandled = true;
  }

  /** Call it before each report. Returns whether it has raised the cancellation, so that the function can continue. */
  raise() {
    const isIgnored = this.#isIgnored;
    this.#isIgnored = false;
    this.#isDelivered ||= this.#jobs.some((job) => job.isRejected);
    if (this.#isDelivered) return false;
    const opened = this.#report.findUnsent();
    this.#isOwed ||= opened.some((it) => isIgnored || (isAwaited(it) && this.#belongsToJob(it)));
    // Other jobs may be ahead of the awaited one in their queue. A step outside a job may be a compensation.
    const isAhead = (/** @type {Operation} */ it) => isIgnored && (it.owners.length > 0 || it.definition.isReceive);
    const targets = opened.filter((it) => isCancellable(it) && (isAwaited(it) ? this.#isOwed : isAhead(it)));
    if (targets.length > 0) {
      this.#cancelOperations(targets);
      return true;
    }
    if (this.#report.isStalled() && (this.#isUnhandled || !this.#mayLosersContinue())) return this.#rejectJobs();
    this.#isDelivered = !this.#isOwed && this.#jobs.some((job) => job.isSettled);
    return false;
  }

  #findAwaitedJobs() {
    return this.#report.queues.findDependentJobs().filter(({ level }) => level === AWAITED);
  }

  /** @param {Operation} operation */
  #belongsToJob({ owners }) {
    return this.#jobs.some((job) => !job.isSettled && (owners.includes(job) || owners.includes(job.queue)));
  }

  /** A loser may be compensating, or have its own cancellation still to come. */
  #mayLosersContinue() {
    return [...this.#report.open.values()].some((it) => it.subscribers.length > 0 && it.attention !== "idle");
  }

  /** @param {Operation[]} operations */
  #cancelOperations(operations) {
    this.#isDelivered = operations.some(isAwaited);
    for (const operation of operations) {
      this.#report.withdraw(operation);
      this.#report.finish(operation);
      operation.settle({ error: this.#error });
    }
  }

  /** Rejects the innermost promises that the function awaits. Returns whether there were any. */
  #rejectJobs() {
    const jobs = new Set(this.#findAwaitedJobs());
    const hasInner = (/** @type {Job} */ job) => reaches(job, (it) => it !== job && jobs.has(/** @type {Job} */ (it)));
    for (const job of [...jobs].filter((it) => !hasInner(it))) job.reject?.(this.#error);
    this.#isDelivered = true;
    return jobs.size > 0;
  }
}

/** @type {(operation: Operation) => boolean} */
const isAwaited = (operation) => levelOf(operation) === AWAITED;

/** @type {(operation: Operation) => boolean} */
const isCancellable = ({ definition }) => definition.describe().val.cancellable ?? true;

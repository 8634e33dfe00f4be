// Passes the cancellation on to a function that awaits a `new Promise` instead of an operation.
//
// The host then cancels background code or a race's loser. If that frees a slot, the first operation of the next job
// gets the cancellation. If it leaves nothing that could resolve the promise, the promise is rejected.

import { AWAITED, BACKGROUND, reaches } from "./attention.js";
import { CancelledBacklog } from "./backlog.js";
import { Cancelled } from "../../workflow/errors.js";
import { waitsForOperation } from "./queues.js";
import { levelOf } from "./report.js";

/** @import { WaitNode } from "./attention.js" */
/** @import { Completion, Operation } from "./operation.js" */
/** @import { Job } from "./queues.js" */
/** @import { Report } from "./report.js" */

/** @type {WeakMap<Cancelled, CancellationRelay>} */
const relays = new WeakMap();

/**
 * Call it when a promise's outcome reaches `node`, and without a node when a callback has ignored the outcome.
 * @type {(node: WaitNode | undefined, outcome: unknown) => void}
 */
export function traceCancellation(node, outcome) {
  if (!(outcome instanceof Error)) return;
  const error = outcome instanceof Cancelled ? outcome : outcome.cause;
  if (error instanceof Cancelled) relays.get(error)?.noteArrival(node);
}

export class CancellationRelay {
  #report;
  #error;
  #backlog;
  /** The promises that the function awaited when the cancellation arrived. */
  #jobs;
  /** Those of them that an operation's callback would have resolved. */
  #linkedJobs;
  /** Whether awaited code has got the cancellation. */
  #isDelivered = false;
  /** Whether other code has got it, and has then continued the function. */
  #hasContinued = false;
  /** @type {Set<unknown>} The errors until then that have not gone unhandled, so that code may have caught them. */
  #possiblyCaught = new Set();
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
    this.#backlog = new CancelledBacklog(report);
    this.#jobs = this.#findAwaitedJobs();
    this.#linkedJobs = this.#jobs.filter(waitsForOperation);
  }

  /** @type {(operation: Operation, error: Cancelled) => void} */
  noteCancelled(operation, error) {
    relays.set(error, this);
    if (!this.#hasContinued) this.#possiblyCaught.add(error);
    this.#isDelivered ||= isAwaited(operation);
  }

  /** @type {(operation: Operation, completion: Completion) => void} */
  settle(operation, completion) {
    const isCancelled = "error" in completion && completion.error instanceof Cancelled;
    this.#backlog.settleOperation(operation, completion, isCancelled && this.#isDelivered);
  }

  /** @param {WaitNode | undefined} node */
  noteArrival(node) {
    this.#backlog.noteArrival(node);
    if (node === undefined) return;
    this.#isDelivered ||= node.level === AWAITED;
    this.#isIgnored ||= node.isDecided && node.level < BACKGROUND;
  }

  /** @param {unknown} error */
  noteUnhandled(error) {
    this.#backlog.noteArrival();
    const isLast = this.#possiblyCaught.delete(error) && this.#possiblyCaught.size === 0;
    this.#isOwed ||= isLast && this.#hasContinued;
    this.#isIgnored = true;
    this.#isUnhandled = true;
  }

  /** Call it before each report. Returns whether it has raised the cancellation, so that the function can continue. */
  raise() {
    const queued = this.#backlog.takeFirstOperations(this.#report.findUnsent().filter(isCancellable));
    if (queued.length > 0) {
      queued.forEach((it) => this.#report.withdraw(it));
      this.#cancelOperations(queued);
      return true;
    }
    if (this.#backlog.hasPostponed) return this.#backlog.deliverNext();
    const isIgnored = this.#isIgnored;
    this.#isIgnored = false;
    this.#isDelivered ||= this.#jobs.some((job) => job.isRejected);
    if (this.#isDelivered || (this.#hasContinued && !this.#isOwed)) return this.#rejectStrandedJobs();
    const opened = this.#report.findUnsent();
    this.#isOwed ||= opened.some((it) => isIgnored || (isAwaited(it) && this.#belongsToJob(it)));
    // Other jobs may be ahead of the awaited one in their queue. A step outside a job may be a compensation.
    const isAhead = (/** @type {Operation} */ it) => isIgnored && (this.#sharesQueue(it) || isWait(it));
    const targets = opened.filter((it) => isCancellable(it) && (isAwaited(it) ? this.#isOwed : isAhead(it)));
    const waits = this.#hasContinued ? this.#findAwaitedWaits().filter((it) => !opened.includes(it)) : [];
    if (targets.length + waits.length > 0) {
      targets.forEach((it) => this.#report.withdraw(it));
      waits.forEach((it) => this.#report.abandon(it));
      this.#cancelOperations([...waits, ...targets]);
      return true;
    }
    if (this.#isStranded()) {
      this.#isDelivered = true;
      return this.#rejectInnermost(this.#findAwaitedJobs());
    }
    this.#hasContinued ||= !this.#isOwed && this.#jobs.some((job) => job.isSettled);
    return false;
  }

  /** An awaited operation's error does not reach the function if only `resolve` is its callback. */
  #rejectStrandedJobs() {
    const isPending = (/** @type {Job} */ job) => !job.isSettled && job.level === AWAITED;
    const pending = this.#jobs.filter(isPending);
    if (pending.length === 0) return false;
    if (this.#isStranded()) return this.#rejectInnermost(pending);
    if (!this.#isUnhandled) return false;
    return this.#rejectInnermost(this.#linkedJobs.filter((job) => isPending(job) && !waitsForOperation(job)));
  }

  /** Whether no code is left that could resolve a promise. */
  #isStranded() {
    return this.#report.isStalled() && (this.#isUnhandled || !this.#mayLosersContinue());
  }

  #findAwaitedWaits() {
    return [...this.#report.open.values()].filter((it) => isWait(it) && isAwaited(it));
  }

  #findAwaitedJobs() {
    return this.#report.queues.findDependentJobs().filter(({ level }) => level === AWAITED);
  }

  /** @param {Operation} operation */
  #belongsToJob({ owners }) {
    return this.#jobs.some((job) => !job.isSettled && (owners.includes(job) || owners.includes(job.queue)));
  }

  /** @param {Operation} operation */
  #sharesQueue({ owners }) {
    return this.#jobs.some((job) => !job.isSettled && owners.some(({ queue }) => queue === job.queue));
  }

  /** A loser may be compensating, or have its own cancellation still to come. */
  #mayLosersContinue() {
    return [...this.#report.open.values()].some((it) => it.subscribers.length > 0 && it.attention !== "idle");
  }

  /** @param {Operation[]} operations */
  #cancelOperations(operations) {
    this.#isDelivered ||= operations.some(isAwaited);
    for (const operation of operations) {
      this.#report.finish(operation);
      operation.settle({ error: this.#error });
    }
  }

  /**
   * Returns whether it has rejected any. A promise that was resolved with another one cannot be.
   * @param {Job[]} pending
   */
  #rejectInnermost(pending) {
    const jobs = new Set(pending);
    const hasInner = (/** @type {Job} */ job) => reaches(job, (it) => it !== job && jobs.has(/** @type {Job} */ (it)));
    for (const job of pending.filter((it) => !hasInner(it))) job.reject?.(this.#error);
    return pending.some((job) => job.isRejected);
  }
}

/** @type {(operation: Operation) => boolean} */
const isAwaited = (operation) => levelOf(operation) === AWAITED;

/** @type {(operation: Operation) => boolean} */
const isWait = ({ definition }) => !definition.code && !definition.isCall;

/** @type {(operation: Operation) => boolean} */
const isCancellable = ({ definition }) => definition.describe().val.cancellable ?? true;

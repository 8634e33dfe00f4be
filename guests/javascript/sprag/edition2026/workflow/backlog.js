// Finds the first operations of the jobs that were waiting for a slot when the cancellation arrived.
//
// Without their queue or lock, those operations would have been open, and the host would have cancelled them. Jobs that
// are added later may be the compensation, and are left alone. A queue's worker does not show which job it starts, so
// the function gets the cancellation only after the backlog has, and cannot add a job before then.

import { LOST, executors, reaches } from "./attention.js";
import { isCancellation } from "./errors.js";
import { Job, waitsForOperation } from "./queues.js";

/** @import { Source, WaitNode } from "./attention.js" */
/** @import { Completion, Operation } from "./operation.js" */
/** @import { Queue } from "./queues.js" */
/** @import { Report } from "./report.js" */

export class CancelledBacklog {
  #report;
  /** Promises with a lower epoch are older than the cancellation. */
  #epoch = ++executors.count;
  /** @type {Map<Queue, Set<Job>>} The jobs that were not known to have started. */
  #jobs;
  /** @type {Set<Queue>} Those in which a job has ended since the last report. */
  #freedQueues = new Set();
  /** @type {Job[]} The promises that may have granted a lock since the last report. */
  #grants = [];
  /** @type {Set<Queue>} Those after whose grant the cancellation has propagated, as it does from a `finally` block. */
  #locks = new Set();
  /** @type {Set<WaitNode>} The code that has got a lock since the cancellation. */
  #holders = new Set();
  /** @type {Set<Source>} The code that has got the cancellation. */
  #informed = new Set();
  /** @type {Set<WaitNode>} The later promises that have got it since the last report. */
  #readers = new Set();
  /** @type {(() => void)[]} The cancellation, and the later outcomes, which must not overtake it in a race. */
  #postponed = [];
  /** The operations that were open when the cancellation arrived. */
  #earlier;

  /** @param {Report} report */
  constructor(report) {
    this.#report = report;
    this.#earlier = new Set(report.open.values());
    this.#jobs = report.queues.observeBacklogs(this);
  }

  /** @param {WaitNode} [node] Undefined if the cancellation is unhandled. */
  noteArrival(node) {
    if (node) this.#informed.add(node);
    if (node && node.epoch >= this.#epoch) this.#readers.add(node);
    for (const { queue } of this.#grants) this.#locks.add(queue);
  }

  /** @type {(job: Job, value: unknown) => void} */
  noteResolved(job, value) {
    const { queue } = job;
    if (job.isLinked || !this.#jobs.get(queue)?.has(job)) return;
    // A lock has a list of waiters, or each waiter adds a promise for the next. A listener passes its decision instead.
    const isLock = queue.isDeferred ? value === undefined && queue.newest !== job : queue.hasWaiterList;
    if (isLock) this.#grants.push(job);
  }

  /** @param {Job} job */
  noteSettled(job) {
    this.#jobs.get(job.queue)?.delete(job);
    this.#freedQueues.add(job.queue);
  }

  /** @type {(job: Job, settle: () => void, error?: unknown) => void} */
  settleJob(job, settle, error) {
    if (this.hasPostponed || (isCancellation(error) && this.#hasBacklog(job))) this.#postponed.push(settle);
    else settle();
  }

  /** @type {(operation: Operation, completion: Completion, isForFunction: boolean) => void} */
  settleOperation(operation, completion, isForFunction) {
    const mustWait = this.hasPostponed || (isForFunction && this.#isDraining());
    if (mustWait && !this.#holdsSlot(operation)) this.#postponed.push(() => operation.settle(completion));
    else operation.settle(completion);
  }

  get hasPostponed() {
    return this.#postponed.length > 0;
  }

  /** Delivers the oldest postponed outcome, unless a backlog is still draining. Returns whether it did. */
  deliverNext() {
    if (this.#isDraining()) return false;
    this.#postponed.shift()?.();
    return true;
  }

  /** @param {Job | Queue} owner */
  #hasBacklog({ queue }) {
    return (this.#jobs.get(queue)?.size ?? 0) > 0;
  }

  /**
   * Whether the operation's job has others behind it.
   * @param {Operation} operation
   */
  #holdsSlot(operation) {
    if (operation.owners.some((owner) => this.#hasBacklog(owner))) return true;
    const running = [...this.#jobs].flatMap(([queue, jobs]) => (jobs.size > 0 ? [...queue.running] : []));
    return running.some((job) => reaches(job, (it) => it === operation));
  }

  /** Whether such a job has a step to finish, or a wait that the host is about to cancel. */
  #isDraining() {
    if ([...this.#jobs.values()].every((jobs) => jobs.size === 0)) return false;
    /** @param {Operation} it */
    const willEnd = (it) => it.definition.code !== undefined || (!it.definition.isCall && this.#earlier.has(it));
    const active = [...this.#report.open.values()].filter((it) => it.attention !== "idle" && it.level > LOST);
    return active.some((it) => willEnd(it) && this.#holdsSlot(it));
  }

  /** @param {WaitNode} node */
  noteChainedJob(node) {
    if (node.epoch >= this.#epoch) return;
    // A task in `then(task, task)` gets its predecessor's error, but does not handle it.
    this.#informed.delete(node);
    this.#holders.add(node);
  }

  /**
   * Call it before each report. Returns the operations to cancel.
   * @param {Operation[]} opened The cancellable ones that the host has not seen yet.
   */
  takeFirstOperations(opened) {
    for (const grant of this.#grants.splice(0)) {
      if (this.#locks.has(grant.queue)) this.#holders.add(grant);
    }
    this.#informFollowers();
    const found = new Set(opened.filter(({ owners }) => owners.some((owner) => this.#hasJustStarted(owner))));
    for (const holder of this.#holders) this.#takeFromHolder(holder, opened).forEach((it) => found.add(it));
    for (const owner of opened.flatMap(({ owners }) => owners)) {
      if (owner instanceof Job) this.#jobs.get(owner.queue)?.delete(owner);
    }
    if (found.size > 0 || !this.hasPostponed || this.#isDraining()) this.#freedQueues.clear();
    return [...found];
  }

  /** Code can also read the cancellation as a value, for example through `Promise.allSettled`. */
  #informFollowers() {
    for (const reader of this.#readers) {
      this.#informed.add(reader);
      if (reader.follower && !this.#holders.has(reader.follower)) this.#readers.add(reader.follower);
    }
    this.#readers.clear();
  }

  /** @param {Job | Queue} owner */
  #hasJustStarted(owner) {
    const jobs = this.#jobs.get(owner.queue);
    if (!jobs?.size || !this.#freedQueues.has(owner.queue)) return false;
    if (owner instanceof Job) return jobs.has(owner);
    // A later job can overtake the others, through a priority or because the queue was cleared.
    const hasLaterJob = (owner.newest?.epoch ?? 0) >= this.#epoch && [...owner.waiting].some((job) => !jobs.has(job));
    return !hasLaterJob;
  }

  /** @type {(holder: WaitNode, opened: Operation[]) => Operation[]} */
  #takeFromHolder(holder, opened) {
    const branch = this.#findBranch(holder);
    const isInformed = reaches(branch, (node) => this.#informed.has(node));
    /** @param {Operation} operation */
    const isPart = (operation) =>
      reaches(branch, (it) => it === operation || operation.owners.some((job) => job === it));
    const parts = isInformed ? [] : opened.filter(isPart);
    const mayContinue = this.hasPostponed || waitsForOperation(branch);
    if (isInformed || parts.length > 0 || !mayContinue) this.#holders.delete(holder);
    return parts;
  }

  /**
   * The outermost code that has waited only for the lock.
   * @param {WaitNode} holder
   */
  #findBranch(holder) {
    const branch = new Set([holder]);
    for (const { follower } of branch) {
      if (follower && follower.epoch < this.#epoch && !this.#informed.has(follower)) branch.add(follower);
    }
    return [...branch][branch.size - 1];
  }
}

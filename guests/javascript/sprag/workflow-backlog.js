// Finds the first operations of the jobs that were waiting for a slot when the cancellation arrived.
//
// Without their queue or lock, those operations would have been open, and the host would have cancelled them. Jobs that
// are added later may be the compensation, and are left alone.

import { executors, reaches } from "./workflow-attention.js";
import { Job, waitsForOperation } from "./workflow-queues.js";

/** @import { Source, WaitNode } from "./workflow-attention.js" */
/** @import { Operation } from "./workflow-operation.js" */
/** @import { Queue } from "./workflow-queues.js" */
/** @import { Report } from "./workflow-report.js" */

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
  /** Whether the cancellation has propagated after such a grant, as it does from a `finally` block. */
  #isRethrown = false;
  /** @type {Set<WaitNode>} The code that has got a lock since the cancellation. */
  #holders = new Set();
  /** @type {Set<Source>} The code that has got the cancellation. */
  #informed = new Set();
  /** @type {Set<WaitNode>} The later promises that have got it since the last report. */
  #readers = new Set();

  /** @param {Report} report */
  constructor(report) {
    this.#report = report;
    this.#jobs = report.queues.observeBacklogs(this);
  }

  /** @param {WaitNode} [node] Undefined if the cancellation is unhandled. */
  noteArrival(node) {
    if (node) this.#informed.add(node);
    if (node && node.epoch >= this.#epoch) this.#readers.add(node);
    this.#isRethrown ||= this.#grants.length > 0;
  }

  /** @type {(job: Job, value: unknown) => void} */
  noteResolved(job, value) {
    // A listener passes its decision through a deferred promise. A lock passes nothing, or has a list of waiters.
    const isDecision = job.queue.isDeferred && value !== undefined && typeof value !== "function";
    if (!isDecision && !job.isLinked && this.#jobs.get(job.queue)?.has(job)) this.#grants.push(job);
  }

  /** @param {Job} job */
  noteSettled(job) {
    this.#jobs.get(job.queue)?.delete(job);
    this.#freedQueues.add(job.queue);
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
    if (this.#isRethrown) this.#grants.forEach((grant) => this.#holders.add(grant));
    this.#informFollowers();
    const found = new Set(opened.filter(({ owners }) => owners.some((owner) => this.#hasJustStarted(owner))));
    for (const holder of this.#holders) this.#takeFromHolder(holder, opened).forEach((it) => found.add(it));
    for (const owner of opened.flatMap(({ owners }) => owners)) {
      if (owner instanceof Job) this.#jobs.get(owner.queue)?.delete(owner);
    }
    this.#freedQueues.clear();
    this.#grants = [];
    this.#isRethrown = false;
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
    if (jobs.size >= owner.backlogSize) return true;
    // The queue has later jobs too. They start last, but some of the earlier ones may be running already.
    const countOwned = (/** @type {Operation[]} */ all) => all.filter(({ owners }) => owners.includes(owner)).length;
    return jobs.size > countOwned([...this.#report.open.values()]) - countOwned(this.#report.findUnsent());
  }

  /** @type {(holder: WaitNode, opened: Operation[]) => Operation[]} */
  #takeFromHolder(holder, opened) {
    const branch = this.#findBranch(holder);
    const isInformed = reaches(branch, (node) => this.#informed.has(node));
    /** @param {Operation} operation */
    const isPart = (operation) =>
      reaches(branch, (it) => it === operation || operation.owners.some((job) => job === it));
    const parts = isInformed ? [] : opened.filter(isPart);
    if (isInformed || parts.length > 0 || !waitsForOperation(branch)) this.#holders.delete(holder);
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

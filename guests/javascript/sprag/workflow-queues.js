// Attributes operations to the jobs of a library's queue.
//
// A queue returns a `new Promise` for each job, runs the job's task in a function that nothing awaits, and then calls
// `resolve`. No promise connects the two, so the task would look like background code even after its job has lost a
// race. The asynchronous context connects them: a task starts in its own job's executor, or when an earlier job ends.

import { BACKGROUND, DRAINING, LOST, WaitNode } from "./workflow-attention.js";

/**
 * @typedef {object} Context The asynchronous context of a workflow's code.
 * @property {Queues} queues
 * @property {Job[]} jobs The executors that the code descends from: the innermost one of each queue.
 *
 * @typedef {object} Work An operation.
 * @property {readonly (Job | Queue)[]} owners A queue stands for one of its backlog's jobs, but it is unknown which.
 * @property {() => void} requestReview
 */

/** The promises whose executors have the same source. Two instances of one queue class are indistinguishable. */
class Queue {
  /** Each pending job that has opened no operation from its executor waits for this node. */
  backlog = new WaitNode(LOST);
  backlogSize = 0;
  /** @type {"empty" | "wanted" | "unwanted"} The backlog's state at the last report. */
  state = "empty";
  hasJustSettled = false;
  /** @type {Set<Work>} The operations to review when the state changes. */
  dependents = new Set();

  get hasLost() {
    return this.state === "unwanted" && this.backlog.level <= DRAINING;
  }

  get isNeeded() {
    return this.state !== "unwanted";
  }

  /** @returns {Set<Work>[]} */
  get watchLists() {
    return [this.dependents];
  }

  update() {
    const previous = this.state;
    this.hasJustSettled = false;
    if (this.backlogSize === 0) this.state = "empty";
    else this.state = this.backlog.level >= BACKGROUND ? "wanted" : "unwanted";
    if (this.state !== previous) this.dependents.forEach((work) => work.requestReview());
  }
}

/** The node of a `new Promise`. */
export class Job extends WaitNode {
  needsReview = false;
  isSettled = false;
  /** @type {Set<Work> | undefined} The operations to review when its level changes. */
  #dependents;
  #backlogEntry = new WaitNode(BACKGROUND);

  /** @param {Queue} queue */
  constructor(queue) {
    super(BACKGROUND);
    this.queue = queue;
    this.waitAlsoFor(this.#backlogEntry);
    this.#backlogEntry.waitAlsoFor(queue.backlog);
    queue.backlogSize++;
  }

  get hasLost() {
    return !this.isSettled && this.level <= DRAINING;
  }

  /** A loser holds its slot until it ends, so a wanted job in the backlog may depend on it. */
  get isNeeded() {
    return this.isSettled || this.level >= BACKGROUND || this.queue.state === "wanted";
  }

  /** @returns {Set<Work>[]} */
  get watchLists() {
    this.#dependents ??= new Set();
    return [this.#dependents, this.queue.dependents];
  }

  requestReview() {
    this.#dependents?.forEach((work) => work.requestReview());
  }

  leaveBacklog() {
    if (this.#backlogEntry.isDecided) return;
    this.#backlogEntry.decide(LOST);
    this.queue.backlogSize--;
  }

  settle() {
    if (this.isSettled) return;
    this.isSettled = true;
    this.queue.hasJustSettled = true;
    this.leaveBacklog();
    this.requestReview();
  }
}

/** The queues of one execution. */
export class Queues {
  /** @type {Map<string, Queue>} */
  #bySource = new Map();
  /** @type {[Work, Job[]][]} The operations that executors' code has opened since the last report. */
  #opened = [];

  /**
   * Returns the context for an executor. Its first job is the new one.
   * @type {(source: string, outer: Job[]) => Context}
   */
  enter(source, outer) {
    const queue = this.#bySource.get(source) ?? new Queue();
    this.#bySource.set(source, queue);
    return { queues: this, jobs: [new Job(queue), ...outer.filter((job) => job.queue !== queue)] };
  }

  /** @type {(work: Work, context: Context | undefined) => void} */
  add(work, context) {
    if (context !== undefined && context.jobs.length > 0) this.#opened.push([work, context.jobs]);
  }

  /**
   * Call it before each report. Earlier, a queue may have started its next task without having settled the last job.
   * @param {Work | undefined} trigger The operation to whose outcome the function has responded.
   */
  update(trigger) {
    if (this.#bySource.size === 0) return;
    for (const [work, jobs] of this.#opened.splice(0)) work.owners = jobs.flatMap((job) => claim(job, trigger) ?? []);
    this.#bySource.forEach((queue) => queue.update());
  }
}

/**
 * The owner of an operation that was opened in a job's context. Code that merely outlives its job has none.
 * @type {(job: Job, trigger: Work | undefined) => Job | Queue | undefined}
 */
function claim(job, trigger) {
  if (!job.isSettled) {
    job.leaveBacklog();
    return job;
  }
  const { queue } = job;
  const servesBacklog = queue.hasJustSettled || trigger?.owners.includes(queue);
  return servesBacklog && queue.backlogSize > 0 ? queue : undefined;
}

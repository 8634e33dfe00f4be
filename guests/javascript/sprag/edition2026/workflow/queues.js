// Connects the promises that queues and locks return with the operations of their tasks.
//
// A queue returns a `new Promise` for each job, runs the job's task in a function that nothing awaits, and then calls
// `resolve`. No promise connects the two, so the task would look like background code even after its job has lost a
// race. The asynchronous context connects them: a task starts in its own job's executor, or when an earlier job ends.
//
// A loser keeps its slot. Closures hide which instance of a queue a job belongs to, so that is found by elimination: a
// job waits behind a loser if no other job of the same library is running. That can be the wrong loser, so its
// receives take a signal only after a preview.

import { AWAITED, BACKGROUND, DETACHED, DRAINING, LOST, WaitNode, reaches } from "./attention.js";

/** @import { Source } from "./attention.js" */

/**
 * @typedef {object} Context The asynchronous context of a workflow's code.
 * @property {Queues} queues
 * @property {Job[]} jobs The executors that the code descends from, innermost first.
 *
 * @typedef {object} Work An operation.
 * @property {number} level
 * @property {readonly (Job | Queue)[]} owners A queue stands for one of its backlog's jobs, but it is unknown which.
 * @property {() => void} requestReview
 *
 * @typedef {object} BacklogObserver
 * @property {(job: Job, value: unknown) => void} noteResolved
 * @property {(job: Job) => void} noteSettled
 * @property {(job: Job, settle: () => void, error?: unknown) => void} settleJob May postpone `settle`.
 * @property {(node: WaitNode) => void} noteChainedJob Called before a chain of promises starts its next job.
 */

/** The host could not open many more, and each keeps its race's result in memory. */
export const MAX_RESUMABLE_LOSERS = 500;
/** A function whose body has a call. */
const CALLING_SOURCE = /^[^{>]*[{>][^]*?[\w$)\].]\(/;
const ENQUEUEING_SOURCE = /(?:push|splice|enqueue|acquire)\(/;

/** @type {(node: Source) => boolean} */
export const waitsForOperation = (node) => reaches(node, (it) => "completion" in it && it.completion === undefined);

/** @type {<T>(items: Iterable<T>, test: (item: T) => boolean) => boolean} */
function some(items, test) {
  for (const item of items) if (test(item)) return true;
  return false;
}

/** The promises whose executors have the same source. */
export class Queue {
  /** Each pending job that is not known to have started waits for this node. */
  backlog = new WaitNode(LOST);
  backlogSize = 0;
  /** @type {Set<Job>} The backlog's jobs that the function or background code waits for. */
  waiting = new Set();
  /** @type {Set<Job>} The started jobs that the function or background code waits for. */
  running = new Set();
  /** @type {Set<Job>} The other started jobs, oldest first. */
  losers = new Set();
  /** @type {Job | undefined} */
  newest;
  /** The level, at the last report, of a task that belongs to an unknown job of the backlog. */
  taskLevel = BACKGROUND;
  needsSlot = false;
  hasJustSettled = false;
  /** @type {BacklogObserver | undefined} */
  observer;
  /** @type {Set<Work>} The operations to review when `taskLevel` changes. */
  dependents = new Set();

  /** @param {string} source */
  constructor(source) {
    /** Whether the executor only stores its arguments, so that a task has to start outside it. */
    this.isDeferred = !CALLING_SOURCE.test(source);
    this.hasWaiterList = ENQUEUEING_SOURCE.test(source);
  }

  get queue() {
    return this;
  }

  get level() {
    return this.backlogSize === 0 ? BACKGROUND : this.backlog.level;
  }

  get hasLost() {
    return this.level <= DRAINING;
  }

  /** Whether one of the most wanted jobs can only be waiting for a slot. */
  get isBlocked() {
    return some(this.waiting, (job) => job.level === this.backlog.level && !waitsForOperation(job));
  }

  /** The owner of a task that starts when another job ends. */
  findSuccessor() {
    if (this.backlogSize === 0) return undefined;
    const [job = this.newest] = this.waiting;
    return this.backlogSize === 1 && job?.isInBacklog ? job : this;
  }

  /** @param {Map<number, Work>} open */
  update(open) {
    this.hasJustSettled = false;
    const isAllAwaited = this.backlog.waiters[AWAITED] === this.backlogSize;
    const taskLevel = isAllAwaited ? this.level : Math.min(this.level, BACKGROUND);
    if (taskLevel !== this.taskLevel) this.dependents.forEach((work) => work.requestReview());
    this.taskLevel = taskLevel;
    const neededSlot = this.needsSlot;
    this.needsSlot = this.losers.size > 0 && this.isBlocked && !this.#hasRunningJob(open);
    if (this.needsSlot || neededSlot) this.losers.forEach((job) => job.setResumed(this.needsSlot));
  }

  /**
   * A background job may never end, so it does not count while an awaited one is waiting.
   * @param {Map<number, Work>} open
   */
  #hasRunningJob(open) {
    const { level } = this.backlog;
    /** @param {Work} work */
    const isRunning = (work) =>
      work.level >= BACKGROUND &&
      work.owners.every((owner) => owner.level >= BACKGROUND) &&
      work.owners.some((owner) => owner.queue === this && owner.level >= level && !isSettled(owner));
    return some(open.values(), isRunning) || some(this.running, (job) => job.level >= level && waitsForOperation(job));
  }
}

/** The node of a `new Promise`. */
export class Job extends WaitNode {
  needsReview = false;
  isSettled = false;
  isRejected = false;
  /** @type {((error: unknown) => void) | undefined} */
  reject;
  isResumed = false;
  /** Whether promises connect it with its task. Its other operations are then background code. */
  isLinked = false;
  /** @type {Set<Work> | undefined} */
  #dependents;
  #backlogEntry = new WaitNode(BACKGROUND);
  /** @type {WaitNode | undefined} Waits for a loser's task on behalf of the jobs that need its slot. */
  #demand;
  /** @type {WaitNode | undefined} Keeps the steps of a task that has started outside the executor running. */
  #lock;
  #task;

  /**
   * @param {Queue} queue
   * @param {WaitNode} task
   */
  constructor(queue, task) {
    super(BACKGROUND);
    this.queue = queue;
    this.#task = task;
    this.ignore(task);
    this.waitAlsoFor(this.#backlogEntry);
    this.#backlogEntry.waitAlsoFor(queue.backlog);
    queue.backlogSize++;
    queue.waiting.add(this);
    queue.newest = this;
  }

  get isInBacklog() {
    return !this.#backlogEntry.isDecided;
  }

  get hasLost() {
    return !this.isSettled && this.level <= DRAINING;
  }

  /** The level of its operations that look like background code. */
  get taskLevel() {
    if (this.isSettled) return BACKGROUND;
    if (this.level < BACKGROUND) return this.isResumed ? BACKGROUND : this.level;
    return this.isLinked ? BACKGROUND : this.level;
  }

  /** The operations to review when `taskLevel` changes. */
  get dependents() {
    return (this.#dependents ??= new Set());
  }

  requestReview() {
    this.#dependents?.forEach((work) => work.requestReview());
    const { waiting, running, losers } = this.queue;
    waiting.delete(this);
    running.delete(this);
    losers.delete(this);
    if (this.isSettled) return;
    if (this.level >= BACKGROUND) (this.isInBacklog ? waiting : running).add(this);
    else if (!this.isInBacklog) losers.add(this);
    // It may have been awaited again, and have lost again, since it was resumed.
    if (this.isResumed) this.queue.needsSlot = true;
    if (losers.size <= MAX_RESUMABLE_LOSERS) return;
    const [oldest] = losers;
    losers.delete(oldest);
  }

  /** @param {boolean} isResumed */
  setResumed(isResumed) {
    if (isResumed === this.isResumed) return;
    this.isResumed = isResumed;
    this.#dependents?.forEach((work) => work.requestReview());
    this.#demand?.decide(LOST);
    this.#demand = isResumed ? new WaitNode(BACKGROUND) : undefined;
    this.#demand?.waitAlsoFor(this.#task);
  }

  start() {
    if (!this.isInBacklog) return;
    this.#backlogEntry.decide(LOST);
    this.queue.backlogSize--;
    this.requestReview();
  }

  /** @param {WaitNode} callbacks They follow a task that has started outside the executor. */
  startOutside(callbacks) {
    this.#lock ??= new WaitNode(DRAINING);
    this.#lock.waitAlsoFor(callbacks);
    this.start();
  }

  settle() {
    if (this.isSettled) return;
    this.isSettled = true;
    this.queue.hasJustSettled = true;
    this.queue.observer?.noteSettled(this);
    // Callbacks that are still pending were not this job's.
    if (this.#lock) new WaitNode(BACKGROUND).waitAlsoFor(this.#lock);
    this.start();
    this.requestReview();
  }
}

/** @type {(owner: Job | Queue) => boolean} */
const isSettled = (owner) => owner instanceof Job && owner.isSettled;

/** @type {(owner: Job | Queue) => boolean} Whether nothing waits for its task any more. */
export const isLeftBehind = (owner) => isSettled(owner) || owner.level < BACKGROUND;

/** The pending callbacks of `result.finally(release)` that have the same source, and that nothing waits for. */
class Releases {
  /** @type {Set<WaitNode>} */
  nodes = new Set();
  needsSlot = false;

  /**
   * @param {boolean} isBlocked Whether the function awaits a promise that only a callback can resolve.
   * @param {Map<number, Work>} open
   */
  update(isBlocked, open) {
    const neededSlot = this.needsSlot;
    /** @param {Work} work */
    const mayResolveIt = (work) =>
      work.level === BACKGROUND && !some(this.nodes, (node) => reaches(node, (source) => Object.is(source, work)));
    this.needsSlot =
      isBlocked &&
      !some(this.nodes, (node) => !followsLoser(node) && waitsForOperation(node)) &&
      !some(open.values(), mayResolveIt);
    if (this.needsSlot || neededSlot) this.nodes.forEach((node) => node.setNeeded(this.needsSlot));
    for (const node of this.nodes) {
      if (this.needsSlot || this.nodes.size <= MAX_RESUMABLE_LOSERS || !followsLoser(node)) break;
      this.nodes.delete(node);
    }
  }
}

/** @type {(release: WaitNode) => boolean} */
function followsLoser(release) {
  for (let node = release.ignoredSource; node && node.level !== AWAITED; node = node.ignoredSource) {
    if (node.waiters[LOST] + node.waiters[DRAINING] + node.waiters[DETACHED] > 0) return true;
  }
  return false;
}

/** The queues and locks of one execution. Most have none, so the maps are created on demand. */
export class Queues {
  /** @type {Map<string, Queue> | undefined} */
  #bySource;
  /** @type {Map<string, Releases> | undefined} */
  #releases;
  /** @type {[Work, Job[]][]} The operations that executors' code has opened since the last report. */
  #opened = [];
  /** @type {{ job: Job, context: Context, outer: Context, callbacks: WaitNode }[]} Those since the last report. */
  deferreds = [];
  /** @type {WaitNode[]} The nodes of the `finally` callbacks since the last report. */
  #newReleases = [];
  /** @type {BacklogObserver | undefined} */
  observer;

  /**
   * Returns the jobs of each backlog that the function or background code waits for.
   * @param {BacklogObserver} observer
   */
  observeBacklogs(observer) {
    const queues = [...(this.#bySource?.values() ?? [])];
    this.observer = observer;
    for (const queue of queues) queue.observer = observer;
    return new Map(queues.map((queue) => [queue, new Set(queue.waiting)]));
  }

  /**
   * Returns the context for an executor. Its first job is the new one.
   * @type {(source: string, task: WaitNode, outer: Job[]) => Context}
   */
  enter(source, task, outer) {
    this.#bySource ??= new Map();
    const queue = this.#bySource.get(source) ?? new Queue(source);
    this.#bySource.set(source, queue);
    const enclosing = outer.filter((job) => job.queue !== queue || needsContext(job));
    return { queues: this, jobs: [new Job(queue, task), ...enclosing] };
  }

  /** @type {(work: Work, context: Context | undefined) => void} */
  add(work, context) {
    if (context !== undefined && context.jobs.length > 0) this.#opened.push([work, context.jobs]);
  }

  /**
   * Returns the function to call when the callback runs.
   * @type {(node: WaitNode, source: string) => () => void}
   */
  addRelease(node, source) {
    this.#releases ??= new Map();
    const releases = this.#releases.get(source) ?? new Releases();
    this.#releases.set(source, releases);
    releases.nodes.add(node);
    this.#newReleases.push(node);
    return () => void releases.nodes.delete(node);
  }

  /**
   * The latest promise that was created before `task`, has only stored its `resolve`, and has no waiter yet.
   * @type {(task: Source, context: Context) => Queues["deferreds"][number] | undefined}
   */
  findDeferred(task, context) {
    const { deferreds } = this;
    const isUnused = (/** @type {Job} */ job) => !job.isSettled && job.isInert;
    while (deferreds.length > 0 && !isUnused(deferreds[deferreds.length - 1].job)) deferreds.pop();
    return deferreds.findLast(({ job, outer }) => isUnused(job) && outer === context && job.epoch <= task.epoch);
  }

  /** Whether the function awaits a promise that only a callback can resolve. */
  get isBlocked() {
    if (this.#bySource === undefined) return false;
    const isBlocked = (/** @type {Job} */ job) => job.level === AWAITED && !waitsForOperation(job);
    return some(
      this.#bySource.values(),
      ({ waiting, running }) => some(running, isBlocked) || some(waiting, isBlocked),
    );
  }

  /** The jobs for which a loser may continue: the awaited ones, and those of background code that need a slot. */
  findDependentJobs() {
    return [...(this.#bySource?.values() ?? [])].flatMap(({ waiting, running, needsSlot }) =>
      [...waiting, ...running].filter((job) => job.level === AWAITED || (needsSlot && job.isInBacklog)),
    );
  }

  /**
   * Whether the operation is part of a loser whose slot is needed.
   * @param {Source} operation
   */
  isResumed(operation) {
    const hasOperation = (/** @type {Source} */ node) => reaches(node, (source) => source === operation);
    const isLosing = (/** @type {WaitNode} */ node) => followsLoser(node) && hasOperation(node);
    return (
      some(this.#bySource?.values() ?? [], ({ needsSlot, losers }) => needsSlot && some(losers, hasOperation)) ||
      some(this.#releases?.values() ?? [], ({ needsSlot, nodes }) => needsSlot && some(nodes, isLosing))
    );
  }

  /**
   * Call it before each report. Earlier, a queue may have started its next task without having settled the last job.
   * @param {Work | undefined} trigger The operation to whose outcome the function has responded.
   * @param {Map<number, Work>} open
   */
  update(trigger, open) {
    if (this.#bySource !== undefined) {
      this.deferreds.length = 0;
      if (this.#opened.length > 0) assignOwners(this.#opened.splice(0), trigger);
      this.#bySource.forEach((queue) => queue.update(open));
    }
    if (this.#releases !== undefined) this.#updateReleases(this.#releases, open);
  }

  /**
   * @param {Map<string, Releases>} groups
   * @param {Map<number, Work>} open
   */
  #updateReleases(groups, open) {
    for (const node of this.#newReleases.splice(0)) {
      if (!node.isInert) groups.forEach(({ nodes }) => nodes.delete(node));
    }
    groups.forEach(({ nodes }, source) => nodes.size === 0 && groups.delete(source));
    if (groups.size === 0) {
      this.#releases = undefined;
      return;
    }
    // A queue with a job in progress explains its own backlog.
    const isIdle = (/** @type {Queue} */ queue) => queue.running.size + queue.dependents.size === 0;
    const isBlocked = some(this.#bySource?.values() ?? [], (it) => it.level === AWAITED && isIdle(it) && it.isBlocked);
    groups.forEach((releases) => releases.update(isBlocked, open));
  }
}

/** @type {(job: Job) => boolean} Whether only the context connects a job with the jobs that its task has added. */
const needsContext = (job) => !job.isSettled && !job.isLinked;

/** @type {(opened: [Work, Job[]][], trigger: Work | undefined) => void} */
function assignOwners(opened, trigger) {
  for (const [, jobs] of opened) jobs.forEach((job) => job.start());
  for (const [work, jobs] of opened) {
    work.owners = jobs.flatMap((job) => {
      const isInnermost = jobs.find(({ queue }) => queue === job.queue) === job;
      if (!isInnermost) return needsContext(job) ? job : [];
      return job.isSettled ? (findNextOwner(job.queue, trigger) ?? []) : job;
    });
  }
  for (const [{ owners }] of opened) owners.forEach((owner) => owner instanceof Job && owner.start());
}

/**
 * The owner of an operation that was opened in a settled job's context. Code that merely outlives its job has none.
 * @type {(queue: Queue, trigger: Work | undefined) => Job | Queue | undefined}
 */
function findNextOwner(queue, trigger) {
  const previous = trigger?.owners.find((owner) => owner.queue === queue);
  if (previous instanceof Job && !previous.isSettled) return previous;
  return queue.hasJustSettled || previous === queue ? queue.findSuccessor() : undefined;
}

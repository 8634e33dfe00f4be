// The graph of a workflow's pending promises, from which the SDK derives what waits for each operation.
//
// A promise has the highest level among the promises that wait for it. Changes are pushed down to the operations, so
// the cost of an outcome depends neither on the number of open operations nor on the depth of a recursion.

/** Only decided races have waited for it. */
export const LOST = 0;
/** It has lost a race, but callbacks that release a lock or a slot may wait for it, so its steps continue. */
export const DRAINING = 1;
/** Nothing waits for it, but it has not lost a race: for example, the other parts of a failed `Promise.all`. */
export const DETACHED = 2;
/** Callbacks wait for it, but the workflow's function does not. */
export const BACKGROUND = 3;
export const AWAITED = 4;

/**
 * @typedef {object} Source A node or an operation.
 * @property {number} level
 * @property {number} epoch The value of `executors.count` at its creation.
 * @property {number[]} waiters How many nodes of each level wait for it.
 * @property {number} inertWaiters How many of the background waiters are inert.
 * @property {Source} [ignoredSource]
 * @property {() => boolean} [updateInertness]
 * @property {Source[]} [sources] What it waits for.
 * @property {WaitNode} [follower] The latest node that has waited for it alone.
 * @property {boolean} [isDecided]
 * @property {boolean} [needsReview] Whether an operation is due to have its level reported.
 * @property {() => void} [requestReview]
 */

/** Counts the calls of `new Promise`, which shows whether a promise is older than one of them. */
export const executors = { count: 0 };

/** A promise, or the call of an async function. */
export class WaitNode {
  /** @param {number} level Applies until another node waits for this one. */
  constructor(level) {
    this.level = level;
    this.waiters = [0, 0, 0, 0, 0];
    this.inertWaiters = 0;
    /** @type {Source | undefined} The source whose value it does not read. */
    this.ignoredSource = undefined;
    /** Whether it ignores a source, and nothing but inert nodes waits for it. It then keeps no loser running. */
    this.isInert = false;
    this.isNeeded = false;
    /** @type {Source[] | undefined} */
    this.sources = undefined;
    this.isDecided = false;
    this.epoch = executors.count;
    /** @type {WaitNode | undefined} Of an async function: the executor that has called it. */
    this.executor = undefined;
    /** @type {WaitNode | undefined} */
    this.follower = undefined;
  }

  /**
   * Adds a part to a race or a join.
   * @param {Source} source
   */
  waitAlsoFor(source) {
    this.sources ??= [];
    this.sources.push(source);
    source.waiters[this.level]++;
    // The usual part is an operation that has just been opened.
    if (source.needsReview && !this.isInert && this.level > source.level) source.level = this.level;
    else propagate(source);
  }

  /**
   * Waits without reading the value, as `tail = result.catch(() => {})` and `result.finally(release)` do in a mutex.
   * @param {Source} source
   */
  ignore(source) {
    this.ignoredSource = source;
    this.updateInertness();
    this.waitAlsoFor(source);
  }

  /** @param {boolean} isNeeded Whether the function may be waiting for a side effect of this node's callback. */
  setNeeded(isNeeded) {
    this.isNeeded = isNeeded;
    if (this.ignoredSource && this.updateInertness()) propagate(this.ignoredSource);
  }

  /** Returns whether it has changed. */
  updateInertness() {
    const { waiters, ignoredSource } = this;
    const count = waiters[LOST] + waiters[DRAINING] + waiters[DETACHED] + waiters[BACKGROUND] + waiters[AWAITED];
    const isInert = count === this.inertWaiters && !this.isNeeded && !this.isDecided;
    if (ignoredSource === undefined || isInert === this.isInert) return false;
    this.isInert = isInert;
    ignoredSource.inertWaiters += isInert ? 1 : -1;
    return true;
  }

  /**
   * Replaces the earlier sources, which must have settled.
   * @param {Source} source
   */
  waitFor(source) {
    // A function that awaits a promise from outside its executor forwards that promise, as a timeout helper does. Any
    // other may serve later promises too, as a queue's loop does.
    if (this.executor !== undefined && source.epoch < this.executor.epoch) {
      if (!this.executor.isDecided) this.executor.waitAlsoFor(this);
      this.executor = undefined;
    }
    this.sources = [source];
    this.ignoredSource = undefined;
    source.waiters[this.level]++;
    if (!source.needsReview) source.follower = this;
    // The usual source is an operation that has just been opened.
    if (source.needsReview && this.level > source.level) source.level = this.level;
    else if (this.level !== source.level || source.ignoredSource || source.inertWaiters > 0) propagate(source);
  }

  /**
   * Ends a race or a join. The parts that are still pending keep at most this level from it.
   * @param {number} level
   */
  decide(level) {
    if (this.isDecided) return;
    this.isDecided = true;
    if (this.ignoredSource && this.updateInertness()) propagate(this.ignoredSource);
    this.ignoredSource = undefined;
    const { level: previous, sources = [] } = this;
    this.sources = undefined;
    if (level >= previous) return;
    this.level = level;
    for (let index = 0; index < sources.length; index++) {
      sources[index].waiters[previous]--;
      sources[index].waiters[level]++;
      propagate(sources[index]);
    }
  }
}

/**
 * Whether a node, or anything that it waits for, passes the test.
 * @type {(first: Source, test: (source: Source) => boolean) => boolean}
 */
export function reaches(first, test) {
  const found = new Set([first]);
  for (const node of found) {
    if (test(node)) return true;
    node.sources?.forEach((source) => found.add(source));
  }
  return false;
}

/**
 * Updates the level of a node and of its sources. A loop, because a chain can be longer than the stack is deep.
 * @param {Source} first
 */
function propagate(first) {
  const queue = [first];
  for (let next = 0; next < queue.length; next++) {
    const node = queue[next];
    const { level: previous, waiters, sources } = node;
    let level = AWAITED;
    while (level > LOST && waiters[level] === 0) level--;
    if (level === BACKGROUND && waiters[BACKGROUND] === node.inertWaiters) {
      if (waiters[DETACHED] > 0) level = DETACHED;
      else if (waiters[LOST] + waiters[DRAINING] > 0) level = DRAINING;
    }
    if (node.ignoredSource !== undefined && node.updateInertness?.()) queue.push(node.ignoredSource);
    if (level === previous || node.isDecided) continue;
    node.level = level;
    if (node.needsReview === false) node.requestReview?.();
    if (sources === undefined) continue;
    for (let index = 0; index < sources.length; index++) {
      const source = sources[index];
      source.waiters[previous]--;
      source.waiters[level]++;
      queue.push(source);
    }
  }
}

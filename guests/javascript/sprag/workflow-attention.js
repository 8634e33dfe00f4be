// The graph of a workflow's pending promises, from which the SDK derives what waits for each operation.
//
// A promise has the highest level among the promises that wait for it. Changes are pushed down to the operations, so
// the cost of an outcome depends neither on the number of open operations nor on the depth of a recursion.

/** Only decided races have waited for it. */
export const LOST = 0;
/** Nothing waits for it, but it has not lost a race: for example, the other parts of a failed `Promise.all`. */
export const DETACHED = 1;
/** Callbacks wait for it, but the workflow's function does not. */
export const BACKGROUND = 2;
export const AWAITED = 3;

/** A promise, an async function's call or an operation. */
export class WaitNode {
  /** @param {number} level Applies until another node waits for this one. */
  constructor(level) {
    this.level = level;
    /** How many nodes of each level wait for this one. */
    this.waiters = [0, 0, 0, 0];
    /** @type {WaitNode[]} The nodes that this one waits for. */
    this.sources = [];
    this.isDecided = false;
    /** @type {{ reviewAttention(): void } | undefined} */
    this.operation = undefined;
  }

  /**
   * Adds a part to a race or a join.
   * @param {WaitNode} source
   */
  waitAlsoFor(source) {
    this.sources.push(source);
    source.waiters[this.level]++;
    update(source);
  }

  /**
   * Replaces the earlier sources, which must have settled.
   * @param {WaitNode} source
   */
  waitFor(source) {
    this.sources = [source];
    source.waiters[this.level]++;
    update(source);
  }

  /**
   * Ends a race or a join. The parts that are still pending keep at most this level from it.
   * @param {number} level
   */
  decide(level) {
    if (this.isDecided) return;
    this.isDecided = true;
    if (level < this.level) propagate(this, level);
    this.sources = [];
  }
}

/** @type {(node: WaitNode) => number} */
function levelOf({ isDecided, level, waiters }) {
  if (isDecided) return level;
  let highest = AWAITED;
  while (highest > LOST && waiters[highest] === 0) highest--;
  return highest;
}

/** @param {WaitNode} node */
function update(node) {
  const level = levelOf(node);
  if (level !== node.level) propagate(node, level);
}

/**
 * A loop, because a chain of promises can be longer than the stack is deep.
 * @type {(first: WaitNode, firstLevel: number) => void}
 */
function propagate(first, firstLevel) {
  const queue = [first];
  for (let next = 0; next < queue.length; next++) {
    const node = queue[next];
    const level = next === 0 ? firstLevel : levelOf(node);
    if (level === node.level) continue;
    for (let index = 0; index < node.sources.length; index++) {
      const source = node.sources[index];
      source.waiters[node.level]--;
      source.waiters[level]++;
      queue.push(source);
    }
    node.level = level;
    node.operation?.reviewAttention();
  }
}

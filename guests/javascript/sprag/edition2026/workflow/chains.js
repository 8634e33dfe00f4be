// Recognises a chain of promises that serves as a lock: `result = tail.then(task); tail = result.catch(() => {})`, or
// `tail = tail.then(task, task)`. Such a chain catches a job's cancellation only so that the next job can start.

import { WaitNode } from "./attention.js";
import { hooks } from "./hooks.js";

/** @import { Source } from "./attention.js" */

/**
 * @typedef {object} Link
 * @property {boolean} [isJob]
 * @property {boolean} [hasTail]
 * @property {boolean} [followsTail]
 * @property {Chained} [predecessor] Of a tail: the promise after which it is fulfilled either way.
 * @property {string} [catcher] Of a tail: its callback's source, unless that ignores the error.
 * @property {string} [firstCatcher] Of a job: the first such source that it has got.
 *
 * @typedef {Source & Link} Chained
 */

/** @type {(source: Source) => boolean} Whether a settled promise has waited for nothing, like `Promise.resolve()`. */
const isStart = (source) => source instanceof WaitNode && source.sources === undefined && !source.isDecided;

/** @type {(tail: Chained, job: Chained, catcher?: unknown) => void} */
export function trackTail(tail, job, catcher) {
  if (!(job instanceof WaitNode)) return;
  tail.predecessor = job;
  tail.predecessor.hasTail = true;
  tail.catcher = typeof catcher === "function" ? `${catcher}` : undefined;
  tail.predecessor.firstCatcher ??= tail.catcher;
}

/**
 * Call it before a callback of `then` runs.
 * @type {(node: WaitNode & Link, source: Chained, takesBothOutcomes: boolean) => void}
 */
export function trackJobStart(node, source, takesBothOutcomes) {
  const previous = takesBothOutcomes && source.isJob ? source : source.predecessor;
  if (previous?.isJob || isStart(previous ?? source)) node.isJob = true;
  if (takesBothOutcomes || source.predecessor) node.followsTail = true;
  const observer = hooks.context?.queues.observer;
  if (observer === undefined || !previous?.isJob) return;
  // A lock catches errors before or after every job. A single `catch` between two callbacks precedes a cleanup.
  if (!node.hasTail && !previous.followsTail) return;
  // A lock that logs errors does so after each job. Any other callback handles the cancellation.
  const isLock = source.catcher === undefined || source.catcher === node.firstCatcher;
  if (isLock) observer.noteChainedJob(node);
}

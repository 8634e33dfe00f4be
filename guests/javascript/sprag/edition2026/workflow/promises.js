// Records which promise waits for which while a workflow's function runs: through `then`, `finally`, `new Promise`, and
// the resolution of one promise with another.
//
// A journal depends on the order of promise jobs, so nothing here adds or removes a job.

import { BACKGROUND, DRAINING, LOST, WaitNode, executors } from "./attention.js";
import { traceCancellation } from "./cancellation.js";
import { trackJobStart, trackTail } from "./chains.js";
import { isCancellation } from "./errors.js";
import { hooks } from "./hooks.js";

/** @import { Source } from "./attention.js" */
/** @import { Context, Job } from "./queues.js" */

/**
 * @typedef {(this: any, onFulfilled: any, onRejected: any) => Promise<any>} Then
 *
 * @typedef {object} Join A call of `Promise.all`, `allSettled`, `race` or `any`.
 * @property {WaitNode} node
 * @property {() => void} [onFulfilled] Called when a part is fulfilled.
 * @property {(error: unknown) => void} [onRejected]
 */

// The build counts each `new Promise` to warn a plain handler of pending work, and any other use of that name as a
// value makes all promises slower. This form avoids both.
export const NativePromise = globalThis.Promise;

export const nativeThen = NativePromise.prototype.then;
const nativeQueueMicrotask = queueMicrotask;
const nativeFinally = NativePromise.prototype.finally;
export const nativeResolve = /** @type {(value: unknown) => Promise<unknown>} */ (NativePromise.resolve);

// Properties hold the graph. The engine keeps a WeakMap's entries until a full collection, so a long replay would run
// out of memory.
/** Of a promise: its node. */
export const NODE = Symbol("node");
/** Of a callback: the node that continues with it. */
const WAITER = Symbol("waiter");
/** Of an executor's `resolve`: the race among the promises that get it. */
const RACE = Symbol("race");
/** Of that race: the executor's job. */
const JOB = Symbol("job");
/** Of a node: the race or join of `new Promise` that its chain of callbacks is part of. */
const OWNER = Symbol("owner");
/** Of a callback of `then`: the callback of `finally` that it calls. */
const FINALLY = Symbol("finally");

/** The beginning of an async function, as written or as the build has compiled it. */
const ASYNC_SOURCE = /^async\b|^[^(]*\([^)]*\) (?:=>|\{\s*return) __async\d*\(/;
const PARAMETERLESS_SOURCE = /^[\w\s$]*\(\)(?![^]*(?:\[native code\]|\barguments\b))/;
/** A function without statements, or one that only returns `undefined` or `null`. */
const EMPTY_SOURCE = /^(?:function)?[\w\s$]*(?:\([\w\s$,]*\))?\s*(?:=>\s*)?(?:\{\s*\}|undefined|void 0|null)$/;
const ASSIGNMENT = /=(?!>)|\+\+|--/;
const CALLEE = /(?<![\w$.#])(?!(?:function|async|if|for|while|switch|catch|__async\d*)\()[\w$.#]+(?=\()/g;

/** @type {Join | undefined} Set while a combinator subscribes to its parts. */
let currentJoin;
/** @type {WaitNode | undefined} Set while an executor, or a callback that it has registered, is running. */
let currentOwner;
/** @type {unknown} The latest executor of `createPromise`. */
let ownExecutor;

/** @type {(promise: any) => WaitNode} */
function nodeOf(promise) {
  if (promise[NODE] !== undefined) return promise[NODE];
  const node = new WaitNode(BACKGROUND);
  // An assignment would throw for a frozen promise.
  Reflect.set(promise, NODE, node);
  return node;
}

/**
 * Creates a promise for the SDK's own use. With an alias of `Promise` in the bundle, its class reports the executor.
 * @type {(type: PromiseConstructor, executor: import("./hooks.js").Executor) => Promise<any>}
 */
export function createPromise(type, executor) {
  ownExecutor = executor;
  return new type(executor);
}

/** The node for a call of an async function. */
export function createAsyncNode() {
  const node = new WaitNode(BACKGROUND);
  node.executor = currentOwner;
  return node;
}

hooks.trackNativePromise = (promise) => Reflect.set(promise, NODE, createAsyncNode());

// The generator only orders its requests with this promise, so it must not count as background code.
hooks.afterGeneratorRequest = (request, callback) => {
  const promise = nativeThen.call(request, callback, callback);
  Reflect.set(promise, NODE, nodeOf(request));
  return promise;
};

/**
 * Makes `node` wait for each promise that gets this callback as the first argument of `then`.
 * @type {(callback: any, node: WaitNode) => void}
 */
export function setContinuation(callback, node) {
  callback[WAITER] = node;
}

/** The engine resolves a promise with another through `then`, but does not show on whose behalf. */
class Adoption {
  /**
   * @param {PromiseLike<unknown>} thenable
   * @param {WaitNode} node
   * @param {Job} [job] Settles with the thenable.
   */
  constructor(thenable, node, job) {
    this.thenable = thenable;
    this.node = node;
    this.job = job;
    this.context = hooks.context;
  }

  /** @type {(resolve: (value: unknown) => void, reject: (error: unknown) => void) => void} */
  then(resolve, reject) {
    const { job } = this;
    const fulfil = job ? settleJob.bind(undefined, job, resolve) : resolve;
    const fail = job ? settleJob.bind(undefined, job, reject) : reject;
    setContinuation(fulfil, this.node);
    withContext(this.context, () => this.thenable.then(fulfil, fail));
  }
}

/** @type {(job: Job | undefined, settle: (outcome: unknown) => void, outcome: unknown) => void} */
function settleJob(job, settle, outcome) {
  job?.settle();
  if (job?.queue.observer) job.queue.observer.settleJob(job, () => settle(outcome), outcome);
  else settle(outcome);
}

/**
 * Returns the value with which to resolve the promise of `node`.
 * @type {(value: any, node: WaitNode) => unknown}
 */
export function adopt(value, node) {
  return typeof value?.then === "function" && !(value instanceof Adoption) ? new Adoption(value, node) : value;
}

/**
 * As the built-in `type.resolve(value)`.
 * @type {(type: Function, value: any) => Promise<unknown>}
 */
export function toPromise(type, value) {
  const needsAdoption = hooks.isActive && typeof value?.then === "function" && value.constructor !== type;
  const mayStartChain = hooks.isActive && value === undefined;
  if (!needsAdoption && !mayStartChain) return nativeResolve.call(type, value);
  const node = new WaitNode(BACKGROUND);
  const promise = nativeResolve.call(type, needsAdoption ? new Adoption(value, node) : value);
  Reflect.set(promise, NODE, node);
  return promise;
}

/**
 * Calls a built-in combinator, whose calls of `then` then add parts to the join.
 * @type {(join: Join, combine: () => Promise<unknown>) => Promise<unknown>}
 */
export function trackJoin(join, combine) {
  const outer = currentJoin;
  currentJoin = join;
  try {
    const promise = combine();
    Reflect.set(promise, NODE, join.node);
    return promise;
  } finally {
    currentJoin = outer;
  }
}

/** @type {(observe: ((result: unknown) => void) | undefined, callback: (result: any) => any) => typeof callback} */
function withObserver(observe, callback) {
  if (observe === undefined) return callback;
  return (/** @type {unknown} */ result) => {
    observe(result);
    return callback(result);
  };
}

/** @type {(node: WaitNode, onRejected: (error: unknown) => unknown) => typeof onRejected} */
function withTrace(node, onRejected) {
  return (error) => {
    traceCancellation(node, error);
    return onRejected(error);
  };
}

/** @type {(owner: WaitNode | undefined, code: () => unknown) => unknown} */
function withOwner(owner, code) {
  const outer = currentOwner;
  currentOwner = owner;
  try {
    return code();
  } finally {
    currentOwner = outer;
  }
}

/** @type {<T>(context: Context | undefined, code: (value?: unknown) => T, value?: unknown) => T} */
export function withContext(context, code, value) {
  const outer = hooks.context;
  hooks.context = context;
  try {
    return code(value);
  } finally {
    hooks.context = outer;
  }
}

/** @type {(callback: unknown) => boolean} */
const isEmpty = (callback) => typeof callback !== "function" || EMPTY_SOURCE.test(`${callback}`);

/** @type {(callback: unknown, node: WaitNode, context: Context | undefined, onStart?: () => void) => unknown} */
function trackCallback(callback, node, context, onStart) {
  if (typeof callback !== "function") return undefined;
  const owner = currentOwner;
  const run = (/** @type {unknown} */ result) => {
    traceCancellation(node, result);
    onStart?.();
    const value = owner === undefined || owner.isDecided ? callback(result) : withOwner(owner, () => callback(result));
    // `then(release, release)` does not handle the error, although it does not rethrow it.
    if (node.ignoredSource !== undefined) traceCancellation(undefined, result);
    return adopt(value, node);
  };
  return withContext.bind(undefined, context, run);
}

/** @type {(source: Source, onFulfilled: any) => WaitNode | undefined} */
function findOwner(source, onFulfilled) {
  const race = onFulfilled?.[RACE];
  // After it has resolved its promise, a callback may start the next job of a queue.
  if (race !== undefined || currentOwner === undefined || currentOwner.isDecided) return race;
  // `task().catch(reject)` starts background work.
  return Reflect.get(source, OWNER) ?? (typeof onFulfilled === "function" ? currentOwner : undefined);
}

/**
 * Calls `then` on a promise whose node is `source`, and records what waits for it.
 * @type {(promise: object, source: Source, then: Then, onFulfilled: any, onRejected: any) => Promise<any>}
 */
export function trackThen(promise, source, then, onFulfilled, onRejected) {
  if (currentJoin !== undefined) {
    currentJoin.node.waitAlsoFor(source);
    const fulfil = withObserver(currentJoin.onFulfilled, onFulfilled);
    return then.call(promise, fulfil, withTrace(currentJoin.node, withObserver(currentJoin.onRejected, onRejected)));
  }
  const caller = hooks.findAsyncCaller?.(onFulfilled, onRejected);
  const waiter = onFulfilled?.[WAITER] ?? (caller && nodeOf(caller));
  if (waiter !== undefined) {
    waiter.waitFor(source);
    return then.call(promise, onFulfilled, onRejected && withTrace(waiter, onRejected));
  }
  const node = new WaitNode(BACKGROUND);
  const race = onFulfilled?.[RACE];
  const release = findRelease(onFulfilled, onRejected);
  const isIgnored = release !== undefined || ignoresOutcome(onFulfilled, onRejected);
  if (isIgnored) node.ignore(source);
  else node.waitFor(source);
  // A lock such as async-lock creates its promise, starts the task, and then passes on both of the task's outcomes.
  const hasDeferred = hooks.context !== undefined && hooks.context.queues.deferreds.length > 0;
  const forwardsBoth = hasDeferred && !isIgnored && !race && forwardsOutcomes(onFulfilled, onRejected);
  const deferred = forwardsBoth ? hooks.context?.queues.findDeferred(source, hooks.context) : undefined;
  deferred?.job.startOutside(node);
  const owner = deferred?.callbacks ?? findOwner(source, onFulfilled);
  if (owner !== undefined) {
    Reflect.set(node, OWNER, owner);
    if (isIgnored && owner === race && owner.sources === undefined) owner.ignore(node);
    else owner.waitAlsoFor(node);
  }
  const context = deferred?.context ?? hooks.context;
  const onReleased = release && context?.queues.addRelease(node, `${release}`);
  const isShared = onFulfilled === onRejected;
  if (isIgnored && release === undefined) trackTail(race?.[JOB] ?? node, source);
  else if (onFulfilled === undefined) trackTail(node, source, onRejected);
  const isTask = !isIgnored || (isShared && release !== undefined);
  const onStart = isTask ? () => trackJobStart(node, source, isShared) : undefined;
  const fulfil = trackCallback(withObserver(onReleased, onFulfilled), node, context, onStart);
  const fail = trackCallback(withObserver(onReleased, onRejected), node, context, isShared ? onStart : undefined);
  const derived = then.call(promise, fulfil, fail);
  Reflect.set(derived, NODE, node);
  return derived;
}

/** @type {(callback: Function) => string[]} */
const calleesOf = (callback) => `${callback}`.match(CALLEE) ?? [];

/**
 * Distinguishes a lock's callbacks, which settle its promise or release it either way, from an unrelated listener's.
 * @type {(onFulfilled: unknown, onRejected: unknown) => boolean}
 */
function forwardsOutcomes(onFulfilled, onRejected) {
  if (typeof onFulfilled !== "function" || typeof onRejected !== "function" || onFulfilled.length === 0) return false;
  const afterError = calleesOf(onRejected);
  return calleesOf(onFulfilled).some((name) => name.endsWith("resolve") || afterError.includes(name));
}

/**
 * Such a callback wakes no waiter, so the function can only be polling its variable.
 * @type {(callback: Function) => boolean}
 */
const onlyAssigns = (callback) => ASSIGNMENT.test(`${callback}`) && calleesOf(callback).length === 0;

/**
 * The callback of `finally(release)` or of `then(release, release)`.
 * @type {(onFulfilled: any, onRejected: unknown) => Function | undefined}
 */
function findRelease(onFulfilled, onRejected) {
  if (typeof onFulfilled !== "function") return undefined;
  const isShared = onFulfilled === onRejected && PARAMETERLESS_SOURCE.test(`${onFulfilled}`) && !isEmpty(onFulfilled);
  const callback = isShared ? onFulfilled : onFulfilled[FINALLY];
  return callback === undefined || onlyAssigns(callback) ? undefined : callback;
}

/** @type {(onFulfilled: any, onRejected: unknown) => boolean} */
function ignoresOutcome(onFulfilled, onRejected) {
  if (onRejected === undefined) return onFulfilled === undefined;
  if (onFulfilled === onRejected && onFulfilled?.[RACE] !== undefined) return true;
  return isEmpty(onRejected) && isEmpty(onFulfilled);
}

/**
 * The level of a join's other parts after one has failed. After a cancellation, they may have to compensate.
 * @type {(error: unknown, level: number) => number}
 */
export function levelAfter(error, level) {
  return isCancellation(error) ? BACKGROUND : level;
}

// `new Promise` is a race among the promises that get its `resolve` as their callback. It also waits for the other
// callbacks that its executor registers, and for an async executor. These may do more than resolve it, so their steps
// continue afterwards.
hooks.trackExecutor = (executor) => {
  if (executor === ownExecutor) return { executor, bind() {} };
  executors.count++;
  const node = new WaitNode(BACKGROUND);
  const race = new WaitNode(BACKGROUND);
  const callbacks = new WaitNode(BACKGROUND);
  node.ignore(race);
  node.waitAlsoFor(callbacks);
  const source = `${executor}`;
  // The engine has an executor for each promise of a subclass.
  const outer = executor.name === "" && source.includes("[native code]") ? undefined : hooks.context;
  const context = outer?.queues.enter(source, node, outer.jobs);
  const job = context?.jobs[0];
  if (outer && context && job?.queue.isDeferred) outer.queues.deferreds.push({ job, context, outer, callbacks });
  Reflect.set(race, JOB, job);
  let isForwarded = false;
  return {
    bind: (promise) => Reflect.set(promise, NODE, job ?? node),
    executor(resolve, reject) {
      /** @param {any} value */
      const fulfil = (value) => {
        if (isForwarded || job?.isSettled) return;
        race.decide(LOST);
        callbacks.decide(DRAINING);
        isForwarded = typeof value?.then === "function" && !(value instanceof Adoption);
        if (isForwarded) {
          resolve(new Adoption(value, node, job));
          return;
        }
        job?.queue.observer?.noteResolved(job, value);
        settleJob(job, resolve, value);
      };
      /** @param {unknown} error */
      const fail = (error) => {
        if (isForwarded) return;
        if (race.isDecided) traceCancellation(race, error);
        race.decide(levelAfter(error, LOST));
        callbacks.decide(levelAfter(error, DRAINING));
        if (job?.isSettled === false) job.isRejected = true;
        settleJob(job, reject, error);
      };
      Reflect.set(fulfil, RACE, race);
      if (job) job.reject = fail;
      /** @type {any} */
      let result;
      try {
        result = withContext(context, () => withOwner(callbacks, () => executor(fulfil, fail)));
      } catch (error) {
        job?.settle();
        throw error;
      }
      const isAsync = result?.[NODE]?.executor === callbacks && ASYNC_SOURCE.test(source);
      if (isAsync && !callbacks.isDecided) callbacks.waitAlsoFor(result[NODE]);
      if (job) job.isLinked = race.sources !== undefined || callbacks.sources !== undefined;
    },
  };
};

/** @type {(this: Promise<unknown>, onFulfilled: any, onRejected: any) => Promise<any>} */
NativePromise.prototype.then = function (onFulfilled, onRejected) {
  if (!hooks.isActive) return nativeThen.call(this, onFulfilled, onRejected);
  return trackThen(this, nodeOf(this), nativeThen, onFulfilled, onRejected);
};

/** @param {() => void} callback */
globalThis.queueMicrotask = (callback) => {
  const { context } = hooks;
  nativeQueueMicrotask(context && typeof callback === "function" ? () => withContext(context, callback) : callback);
};

/** @type {(this: Promise<unknown>, onFinally: any) => Promise<any>} */
NativePromise.prototype.finally = function (onFinally) {
  if (!hooks.isActive || typeof onFinally !== "function") return nativeFinally.call(this, onFinally);
  const finish = () => toPromise(this.constructor, onFinally());
  const onFulfilled = (/** @type {unknown} */ value) => finish().then(() => value);
  Reflect.set(onFulfilled, FINALLY, onFinally);
  return this.then(onFulfilled, (error) =>
    finish().then(() => {
      throw error;
    }),
  );
};

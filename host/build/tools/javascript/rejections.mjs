// Finds the promises that were rejected without a handler, and counts those that are pending.
//
// The engine tracks rejections. To count pending promises, promise-plugin.mjs sends each `new Promise` through this
// module. A promise from `then` or from an async function only waits for one of those.

/* global spragOfferPromiseClass */

import { engine, settleInOrigin, turn } from "./event-loop.mjs";

const { rejectedPromises } = engine;
// The plugin ignores this form, and does not count the promises of this alias.
const NativePromise = globalThis.Promise;
const { then } = Promise.prototype;
let pending = 0;

export const countPromises = () => pending;

/** @typedef {ConstructorParameters<PromiseConstructor>[0]} Executor */

/**
 * Counts a promise as pending until its executor resolves it. The constructor refuses an invalid executor.
 * @type {(executor: Executor) => Executor}
 */
function countPending(executor) {
  if (typeof executor !== "function") return executor;
  return (resolve, reject) => {
    let count = 1;
    pending++;
    const { origin } = turn;
    /** @param {unknown} value */
    const fulfil = (value) => {
      pending -= count;
      count = 0;
      if (origin < turn.origin) settleInOrigin(origin, resolve, value);
      else resolve(value);
    };
    /** @param {unknown} error */
    const fail = (error) => {
      pending -= count;
      count = 0;
      if (origin < turn.origin) settleInOrigin(origin, reject, error);
      else reject(error);
    };
    try {
      executor(fulfil, fail);
    } catch (error) {
      fail(error);
    }
  };
}

/** @type {(executor: Executor) => Promise<unknown>} */
const createCountedPromise = (executor) => new NativePromise(countPending(executor));

Object.defineProperty(globalThis, "spragNewPromise", { value: createCountedPromise });

/** @extends {NativePromise<any>} */
class CountedPromise extends NativePromise {
  /** @param {Executor} executor */
  constructor(executor) {
    super(countPending(executor));
  }

  /** @param {any} value */
  static [Symbol.hasInstance](value) {
    return Object.prototype.isPrototypeOf.call((this === CountedPromise ? NativePromise : this).prototype, value);
  }
}

Object.defineProperty(CountedPromise, "name", { value: "Promise" });
// @ts-expect-error: the plugin appends this function to the bundle.
spragOfferPromiseClass(CountedPromise);

const { withResolvers } = NativePromise;
NativePromise.withResolvers = function () {
  if (this !== NativePromise) return withResolvers.call(this);
  const result = /** @type {any} */ ({ promise: undefined });
  result.promise = createCountedPromise((resolve, reject) => Object.assign(result, { resolve, reject }));
  return result;
};

/** @type {(() => void)[]} Functions that clear what the previous run of a reused instance has left. */
export const beforeEachRun = [];

/** @type {unknown[]} */
const NO_ERRORS = [];

/** @type {WeakMap<Promise<unknown>, Set<unknown>>} */
const duplicates = new WeakMap();

/**
 * Ignores the promises that are already rejected with this error, because the caller reports it through a new one.
 * @type {(error: unknown) => void}
 */
export function ignoreRejectionsWith(error) {
  for (const promise of rejectedPromises) duplicates.set(promise, (duplicates.get(promise) ?? new Set()).add(error));
}

/**
 * Passes on the errors of the rejected promises that have no handler, and forgets them. Call it when no job is queued.
 * @type {(callback: (errors: unknown[]) => void) => void}
 */
export function takeUnhandledRejections(callback) {
  if (rejectedPromises.size === 0) return callback(NO_ERRORS);
  /** @type {unknown[]} */
  const errors = [];
  for (const promise of [...rejectedPromises]) {
    // Only a handler can read the error. Adding it must not run the constructor of a package's subclass.
    const isShadowed = Reflect.defineProperty(promise, "constructor", { value: undefined, configurable: true });
    then.call(promise, undefined, (error) => {
      if (!duplicates.get(promise)?.has(error)) errors.push(error);
    });
    if (isShadowed) Reflect.deleteProperty(promise, "constructor");
  }
  queueMicrotask(() => callback(errors));
}

export function forgetUnhandledRejections() {
  if (rejectedPromises.size > 0) rejectedPromises.clear();
}

// Makes `await` and the static methods of `Promise` aware of a workflow's operations.

import { BACKGROUND, DETACHED, LOST, WaitNode } from "./attention.js";
import { traceCancellation } from "./cancellation.js";
import { Operation } from "./operation.js";
import {
  NODE,
  NativePromise,
  adopt,
  createAsyncNode,
  createPromise,
  levelAfter,
  nativeResolve,
  nativeThen,
  setContinuation,
  toPromise,
  trackJoin,
} from "./promises.js";
import { hooks } from "./hooks.js";

/** @import { Join } from "./promises.js" */
/** @typedef {(this: PromiseConstructor, values: Iterable<unknown>) => Promise<unknown>} Combinator */

const arrayIterator = Array.prototype[Symbol.iterator];

/** @type {Record<string, (node: WaitNode) => Join>} When each combinator ends before all of its parts have. */
const JOINS = {
  all: (node) => ({ node, onRejected: (error) => node.decide(levelAfter(error, DETACHED)) }),
  allSettled: (node) => ({ node }),
  any: (node) => ({ node, onFulfilled: () => node.decide(LOST) }),
  race: (node) => ({
    node,
    onFulfilled: () => node.decide(LOST),
    onRejected: (error) => node.decide(levelAfter(error, LOST)),
  }),
};

/**
 * Replaces an operation with a promise, and adds the function that ends its subscription to `unsubscribes`.
 * @type {(type: PromiseConstructor, value: unknown, unsubscribes: (() => void)[]) => unknown}
 */
function enterRace(type, value, unsubscribes) {
  if (!(value instanceof Operation)) return value;
  const promise = createPromise(type, (resolve, reject) => {
    const subscriber = { resolve, reject };
    value.subscribe(subscriber);
    unsubscribes.push(() => value.unsubscribe(subscriber));
  });
  Reflect.set(promise, NODE, value);
  return promise;
}

/**
 * Unsubscribes when the race is decided. It takes the same promise jobs as `finally`, but adds no nodes.
 * @type {(race: Promise<unknown>, unsubscribes: (() => void)[]) => Promise<unknown>}
 */
function leaveRace(race, unsubscribes) {
  const leave = () => {
    for (let index = 0; index < unsubscribes.length; index++) unsubscribes[index]();
    return { then: nativeThen.bind(race) };
  };
  const promise = nativeThen.call(race, leave, leave);
  Reflect.set(promise, NODE, Reflect.get(race, NODE));
  return promise;
}

/** @type {(values: any) => values is Operation[]} */
function arePendingOperations(values) {
  if (!Array.isArray(values) || values[Symbol.iterator] !== arrayIterator) return false;
  for (let index = 0; index < values.length; index++) {
    const value = values[index];
    if (!(value instanceof Operation) || value.completion !== undefined) return false;
  }
  return values.length > 0;
}

/**
 * `Promise.all` without an iterator or a promise for each part. A pending operation calls its subscribers directly, so
 * the promise jobs are those of the built-in method.
 * @type {(type: PromiseConstructor, operations: Operation[]) => Promise<unknown[]>}
 */
function joinOperations(type, operations) {
  const node = new WaitNode(BACKGROUND);
  const promise = createPromise(type, (fulfil, fail) => {
    let remaining = operations.length;
    const results = new Array(remaining);
    /** @param {unknown} error */
    const reject = (error) => {
      node.decide(levelAfter(error, DETACHED));
      fail(error);
    };
    for (let index = 0; index < operations.length; index++) {
      /** @param {unknown} value */
      const resolve = (value) => {
        results[index] = value;
        if (--remaining === 0) fulfil(results);
      };
      node.waitAlsoFor(operations[index]);
      operations[index].subscribe({ resolve, reject });
    }
  });
  Reflect.set(promise, NODE, node);
  return promise;
}

/** @type {(name: string) => Combinator} */
function trackCombinator(name) {
  /** @type {Combinator} */
  const original = Reflect.get(NativePromise, name);
  const isRace = name === "race" || name === "any";
  return function (values) {
    if (!isRace && !hooks.isActive) return original.call(this, values);
    const isPlainAll = name === "all" && this === Promise && this.resolve === resolveUnlessOperation;
    if (isPlainAll && arePendingOperations(values)) return joinOperations(this, values);
    /** @type {(() => void)[]} */
    const unsubscribes = [];
    /** @type {unknown[]} */
    const parts = [];
    // An iterator can run the author's code, whose calls of `then` are not parts of the join.
    try {
      for (const value of values) parts.push(isRace ? enterRace(this, value, unsubscribes) : value);
    } catch (error) {
      unsubscribes.forEach((unsubscribe) => unsubscribe());
      return this.reject(error);
    }
    const combine = () => original.call(this, parts);
    const result = hooks.isActive ? trackJoin(JOINS[name](new WaitNode(BACKGROUND)), combine) : combine();
    if (unsubscribes.length === 0) return result;
    return leaveRace(result, unsubscribes);
  };
}

/**
 * Runs a compiled async function, with the same promise jobs as the bundler's own helper.
 * @type {NonNullable<typeof hooks.runAsync>}
 */
function runAsync(type, start) {
  const node = createAsyncNode();
  const { context } = hooks;
  /** @type {(value: unknown) => void} */
  let resolve;
  /** @type {(error: unknown) => void} */
  let reject;
  /** @type {any} */
  const promise = createPromise(type, (fulfil, fail) => {
    resolve = fulfil;
    reject = fail;
  });
  /** @type {Generator<any> | undefined} */
  let generator;
  /** @type {(input: unknown, isError?: boolean) => void} */
  const resume = (input, isError) => {
    const outer = hooks.context;
    hooks.context = context;
    try {
      generator ??= start();
      if (isError) traceCancellation(node, input);
      const { done, value } = isError ? generator.throw(input) : generator.next(input);
      if (done) {
        resolve(adopt(value, node));
      } else if (value instanceof Operation && value.completion === undefined) {
        // The usual `await` needs no promise.
        node.waitFor(value);
        value.subscribe(subscriber);
      } else if (value?.[NODE] !== undefined && value.constructor === type) {
        node.waitFor(/** @type {any} */ (value)[NODE]);
        nativeThen.call(value, resume, subscriber.reject);
      } else {
        setContinuation(resume, node);
        type.resolve(value).then(resume, subscriber.reject);
      }
    } catch (error) {
      reject(error);
    }
    hooks.context = outer;
  };
  const subscriber = { resolve: resume, reject: (/** @type {unknown} */ error) => resume(error, true) };
  promise[NODE] = node;
  resume(undefined);
  return promise;
}

/**
 * The build compiles `await` into a call of `Promise.resolve`, which returns a real promise unchanged too.
 * @type {(this: PromiseConstructor, value: unknown) => unknown}
 */
function resolveUnlessOperation(value) {
  if (value instanceof Operation) return value;
  return hooks.isActive ? toPromise(this, value) : nativeResolve.call(this, value);
}

/** The built-in method has no executor by which a lock's promise could be recognised. */
function trackWithResolvers() {
  const original = NativePromise.withResolvers;
  if (original === undefined) return;
  NativePromise.withResolvers = function () {
    if (!hooks.isActive || this !== Promise) return original.call(this);
    const result = /** @type {any} */ ({ promise: undefined });
    result.promise = new Promise((resolve, reject) => {
      result.resolve = resolve;
      result.reject = reject;
    });
    return result;
  };
}

export function installCombinators() {
  trackWithResolvers();
  hooks.runAsync = runAsync;
  Reflect.set(NativePromise, "resolve", resolveUnlessOperation);
  for (const name of Object.keys(JOINS)) Reflect.set(NativePromise, name, trackCombinator(name));
}

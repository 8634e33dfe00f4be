// The promise of a step, a sleep, a receive or a call.
//
// A promise cannot be cancelled, but the host must stop waiting for the losers of a race. `Promise.race` and
// `Promise.any` unsubscribe from their own operations. An operation's level shows whether a derived promise has lost.
//
// Each promise job adds to the cost of a replay, so awaiting a pending operation creates only the promise that `then`
// must return.

import { AWAITED, DETACHED, WaitNode, executors } from "./attention.js";
import { NativePromise, nativeThen, trackThen } from "./promises.js";
import { hooks } from "./hooks.js";

/**
 * @typedef {{ tag: string, val?: any }} Variant
 * @typedef {{ value: unknown } | { error: unknown }} Completion
 *
 * @typedef {object} Subscriber A promise's functions, and the arguments of the `then` that has returned it, if any.
 * @property {(value: any) => void} resolve
 * @property {(error: unknown) => void} reject
 * @property {unknown} [onFulfilled]
 * @property {unknown} [onRejected]
 *
 * @typedef {object} Owner The execution that opened an operation.
 * @property {() => Error | undefined} misuseInStep Fails the running step, if there is one, and returns that error.
 * @property {Record<"abandon" | "reopen" | "review", (operation: Operation) => void>} report
 * @property {(operation: Operation) => void} observeFailure
 *
 * @typedef {object} Definition
 * @property {() => Variant} describe The host's `operation`. A sleep or a timeout has its remaining time.
 * @property {(outcome: Variant) => unknown} [decode] The value of a successful outcome.
 * @property {(key: string) => unknown} [code] A step's code.
 * @property {Variant} [note] A step's `arguments` or a receive's `key`, without the operation's id.
 * @property {{ timeout?: bigint, maxAttempts?: number }} [limits] A step's.
 * @property {boolean} [isReceive]
 * @property {boolean} [isCall] A call continues when it is abandoned, and its outcome is still delivered.
 */

/** @type {readonly never[]} */
const NO_OWNERS = Object.freeze([]);

/** It is not a real promise, so its failure is not an unhandled rejection while the function waits for another. */
export class Operation {
  #owner;

  /**
   * @param {Owner} owner
   * @param {number} id
   * @param {Definition} definition
   */
  constructor(owner, id, definition) {
    this.#owner = owner;
    // In a handler's engine, a class field takes about three times as long as an assignment.
    this.id = id;
    this.definition = definition;
    /** Whether the function has ever waited for it. */
    this.isObserved = false;
    /** @type {Subscriber[]} */
    this.subscribers = [];
    this.isAbandoned = false;
    /** @type {Completion | undefined} */
    this.completion = undefined;
    this.level = DETACHED;
    this.epoch = executors.count;
    this.waiters = [0, 0, 0, 0, 0];
    this.inertWaiters = 0;
    /** @type {import("./queues.js").Work["owners"]} */
    this.owners = NO_OWNERS;
    /** As the host knows it. */
    this.attention = "awaited";
    /** Whether the function has awaited it at the time of a report. */
    this.wasAwaited = false;
    this.needsReview = false;
  }

  requestReview() {
    this.#owner.report.review(this);
  }

  /** @type {Promise<any>["then"]} */
  then(onFulfilled, onRejected) {
    if (hooks.isActive) return trackThen(this, this, this.#then, onFulfilled, onRejected);
    return this.#then(onFulfilled, onRejected);
  }

  /** @type {(onFulfilled: any, onRejected: any) => Promise<any>} */
  #then(onFulfilled, onRejected) {
    // A callback must not run before `then` returns.
    if (this.completion) {
      const settled = new Promise((resolve, reject) => this.subscribe({ resolve, reject }));
      return nativeThen.call(settled, onFulfilled, onRejected);
    }
    return new NativePromise((resolve, reject) => this.subscribe({ resolve, reject, onFulfilled, onRejected }));
  }

  /** @type {Promise<any>["catch"]} */
  catch(onRejected) {
    return this.then(undefined, onRejected);
  }

  /** @type {Promise<any>["finally"]} */
  finally(onFinally) {
    return this.then().finally(onFinally);
  }

  /** @param {Subscriber} subscriber */
  subscribe(subscriber) {
    if (this.completion) {
      this.isObserved = true;
      if ("error" in this.completion) this.#owner.observeFailure(this);
      notify(subscriber, this.completion);
      return;
    }
    // No outcome arrives during a step, so the step would never end.
    const misuse = this.#owner.misuseInStep();
    if (misuse) {
      queueMicrotask(() => notify(subscriber, { error: misuse }));
      return;
    }
    this.isObserved = true;
    this.subscribers.push(subscriber);
    if (this.isAbandoned) this.#owner.report.reopen(this);
    if (!hooks.isActive) new WaitNode(AWAITED).waitFor(this);
  }

  /** @param {Subscriber} subscriber */
  unsubscribe(subscriber) {
    const index = this.subscribers.indexOf(subscriber);
    if (index < 0) return;
    this.subscribers.splice(index, 1);
    if (this.subscribers.length === 0) this.#owner.report.abandon(this);
  }

  /**
   * Runs the subscribers' callbacks directly. No promise job is queued, so their order is that of a real promise's.
   * @param {Completion} completion
   */
  settle(completion) {
    this.completion = completion;
    const subscribers = this.subscribers;
    this.subscribers = [];
    for (let index = 0; index < subscribers.length; index++) notify(subscribers[index], completion);
  }
}

/** @type {(subscriber: Subscriber, completion: Completion) => void} */
function notify({ resolve, reject, onFulfilled, onRejected }, completion) {
  try {
    if ("value" in completion) {
      resolve(typeof onFulfilled === "function" ? onFulfilled(completion.value) : completion.value);
    } else if (typeof onRejected === "function") {
      resolve(onRejected(completion.error));
    } else {
      reject(completion.error);
    }
  } catch (error) {
    reject(error);
  }
}

// Libraries use `instanceof Promise` to decide whether to await a value.
Object.setPrototypeOf(Operation.prototype, Promise.prototype);

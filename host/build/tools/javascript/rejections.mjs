// Fails a run in which a promise was rejected and nobody handled it. The engine has no hook for this, so the bundle
// gets a Promise class of its own, and the driver compiles async functions into code that uses that class.

const NativePromise = globalThis.Promise;

/** @type {Map<Promise<unknown>, unknown>} */
const unhandled = new Map();
let pending = 0;
let isObserving = false;

/** @extends {NativePromise<any>} */
class TrackedPromise extends NativePromise {
  #isHandled = false;

  /** @param {ConstructorParameters<PromiseConstructor>[0]} executor */
  constructor(executor) {
    super(executor);
    isObserving = true;
    pending++;
    super.then(
      () => pending--,
      (error) => {
        pending--;
        if (!this.#isHandled) unhandled.set(this, error);
      },
    );
    isObserving = false;
  }

  /**
   * Observing a promise creates another one, which must not run the constructor of a package's subclass.
   * @returns {PromiseConstructor}
   */
  static get [Symbol.species]() {
    return /** @type {any} */ (isObserving ? NativePromise : this);
  }

  /** @type {Promise<any>["then"]} */
  then(onFulfilled, onRejected) {
    this.#isHandled = true;
    unhandled.delete(this);
    return super.then(onFulfilled, onRejected);
  }

  /** @param {any} value */
  static [Symbol.hasInstance](value) {
    return Object.prototype.isPrototypeOf.call((this === TrackedPromise ? NativePromise : this).prototype, value);
  }
}

Object.defineProperty(TrackedPromise, "name", { value: "Promise" });
// The driver declares this variable at the top of the bundle.
// eslint-disable-next-line no-global-assign
Promise = /** @type {any} */ (TrackedPromise);

/** @type {(() => void)[]} Functions that clear what the previous run of a reused instance has left. */
export const beforeEachRun = [];

/** @type {() => boolean} */
export const hasPendingPromises = () => pending > 0;

/**
 * Returns the errors of the rejected promises that have no handler, and forgets them.
 * @type {() => unknown[]}
 */
export function takeUnhandledRejections() {
  if (unhandled.size === 0) return [];
  const errors = [...unhandled.values()];
  unhandled.clear();
  return errors;
}

/**
 * Calls `run`, and lets the promise callbacks that it queued finish before its result counts.
 * @type {(run: () => unknown) => unknown}
 */
export function failOnUnhandledRejection(run) {
  for (let index = 0; index < beforeEachRun.length; index++) beforeEachRun[index]();
  unhandled.clear();
  const before = pending;
  const result = run();
  if (pending === 0) return result;
  return NativePromise.resolve(result).then((value) =>
    new NativePromise((resolve) => setTimeout(resolve, 0)).then(() => {
      if (unhandled.size > 0) throw unhandled.values().next().value;
      if (pending > before) console.warn("the handler returned while promises were pending; is an await missing?");
      return value;
    }),
  );
}

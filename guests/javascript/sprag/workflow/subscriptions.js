// Notices when code subscribes to a promise, so that two mistakes do not pass silently: a step that awaits an
// operation, and the failure of a promise that only `w.wait` has watched.
//
// The language has no API for this, but `await`, `then` and the joins all read a promise's `constructor`.

const NativePromise = globalThis.Promise;
const HAS_SUBSCRIBER = Symbol("hasSubscriber");

/** @typedef {ConstructorParameters<PromiseConstructor>[0]} Executor */

let isWatching = false;

/**
 * Returns a function that creates native promises. `check` runs before each subscription to one of them, and can throw.
 * @type {(check: (promise: any) => void) => (executor: Executor) => Promise<any>}
 */
export function createPromiseFactory(check) {
  function OperationPromise() {}
  OperationPromise.prototype = Object.create(NativePromise.prototype, {
    [HAS_SUBSCRIBER]: { value: false, writable: true },
    constructor: {
      get() {
        check(this);
        if (!isWatching) this[HAS_SUBSCRIBER] = true;
        return NativePromise;
      },
    },
  });
  return (executor) => Reflect.construct(NativePromise, [executor], OperationPromise);
}

/**
 * Like `then`, but it does not count as a subscription. For a promise that is not an operation's, the record of
 * subscriptions starts here.
 * @type {(promise: Promise<unknown>, onValue: (value: unknown) => void, onError: (error: unknown) => void) => void}
 */
export function watch(promise, onValue, onError) {
  if (!(HAS_SUBSCRIBER in promise)) {
    const { constructor } = promise;
    Reflect.set(promise, HAS_SUBSCRIBER, false);
    const get = () => {
      if (!isWatching) Reflect.set(promise, HAS_SUBSCRIBER, true);
      return constructor;
    };
    Reflect.defineProperty(promise, "constructor", { get, configurable: true });
  }
  isWatching = true;
  try {
    NativePromise.prototype.then.call(promise, onValue, onError);
  } finally {
    isWatching = false;
  }
}

/** @type {(promise: Promise<unknown>) => boolean} */
export const hasSubscriber = (promise) => Reflect.get(promise, HAS_SUBSCRIBER) !== false;

// The parts of a JavaScript engine that workflows need, and for which the language has no API.

/**
 * @typedef {ConstructorParameters<PromiseConstructor>[0]} Executor
 *
 * @typedef {object} PromiseHooks Shows the SDK the waits that do not pass through a method of `Promise`.
 * @property {boolean} isActive Whether the running code belongs to a workflow's function, outside its steps.
 *   The SDK sets it.
 * @property {import("./queues.js").Context} [context] The SDK sets it and passes it on to callbacks. Where
 *   async functions are native, the hooks restore it after each `await`.
 * @property {(onFulfilled: unknown, onRejected: unknown) => object | undefined} [findAsyncCaller] If a native async
 *   function has passed these callbacks to `then`, returns that function's promise.
 * @property {(executor: Executor) => { executor: Executor, bind(promise: object): void }} [trackExecutor] The SDK sets
 *   it. While the hooks are active, `new Promise` uses the returned executor, and passes its result to `bind`.
 * @property {(type: PromiseConstructor, start: () => Generator) => Promise<unknown>} [runAsync] The SDK sets it. While
 *   the hooks are active, it runs the async functions that the build has compiled into generators.
 * @property {(promise: object) => void} [trackNativePromise] The SDK sets it. Where async functions are native, it gets
 *   each new promise without a parent while the hooks are active.
 * @property {(request: Promise<unknown>, callback: () => void) => Promise<unknown>} [afterGeneratorRequest] The SDK
 *   sets it. While the hooks are active, a compiled async generator uses it for `request.then(callback, callback)`.
 *
 * @typedef {object} Scheduler
 * @property {() => boolean} [isIdle] Whether no promise job, timer or unhandled rejection is left.
 * @property {(callback: () => void) => void} whenIdle Waits until no promise job or timer without a delay is left.
 * @property {(callback: () => void) => void} afterJobs Waits until no promise job is left.
 * @property {(callback: (errors: unknown[]) => void) => void} afterWork Also waits for a step's requests and due
 *   timers. Passes on the errors of the unhandled rejections that fail the step.
 * @property {() => unknown[]} takeUnhandledRejections Returns their errors, and forgets them.
 * @property {() => void} [clearLastRun] Drops the timers that an earlier run of a reused instance has left behind.
 * @property {() => void} clearStep Drops the timers and HTTP requests that a step has left behind.
 * @property {PromiseHooks} [promiseHooks]
 */

/** @type {Scheduler} `sprag build` and the test host provide one. Other toolchains get the fallback. */
export const scheduler = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.scheduler ?? {
  whenIdle: (callback) => void setTimeout(callback, 0),
  afterJobs: (callback) => void setTimeout(callback, 0),
  afterWork: (callback) => void setTimeout(() => callback([]), 0),
  takeUnhandledRejections: () => [],
  clearStep() {},
};

/** @type {PromiseHooks} Without hooks, every operation that has a callback counts as awaited. */
export const hooks = scheduler.promiseHooks ?? { isActive: false };

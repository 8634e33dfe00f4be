// The engine's hooks for promises and async functions.

import { scheduler } from "../../workflow/scheduler.js";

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
 */

/** @type {PromiseHooks} Without hooks, every operation that has a callback counts as awaited. */
export const hooks = scheduler.promiseHooks ?? { isActive: false };

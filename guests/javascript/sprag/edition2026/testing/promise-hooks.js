// Shows the SDK what a workflow's async functions and `new Promise` wait for. The build compiles both into calls of the
// SDK, but Node.js runs them natively.
//
// In a workflow's function, `Promise` is therefore a proxy, and so is each promise's `constructor`. V8 then wraps every
// awaited promise in a new one, reports the async function's promise as its parent, and calls `then` in a job for it.

import { promiseHooks as v8Hooks } from "node:v8";

import { Run } from "../../testing/run.js";

const NodePromise = Promise;

/** @type {WeakMap<object, object>} */
const parents = new WeakMap();
/** @type {WeakMap<object, import("../workflow/queues.js").Context>} */
const contexts = new WeakMap();
/** @type {object | undefined} The promise whose job is running. */
let currentJob;
let isInstalled = false;

/** @type {(callback: unknown) => boolean} */
const isBuiltIn = (callback) =>
  typeof callback === "function" && callback.name === "" && `${callback}`.endsWith("{ [native code] }");

/** @type {import("../workflow/hooks.js").PromiseHooks} */
export const promiseHooks = {
  // Several test hosts can run concurrently, so this depends on the asynchronous context.
  get isActive() {
    const run = Run.isolated();
    return run !== undefined && run.isOutsideStep && run.edition < 2027;
  },
  set isActive(isActive) {
    if (isActive && !isInstalled) install();
  },
  findAsyncCaller(onFulfilled, onRejected) {
    if (!currentJob || !isBuiltIn(onFulfilled) || !isBuiltIn(onRejected)) return undefined;
    // For `return promise`, the job is that of the function's own promise.
    return parents.get(currentJob) ?? currentJob;
  },
};

/** @type {PromiseConstructor} */
const WorkflowPromise = new Proxy(NodePromise, {
  get(target, key, receiver) {
    return key === Symbol.species && receiver === WorkflowPromise ? target : Reflect.get(target, key, receiver);
  },
  construct(target, [executor], subclass) {
    const tracked = typeof executor === "function" ? promiseHooks.trackExecutor?.(executor) : undefined;
    const promise = Reflect.construct(target, [tracked?.executor ?? executor], subclass);
    tracked?.bind(promise);
    return promise;
  },
});

/** @type {(owner: object, name: string) => void} */
function replaceInWorkflows(owner, name) {
  const original = Reflect.get(owner, name);
  Object.defineProperty(owner, name, {
    configurable: true,
    get: () => (promiseHooks.isActive ? WorkflowPromise : original),
    set(value) {
      Object.defineProperty(this, name, { value, configurable: true, writable: true });
    },
  });
}

function install() {
  isInstalled = true;
  replaceInWorkflows(globalThis, "Promise");
  replaceInWorkflows(NodePromise.prototype, "constructor");
  v8Hooks.createHook({
    init(promise, parent) {
      if (promiseHooks.context) contexts.set(promise, promiseHooks.context);
      if (parent) parents.set(promise, parent);
      else if (promiseHooks.isActive) promiseHooks.trackNativePromise?.(promise);
    },
    before(promise) {
      currentJob = promise;
      promiseHooks.context = contexts.get(promise);
    },
    after() {
      currentJob = undefined;
      promiseHooks.context = undefined;
    },
  });
}

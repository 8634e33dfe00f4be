// Makes Node.js behave as the engine does during a workflow: its event loop, its timers and its random numbers.

import nodeCrypto, { webcrypto } from "node:crypto";
import { syncBuiltinESMExports } from "node:module";

import { finishWork } from "./pending-work.js";
import { Run } from "./run.js";
import { currentInstance } from "./workflow-instance.js";

/** @import { Instance } from "./workflow-instance.js" */

// Kept here because they are replaced below, and a test may mock them.
const node = { setImmediate, setTimeout };

/**
 * @typedef {object} Tasks
 * @property {Map<object, unknown>} rejections The errors of the rejected promises that have no handler.
 * @property {object} sdkState Holds the SDK's state.
 * @property {boolean} hasNewTimer Whether the function has started a timer since the last idle check.
 * @property {(() => void)[]} clearTimers Those of the running step.
 */

/** @type {WeakMap<Instance, Tasks>} */
const tasksByInstance = new WeakMap();

/** @type {WeakMap<object, Tasks>} */
const tasksByRejectedPromise = new WeakMap();

/** @type {() => Tasks} */
function currentTasks() {
  const instance = currentInstance();
  const tasks = tasksByInstance.get(instance) ?? {
    sdkState: {},
    rejections: new Map(),
    hasNewTimer: false,
    clearTimers: [],
  };
  tasksByInstance.set(instance, tasks);
  return tasks;
}

/** @param {Tasks} tasks */
function takeRejections({ rejections }) {
  const errors = [...rejections.values()];
  rejections.clear();
  return errors;
}

/** @param {(value?: unknown) => void} callback */
function whenBlocked(callback) {
  node.setImmediate(() => {
    const tasks = currentTasks();
    if (!tasks.hasNewTimer) return callback();
    tasks.hasNewTimer = false;
    node.setTimeout(() => whenBlocked(callback), 0);
  });
}

/** A host drops them when it undoes the try. */
export function clearStepTimers() {
  for (const clear of currentTasks().clearTimers.splice(0)) clear();
}

/** @type {import("../workflow/scheduler.js").Scheduler} */
export const scheduler = {
  thenWhenBlocked: (callback) => new Promise(whenBlocked).then(callback),
  collectRejections: (callback) => callback(takeRejections(currentTasks())),
  findInstance: () => Run.isolated()?.instance && currentTasks().sdkState,
  afterJobs: (callback) => void node.setImmediate(callback),
  afterWork(callback, keepResult) {
    const tasks = currentTasks();
    finishWork(() => takeRejections(tasks), callback, keepResult);
  },
  forgetRejections: () => currentTasks().rejections.clear(),
};

/**
 * Replaces a function for the code of workflows. Other code, including the test's stubs, gets the original.
 * @type {(owner: any, name: string, replacement: (run: Run, original: () => any, values: any[]) => unknown) => void}
 */
function replace(owner, name, replacement) {
  owner[name] = new Proxy(owner[name], {
    apply(target, receiver, values) {
      const run = Run.isolated();
      const original = () => Reflect.apply(target, receiver, values);
      return run?.instance ? replacement(run, original, values) : original();
    },
  });
}

/** @type {(owner: any, name: string, derive: (instance: Instance) => unknown) => void} */
function replaceRandom(owner, name, derive) {
  replace(owner, name, ({ instance, isOutsideStep }, original) => {
    // The original also checks the arguments.
    const value = original();
    return instance && isOutsideStep ? derive(instance) : value;
  });
}

/** @type {(owner: any, name: string) => void} */
function restrictToSteps(owner, name) {
  replace(owner, name, (run, original) => {
    run.refuseOutsideStep("draw random bytes", `move the call of ${name} into a step, which can return the value`);
    return original();
  });
}

export function installWorkflowGlobals() {
  for (const kind of /** @type {const} */ (["Timeout", "Interval", "Immediate"])) {
    const clear = /** @type {(timer: unknown) => void} */ (globalThis[`clear${kind}`]);
    replace(globalThis, `set${kind}`, (run, original, [, delay]) => {
      if (kind !== "Immediate" && delay >= 1) run.refuseOutsideStep("wait on a clock", "use w.sleep");
      const timer = original();
      if (run.isOutsideStep) currentTasks().hasNewTimer = true;
      else currentTasks().clearTimers.push(() => clear(timer));
      return timer;
    });
  }

  replaceRandom(Math, "random", (instance) => instance.draw().readUIntBE(0, 6) / 2 ** 48);
  for (const owner of [webcrypto, nodeCrypto]) {
    replaceRandom(owner, "randomUUID", (instance) => {
      const digits = instance.draw().toString("hex");
      return digits.replace(/^(.{8})(.{4})(.{3})(.{3})(.{12}).*/, "$1-$2-4$3-8$4-$5");
    });
  }
  restrictToSteps(webcrypto, "getRandomValues");
  for (const name of ["randomBytes", "randomFill", "randomFillSync", "randomInt"]) restrictToSteps(nodeCrypto, name);
  syncBuiltinESMExports();

  // Node.js emits this event in the promise's asynchronous context. A listener would not keep it from the test runner.
  replace(process, "emit", (_, original, [event, error, promise]) => {
    if (event !== "unhandledRejection") return original();
    const tasks = currentTasks();
    tasks.rejections.set(promise, error);
    tasksByRejectedPromise.set(promise, tasks);
    return true;
  });
  // This event has no asynchronous context.
  process.emit = new Proxy(process.emit, {
    apply(emit, receiver, values) {
      const [event, promise] = values;
      const tasks = event === "rejectionHandled" ? tasksByRejectedPromise.get(promise) : undefined;
      if (!tasks) return Reflect.apply(emit, receiver, values);
      tasks.rejections.delete(promise);
      return true;
    },
  });
}

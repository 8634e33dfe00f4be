// Gives the SDK's workflows control over the engine's event loop. Only a bundle with workflows includes it.
//
// Timer ids are consecutive, which reveals the timers that other code has started.

import { engine, hasTasks, queueTask } from "./event-loop.mjs";
import { finishWork } from "./pending-work.mjs";
import { forgetUnhandledRejections, takeUnhandledRejections } from "./rejections.mjs";
import { bindings, continueWith } from "./workflow-bindings.mjs";

const { hasJobs, hasTimers, rejectedPromises } = engine;
const startTimer = /** @type {(callback: () => void, delay: number) => number} */ (setTimeout);
const stopTimer = clearTimeout;
const NativePromise = globalThis.Promise;
// Bound before a package can replace `then`.
const queueJob = NativePromise.prototype.then.bind(NativePromise.resolve());

/** Each poll lets the function run three more generations of jobs, but stays in memory until the last one. */
const MAX_POLLS = 4;

// One instance reads a whole journal. It can hold several large values, which leaves less room for garbage.
engine.setCollectionThreshold(4 << 20);

/** No timer up to this id belongs to a running step. */
let lastTimer = 0;
/** @type {() => unknown} */
let onBlocked;
let polls = 0;

/**
 * Waits until a timer without a delay has run and no other was started meanwhile.
 * @type {(callback: () => void) => void}
 */
function afterTimers(callback) {
  const check = () => {
    const previous = lastTimer;
    lastTimer = startTimer(check, 0);
    if (lastTimer !== previous + 1) return;
    stopTimer(lastTimer);
    callback();
  };
  lastTimer = startTimer(check, 0);
}

/** @param {(value?: unknown) => void} callback */
function whenBlocked(callback) {
  queueTask(() => (hasTimers() ? afterTimers(callback) : callback()));
}

/** @type {() => unknown} Most functions are blocked after a job or two, which needs no task. */
function pollUntilBlocked() {
  if (!hasJobs() && !hasTasks()) return onBlocked();
  return ++polls < MAX_POLLS ? queueJob(pollUntilBlocked) : new NativePromise(whenBlocked).then(onBlocked);
}

// The SDK's workflow/scheduler.js documents these members.
Reflect.get(globalThis, Symbol.for("sprag.runtime")).scheduler = {
  bindings,
  continueWith,

  isIdle: () => !hasJobs() && !hasTasks() && rejectedPromises.size === 0,

  /** @param {() => unknown} callback */
  thenWhenBlocked(callback) {
    onBlocked = callback;
    polls = 0;
    return queueJob(pollUntilBlocked);
  },

  collectRejections: takeUnhandledRejections,
  forgetRejections: forgetUnhandledRejections,

  /** @param {() => void} callback */
  afterJobs(callback) {
    queueTask(callback);
  },

  /** @type {(callback: (errors: unknown[]) => void, keepResult?: () => void) => void} */
  afterWork(callback, keepResult) {
    finishWork(lastTimer, callback, keepResult);
  },

  // The SDK of release 0.6.0 also calls these.
  whenBlocked,
  takeUnhandledRejections() {
    forgetUnhandledRejections();
    return [];
  },
  clearStep() {},
};

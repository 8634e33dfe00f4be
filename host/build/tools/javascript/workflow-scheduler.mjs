// Gives the SDK's workflows control over the engine's event loop. Only a bundle with workflows includes it.
//
// Timer ids are consecutive, which reveals the timers that other code has started.

import { engine, hasTasks, queueTask } from "./event-loop.mjs";
import { finishWork } from "./pending-work.mjs";
import { beforeEachRun, forgetUnhandledRejections, takeUnhandledRejections } from "./rejections.mjs";
import { clearTimersOfLastRun } from "./timers.mjs";

const { hasJobs, hasTimers, rejectedPromises } = engine;
const startTimer = /** @type {(callback: () => void, delay: number) => number} */ (setTimeout);
const stopTimer = clearTimeout;

// One instance reads a whole journal. It can hold several large values, which leaves less room for garbage.
engine.setCollectionThreshold(4 << 20);

/** No timer up to this id belongs to a running step. */
let lastTimer = 0;
/** @type {unknown[]} The errors of unhandled rejections, as they were when the current callback started. */
let rejections = [];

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

// The SDK's workflow/scheduler.js documents these functions.
Reflect.get(globalThis, Symbol.for("sprag.runtime")).scheduler = {
  isIdle: () => !hasJobs() && !hasTasks() && rejectedPromises.size === 0,

  takeUnhandledRejections() {
    const errors = rejections;
    rejections = [];
    forgetUnhandledRejections();
    return errors;
  },

  /** @param {() => void} callback */
  whenBlocked(callback) {
    queueTask(() => (hasTimers() ? afterTimers(callback) : callback()));
  },

  collectRejections: takeUnhandledRejections,

  /** @param {() => void} callback */
  afterJobs(callback) {
    queueTask(() =>
      takeUnhandledRejections((errors) => {
        rejections = errors;
        callback();
      }),
    );
  },

  /** @type {(callback: (errors: unknown[]) => void, keepResult?: () => void) => void} */
  afterWork(callback, keepResult) {
    finishWork(lastTimer, callback, keepResult);
  },

  clearLastRun: clearTimersOfLastRun,

  clearStep() {
    for (let index = 0; index < beforeEachRun.length; index++) beforeEachRun[index]();
    if (!hasTimers()) return;
    const last = startTimer(() => {}, 0);
    for (let id = lastTimer + 1; id <= last; id++) stopTimer(id);
    lastTimer = last;
  },
};

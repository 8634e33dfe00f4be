// Gives the SDK's workflows control over the engine's event loop. Only a bundle with workflows includes it.
//
// The engine runs a timer only when no promise job is queued, so a timer without a delay detects an idle function
// exactly. Counting the bundle's promises would miss the jobs of the engine's own, such as those of `crypto.subtle`,
// and would need several promise jobs per outcome, each of which costs about as much as the timer.
// Timer ids are consecutive, which reveals the timers that other code has started.

import { beforeEachRun, takeUnhandledRejections } from "./rejections.mjs";

const startTimer = /** @type {(callback: () => void, delay: number) => number} */ (setTimeout);
const stopTimer = clearTimeout;

/** @type {(() => void) | undefined} */
let onIdle;
/** The id of the latest timer of `checkIdle`. */
let idleTimer = 0;
let isChecking = false;

function checkIdle() {
  const previous = idleTimer;
  // This timer also serves the callback's next `whenIdle`, so each outcome costs only one.
  idleTimer = startTimer(checkIdle, 0);
  if (idleTimer !== previous + 1) return;
  const callback = onIdle;
  onIdle = undefined;
  callback?.();
  if (onIdle) return;
  stopTimer(idleTimer);
  isChecking = false;
}

// The SDK's workflow-execution.js documents these functions.
Reflect.get(globalThis, Symbol.for("sprag.runtime")).scheduler = {
  takeUnhandledRejections,

  /** @param {() => void} callback */
  whenIdle(callback) {
    onIdle = callback;
    if (!isChecking) idleTimer = startTimer(checkIdle, 0);
    isChecking = true;
  },

  /** @param {() => void} callback */
  afterJobs(callback) {
    startTimer(callback, 0);
  },

  clearStep() {
    for (const clear of beforeEachRun) clear();
    const last = startTimer(() => {}, 0);
    for (let id = idleTimer + 1; id <= last; id++) stopTimer(id);
    // A try can follow another without an idle check between them.
    idleTimer = last;
  },
};

// Shows the SDK's `pg` driver whether a run has stalled. The SDK's pg/event-loop.js documents these functions.

import { queueTask } from "./event-loop.mjs";
import { hasOtherTasks } from "./pending-work.mjs";
import { startAwaitedTimer } from "./timers.mjs";

const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));

runtime.eventLoop = {
  afterJobs: queueTask,
  setTimeout: (/** @type {() => void} */ callback, /** @type {number} */ delay) => startAwaitedTimer(callback, delay),
  hasTimers: hasOtherTasks,
  awaitsResponse: () => runtime.awaitsResponse?.() ?? false,
};

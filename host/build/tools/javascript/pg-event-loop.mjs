// Shows the run's event loop to the SDK's `pg` driver. The SDK's pg/event-loop.js documents these functions.

import { queueTask, turn } from "./event-loop.mjs";
import { hasOtherTasks } from "./pending-work.mjs";
import { startAwaitedTimer } from "./timers.mjs";

const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));

runtime.eventLoop = {
  afterJobs: queueTask,
  getTurn: () => turn,
  setTimeout: (/** @type {() => void} */ callback, /** @type {number} */ delay) => startAwaitedTimer(callback, delay),
  hasTimers: hasOtherTasks,
  awaitsResponse: () => runtime.awaitsResponse?.() ?? false,
};

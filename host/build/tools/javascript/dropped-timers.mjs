// Finds out whether the timers that a run leaves behind would have had an effect, and refuses the run if so.
//
// The callbacks run in the order of the delays and without waiting, and the clocks show each one's time. Their effects
// throw, and their log lines and errors are dropped. The timeout that has lost a `Promise.race` therefore changes
// nothing.

import { shiftClocks } from "./dates.mjs";
import { countTasks, holdTimers, queueTask } from "./event-loop.mjs";
import { forgetUnhandledRejections } from "./rejections.mjs";
import { listSuspendedTimers } from "./timers.mjs";

/** @import { DelayedTimer } from "./timers.mjs" */

/** How many new timers and further ticks of intervals are followed. A loop that polls would never end. */
const MAX_FURTHER_TIMERS = 100;

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));

/** @type {string | undefined} The first one that a callback has attempted. */
let effect;

/** @param {string} attempted */
export function noteEffect(attempted) {
  effect ??= attempted;
}

/** @type {(api: string) => string | undefined} */
function describeEffect(api) {
  if (/^outgoing\.(mark|rollBack|release)$|^sql\./.test(api)) return "run SQL";
  if (api.startsWith("outgoing.")) return "publish a message or change a timer";
  if (/^state\.(?!get|scan)/.test(api)) return "write state";
  return /^http\.(send|stageBody)$/.test(api) ? "send a request" : undefined;
}

/** @type {(api: string) => Function | undefined} */
function replaceImport(api) {
  if (api === "log.write" || api === "workflow.reportProgress") return () => {};
  const attempted = describeEffect(api);
  if (!attempted) return undefined;
  return () => {
    noteEffect(attempted);
    throw new Error(`a timer cannot ${attempted} after the handler has returned`);
  };
}

/** @param {DelayedTimer} timer */
const describe = ({ delay, trace }) =>
  `a timer of ${delay} ms${Reflect.get(globalThis, Symbol.for("sprag.runtime")).describePlace(trace)}`;

/** @param {DelayedTimer[]} timers Those that the trial has not followed to their end, so they may have an effect. */
function warn(timers) {
  for (const timer of new Set(timers.map(describe))) {
    console.warn(`${timer} kept repeating after the handler had returned, and was dropped; clear it, or call unref()`);
  }
}

/** @param {DelayedTimer} timer */
function refuse(timer) {
  const text = `${describe(timer)} would ${effect} after the handler has returned`;
  host.imports["sprag:handler/context"].refuse("timer", `${text}; await it, or schedule a message`);
}

/**
 * Call it when the run has no other work. Passes on whether every timer has run to its end.
 * @type {(callback: (hasFinished: boolean) => void) => void}
 */
export function tryDroppedTimers(callback) {
  const pending = new Set(listSuspendedTimers());
  if (pending.size === 0) return callback(true);
  /** @type {Map<DelayedTimer, number>} When each timer is due, in milliseconds after the run's end. */
  const times = new Map();
  let now = 0;
  let further = 0;
  /** @type {DelayedTimer | undefined} */
  let current;

  /** @param {DelayedTimer} timer */
  const timeOf = (timer) => times.get(timer) ?? 0;

  function fireNext() {
    if (countTasks() > 0) return queueTask(fireNext);
    const left = listSuspendedTimers();
    // As in Node.js, every timer takes a millisecond, so a debounce that waits for a fraction of one ends.
    for (const timer of left) if (!times.has(timer)) times.set(timer, now + Math.max(timer.delay, 1));
    const candidates = further < MAX_FURTHER_TIMERS ? left : left.filter((timer) => pending.has(timer));
    if (effect || candidates.length === 0) return finish(left);
    current = candidates.reduce((first, timer) => (timeOf(timer) < timeOf(first) ? timer : first));
    now = timeOf(current);
    if (!pending.delete(current)) further++;
    // An interval stays suspended, and gets the time of its next tick.
    times.delete(current);
    current.fire?.();
    queueTask(fireNext);
  }

  /** @param {DelayedTimer[]} left */
  function finish(left) {
    host.isTryingTimers = false;
    restoreClocks();
    restoreImports();
    holdTimers(false);
    forgetUnhandledRejections();
    if (effect && current) refuse(current);
    else warn(left);
    callback(!effect && left.length === 0);
  }

  effect = undefined;
  host.isTryingTimers = true;
  const restoreImports = host.replaceImports(replaceImport);
  const restoreClocks = shiftClocks(() => now);
  // The timers of top-level code may have effects.
  holdTimers(true);
  fireNext();
}

// Tracks the timers that have a delay, so that none of them fires while a commit waits for unawaited work. Whether it
// fired would otherwise depend on how long that work took.

import { engine, turn } from "./event-loop.mjs";

/**
 * @typedef {object} DelayedTimer
 * @property {number} delay
 * @property {() => void} [fire] The timer of an `AbortSignal` has none, and is never suspended.
 * @property {Error} [trace] For the stack at its start.
 * @property {boolean} isReferenced
 */

/** Node.js gives a timer without a delay this one. */
const DUE_MILLISECONDS = 1;
const MAX_DELAY = 2 ** 31 - 1;

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
/** @type {any} */
const native = { setTimeout, setInterval, clearTimeout, signalTimeout: AbortSignal.timeout.bind(AbortSignal) };

/** @type {Map<number, DelayedTimer>} */
const running = new Map();
/** @type {Map<number, DelayedTimer> | undefined} Set while the commit waits. */
let suspended;
let lastId = 0;
/** @type {Set<number>} The pending timers that a run has started, as opposed to top-level code. */
const ofRun = new Set();

/** The commit waits for such a timer, whatever its delay. */
export const startAwaitedTimer = native.setTimeout;

export const getLastTimerId = () => lastId;

/** Whether the engine has a due timer, or a task of another web API. */
export const hasDueTimers = () => engine.countTimers() > running.size;

/** @type {(callback: Function, values: unknown[]) => void} */
function runCallback(callback, values) {
  try {
    callback(...values);
  } catch (error) {
    if (suspended) return void Promise.reject(error);
    // The engine aborts the run, and its own report has only the lines of the bundle.
    console.error(error);
    throw error;
  }
}

/** @type {(isInterval: boolean, callback: unknown, delay: any, values: unknown[]) => number} */
function startTimer(isInterval, callback, delay, values) {
  const start = isInterval ? native.setInterval : native.setTimeout;
  if (host.isLoading || typeof callback !== "function") return start(callback, delay, ...values);
  const milliseconds = delay | 0;
  const { origin } = turn;
  const fire = () => {
    if (!isInterval) forgetTimer(id);
    turn.origin = origin;
    runCallback(callback, values);
  };
  const id = start(fire, milliseconds);
  lastId = id;
  if (!host.isRepeatingTopLevel) ofRun.add(id);
  if (!isInterval && milliseconds <= DUE_MILLISECONDS && !host.isTryingTimers) return id;
  if (suspended) native.clearTimeout(id);
  (suspended ?? running).set(id, { delay: milliseconds, fire, trace: new Error(), isReferenced: true });
  return id;
}

/** @param {number} id */
function forgetTimer(id) {
  running.delete(id);
  suspended?.delete(id);
  ofRun.delete(id);
}

/** @param {unknown} id */
function clearTimer(id) {
  forgetTimer(Number(id));
  native.clearTimeout(id);
}

/** A failed run leaves its timers behind. In a reused instance, they would act on behalf of the next message. */
export function clearTimersOfLastRun() {
  if (ofRun.size > 0) ofRun.forEach(clearTimer);
}

/** @param {number} delay */
function createTimeoutSignal(delay) {
  if (host.isLoading || !(delay >= 0)) return native.signalTimeout(delay);
  const controller = new AbortController();
  const { origin } = turn;
  const abort = () => {
    forgetTimer(id);
    turn.origin = origin;
    controller.abort(new DOMException("The operation was aborted due to timeout", "TimeoutError"));
  };
  const id = native.setTimeout(abort, Math.min(delay, MAX_DELAY));
  running.set(id, { delay, isReferenced: false });
  if (!host.isRepeatingTopLevel) ofRun.add(id);
  return controller.signal;
}

export function installTimers() {
  Object.assign(globalThis, {
    /** @type {(callback: unknown, delay?: unknown, ...values: unknown[]) => number} */
    setTimeout: (callback, delay, ...values) => startTimer(false, callback, delay, values),
    /** @type {(callback: unknown, delay?: unknown, ...values: unknown[]) => number} */
    setInterval: (callback, delay, ...values) => startTimer(true, callback, delay, values),
    clearTimeout: clearTimer,
    clearInterval: clearTimer,
  });
  AbortSignal.timeout = createTimeoutSignal;
}

/** @type {(id: number, isReferenced: boolean) => void} */
export function setReferenced(id, isReferenced) {
  const timer = running.get(id) ?? suspended?.get(id);
  if (timer) timer.isReferenced = isReferenced;
}

/**
 * Stops the delayed timers after this one, and those that start from now on. They can still be cleared.
 * @param {number} lastKeptId
 */
export function suspendTimers(lastKeptId) {
  suspended = new Map();
  for (const [id, timer] of running) {
    if (id <= lastKeptId || !timer.fire) continue;
    native.clearTimeout(id);
    running.delete(id);
    suspended.set(id, timer);
  }
}

/** The suspended timers that would keep Node.js running. */
export const listSuspendedTimers = () => [...(suspended?.values() ?? [])].filter((timer) => timer.isReferenced);

export function dropSuspendedTimers() {
  suspended = undefined;
}

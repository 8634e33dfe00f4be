// Runs a handler's function, and delays its result until the work that it has started without `await` has finished:
// promise jobs, requests, due timers, and whatever those start. Statements need nothing else.

import { tryDroppedTimers } from "./dropped-timers.mjs";
import { countTasks, engine, queueFirstTask, queueTask } from "./event-loop.mjs";
import { beforeEachRun, countPromises, forgetUnhandledRejections, takeUnhandledRejections } from "./rejections.mjs";
import {
  clearTimersOfLastRun,
  dropSuspendedTimers,
  getLastTimerId,
  hasDueTimers,
  installTimers,
  suspendTimers,
} from "./timers.mjs";

const { isIdle } = engine;
const NativePromise = globalThis.Promise;
const toPromise = NativePromise.resolve.bind(NativePromise);
const getRuntime = () => Reflect.get(globalThis, Symbol.for("sprag.runtime"));

installTimers();

let isCheckQueued = false;

/** Like `hasTasks`, but without the commit's own check, which continues no code of the handler. */
export const hasOtherTasks = () => countTasks() > (isCheckQueued ? 1 : 0) || engine.hasTimers();

/**
 * Waits for the work of a run or a step. Passes on the unhandled rejections that fail it, and whether timers are left.
 * @param {number} lastEarlierTimer
 * @param {(errors: unknown[], hasTimersLeft: boolean) => void} callback
 * @param {() => void} [keepResult] Precedes the callbacks of dropped timers, which can change the returned value.
 */
export function finishWork(lastEarlierTimer, callback, keepResult) {
  /** @param {unknown[]} errors */
  function finish(errors) {
    /** @param {boolean} hasFinished */
    const end = (hasFinished) => {
      dropSuspendedTimers();
      callback(errors, !hasFinished);
    };
    if (errors.length > 0) return end(false);
    keepResult?.();
    tryDroppedTimers(end);
  }

  /** @param {unknown[]} errors */
  function continueAfter(errors) {
    if (errors.length > 0 || (countTasks() === 0 && !hasDueTimers())) return finish(errors);
    isCheckQueued = true;
    queueTask(check);
  }

  function check() {
    // If the host refuses the request, this check must see the rejection.
    if (getRuntime().startPostponedRequest?.()) return queueFirstTask(check);
    isCheckQueued = false;
    takeUnhandledRejections(continueAfter);
  }

  suspendTimers(lastEarlierTimer);
  // A run that has already failed must not wait for a response.
  isCheckQueued = true;
  queueFirstTask(check);
}

/** @type {(value: unknown, promisesBefore: number, lastEarlierTimer: number) => Promise<unknown>} */
function resolveAfterWork(value, promisesBefore, lastEarlierTimer) {
  return new NativePromise((resolve, reject) => {
    finishWork(lastEarlierTimer, (errors, hasTimersLeft) => {
      if (errors.length > 0) return reject(errors[0]);
      if (!hasTimersLeft && countPromises() > promisesBefore) {
        console.warn("the handler returned while promises were pending; is an await missing?");
      }
      resolve(value);
    });
  });
}

/**
 * Calls `run`, and fails on an unhandled rejection. `entry` is the author's function that `run` calls. `interpret`
 * converts its result before any other work continues.
 * @type {(run: () => any, entry?: Function, interpret?: (value: unknown) => unknown) => unknown}
 */
export function runHandler(run, entry, interpret) {
  for (let index = 0; index < beforeEachRun.length; index++) beforeEachRun[index]();
  clearTimersOfLastRun();
  forgetUnhandledRejections();
  engine.markEntry(entry);
  const promises = countPromises();
  const timer = getLastTimerId();
  const result = run();
  const isSynchronous = typeof result?.then !== "function";
  if (isSynchronous && countPromises() <= promises && isIdle() && countTasks() === 0) return result;
  return toPromise(result).then((value) => {
    if (countPromises() <= promises && isIdle() && countTasks() === 0) return value;
    return resolveAfterWork(interpret ? interpret(value) : value, promises, timer);
  });
}

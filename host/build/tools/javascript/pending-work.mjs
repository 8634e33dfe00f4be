// Runs a handler's function, and delays its result until the work that it has started without `await` has finished:
// promise jobs, requests, due timers, and whatever those start. Statements need nothing else.

import { countTasks, engine, hasTasks, queueFirstTask, queueTask } from "./event-loop.mjs";
import { beforeEachRun, countPromises, forgetUnhandledRejections, takeUnhandledRejections } from "./rejections.mjs";
import {
  clearTimersOfLastRun,
  dropSuspendedTimers,
  getLastTimerId,
  hasDueTimers,
  installTimers,
  suspendTimers,
} from "./timers.mjs";

/** In edition 2026, the commit waits for this many turns of the event loop in which no request is open. */
const MAX_TURNS = 1000;

const { hasJobs, rejectedPromises } = engine;
const NativePromise = globalThis.Promise;
const toPromise = NativePromise.resolve.bind(NativePromise);
const context = Reflect.get(globalThis, Symbol.for("sprag.host")).imports["sprag:handler/context"];
const getRuntime = () => Reflect.get(globalThis, Symbol.for("sprag.runtime"));

/** An SDK whose contract predates editions commits as soon as the handler has returned. */
const waitsForWork = Boolean(context?.edition);
if (waitsForWork) installTimers();

let isCheckQueued = false;

/** Like `hasTasks`, but without the commit's own check, which continues no code of the handler. */
export const hasOtherTasks = () => countTasks() > (isCheckQueued ? 1 : 0) || engine.hasTimers();

const isQuiet = () => !hasJobs() && rejectedPromises.size === 0;

/** Returns a function that is true once a handler of edition 2026 has waited long enough. It must not time out. */
function createWaitLimit() {
  const reserve = Number(context.remaining()) / 2;
  let turns = 0;
  return () => {
    if (!getRuntime().awaitsResponse?.()) turns++;
    return turns > MAX_TURNS || Number(context.remaining()) <= reserve;
  };
}

/**
 * Waits for the work of a run or a step. Passes on the unhandled rejections that fail it, and whether it has warned.
 * @type {(lastEarlierTimer: number, callback: (errors: unknown[], hasWarned: boolean) => void) => void}
 */
export function finishWork(lastEarlierTimer, callback) {
  /** @type {(() => boolean) | undefined} Set in edition 2026, after the first check. */
  let isOverdue;

  /** @type {(errors: unknown[], isCutOff?: boolean) => void} */
  function finish(errors, isCutOff = false) {
    const dropped = dropSuspendedTimers();
    if (errors.length > 0) return callback(errors, false);
    const describe = (/** @type {import("./timers.mjs").DelayedTimer} */ { delay, origin }) =>
      `a timer of ${delay} ms was dropped, because the handler had returned${getRuntime().describePlace(origin)}`;
    for (const text of new Set(dropped.map(describe))) console.warn(`${text}; await it, or schedule a message`);
    if (isCutOff) {
      console.warn(
        "work that the handler did not await was dropped, because it took too long. Edition 2027 waits for it",
      );
    }
    callback(errors, isCutOff || dropped.length > 0);
  }

  /** @param {unknown[]} errors */
  function continueAfter(errors) {
    if (errors.length > 0 && !isOverdue) return finish(errors);
    for (const error of errors) {
      console.warn("work that the handler did not await has failed. In edition 2027, that fails the run:", error);
    }
    if (countTasks() === 0 && !hasDueTimers()) return finish([]);
    if (!isOverdue && context.edition() < 2027) isOverdue = createWaitLimit();
    if (isOverdue?.()) return finish([], true);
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
  // Only the first check can fail a run of edition 2026, so no response may arrive before it.
  isCheckQueued = true;
  queueFirstTask(check);
}

/** @type {(value: unknown, promisesBefore: number, lastEarlierTimer: number) => Promise<unknown>} */
function resolveAfterWork(value, promisesBefore, lastEarlierTimer) {
  return new NativePromise((resolve, reject) => {
    /** @type {(errors: unknown[], hasWarned?: boolean) => void} */
    const finish = (errors, hasWarned) => {
      if (errors.length > 0) return reject(errors[0]);
      if (!hasWarned && countPromises() > promisesBefore) {
        console.warn("the handler returned while promises were pending; is an await missing?");
      }
      resolve(value);
    };
    if (waitsForWork) finishWork(lastEarlierTimer, finish);
    else queueTask(() => takeUnhandledRejections(finish));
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
  if (isSynchronous && countPromises() <= promises && isQuiet() && !(waitsForWork && hasTasks())) return result;
  return toPromise(result).then((value) => {
    if (countPromises() <= promises && isQuiet() && !hasTasks()) return value;
    return resolveAfterWork(interpret ? interpret(value) : value, promises, timer);
  });
}

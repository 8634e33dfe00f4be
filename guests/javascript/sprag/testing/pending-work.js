// Makes a run or a step wait for its due timers, and drops its later ones, as in a component. Stubbed requests and
// statements need only promise jobs.

import { Run } from "./run.js";

/**
 * @typedef {object} Work
 * @property {Set<object>} due
 * @property {Map<any, number>} delayed With their delays.
 * @property {unknown[]} errors Those of a plain handler's unhandled rejections, once it has returned.
 * @property {(() => void) | undefined} onProgress Set once the handler has returned.
 */

const DUE_MILLISECONDS = 1;

// Kept here because they are replaced below, and a test may mock them.
const node = { setImmediate, setTimeout, clearTimeout };

/** @type {WeakMap<Run, Work>} */
const workByRun = new WeakMap();

/** @type {(run: Run) => Work} */
function workOf(run) {
  const work = workByRun.get(run) ?? { due: new Set(), delayed: new Map(), errors: [], onProgress: undefined };
  workByRun.set(run, work);
  return work;
}

/** @type {(start: (callback: Function) => any, callback: Function, delay?: number, isInterval?: boolean) => any} */
function track(start, callback, delay, isInterval = false) {
  const run = Run.isolated();
  if (!run || typeof callback !== "function") return start(callback);
  const work = workOf(run);
  const timer = start(
    /** @this {unknown} */
    function (/** @type {unknown[]} */ ...values) {
      try {
        callback.apply(this, values);
      } catch (error) {
        if (!work.onProgress) throw error;
        Promise.reject(error);
      } finally {
        if (!isInterval) forget(work, timer);
      }
    },
  );
  if (delay === undefined) {
    work.due.add(timer);
  } else {
    work.delayed.set(timer, delay);
    if (work.onProgress) node.clearTimeout(timer);
  }
  return timer;
}

/** @type {(work: Work, timer: any) => void} */
function forget(work, timer) {
  work.delayed.delete(timer);
  if (work.due.delete(timer)) work.onProgress?.();
}

/** @type {(callback: () => void) => void} */
export const afterJobs = (callback) => void track((tracked) => node.setImmediate(() => tracked()), callback);

/** @type {(callback: () => void, delay: number) => unknown} The commit waits for it, whatever its delay. */
export const startAwaitedTimer = (callback, delay) =>
  track((tracked) => node.setTimeout(() => tracked(), delay), callback);

/** @type {(owner: any, name: string, call: (original: Function, values: any[]) => unknown) => void} */
function intercept(owner, name, call) {
  owner[name] = new Proxy(owner[name], { apply: (target, receiver, values) => call(target.bind(receiver), values) });
}

export function installTimers() {
  for (const kind of ["Timeout", "Interval", "Immediate"]) {
    intercept(globalThis, `set${kind}`, (start, [callback, ...values]) => {
      const isDue = kind === "Immediate" || (kind === "Timeout" && (values[0] | 0) <= DUE_MILLISECONDS);
      const delay = isDue ? undefined : values[0] | 0;
      return track((tracked) => start(tracked, ...values), callback, delay, kind === "Interval");
    });
    intercept(globalThis, `clear${kind}`, (clear, [timer]) => {
      const run = Run.isolated();
      if (run) forget(workOf(run), timer);
      return clear(timer);
    });
  }
  // Node.js emits this event in the promise's asynchronous context. A listener would not keep it from the test runner.
  intercept(process, "emit", (emit, values) => {
    const run = values[0] === "unhandledRejection" ? Run.isolated() : undefined;
    if (!run || !workOf(run).onProgress) return emit(...values);
    workOf(run).errors.push(values[1]);
    return true;
  });
}

/** @type {(takeErrors: () => unknown[], callback: (errors: unknown[]) => void) => void} */
export function finishWork(takeErrors, callback) {
  const run = Run.current();
  const work = workOf(run);
  const warn = (/** @type {string} */ text) => run.logs.push({ level: "warn", text });
  let isCheckQueued = true;

  /** @param {unknown[]} errors */
  function finish(errors) {
    work.onProgress = undefined;
    for (const timer of /** @type {Set<any>} */ (work.due)) timer.close ? clearTimeout(timer) : clearImmediate(timer);
    const dropped = errors.length > 0 ? [] : [...work.delayed].filter(([timer]) => timer.hasRef());
    for (const delay of new Set(dropped.map(([, milliseconds]) => milliseconds))) {
      warn(`a timer of ${delay} ms was dropped, because the handler had returned; await it, or schedule a message`);
    }
    callback(errors);
  }

  function check() {
    isCheckQueued = false;
    const errors = takeErrors();
    if (errors.length > 0 || work.due.size === 0) finish(errors);
  }

  work.onProgress = () => {
    if (isCheckQueued || work.due.size > 0) return;
    isCheckQueued = true;
    node.setImmediate(check);
  };
  for (const timer of work.delayed.keys()) node.clearTimeout(timer);
  node.setImmediate(check);
}

/** @type {(run: () => any, entry: Function, interpret: (value: unknown) => unknown) => Promise<unknown>} */
export async function runHandler(run, _entry, interpret) {
  const result = run();
  const value = interpret(typeof result?.then === "function" ? await result : result);
  const { errors } = workOf(Run.current());
  /** @type {unknown[]} */
  const unhandled = await new Promise((resolve) => finishWork(() => errors.splice(0), resolve));
  if (unhandled.length > 0) throw unhandled[0];
  return value;
}

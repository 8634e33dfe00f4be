// Makes a run or a step wait for its due timers, and tries its later ones for effects, as in a component. Stubbed
// requests and statements need only promise jobs.

import { Run } from "./run.js";

/**
 * @typedef {object} Work
 * @property {Set<object>} due
 * @property {Map<any, { delay: number, fire: () => void, time?: number }>} delayed
 * @property {unknown[]} errors Those of a plain handler's unhandled rejections, once it has returned.
 * @property {(() => void) | undefined} onProgress Set once the handler has returned.
 */

const DUE_MILLISECONDS = 1;
/** How many new timers and further ticks of intervals the trial of dropped timers follows. */
const MAX_FURTHER_TIMERS = 100;

// Kept here because they are replaced below, and a test may mock them.
const node = { setImmediate, setTimeout, clearImmediate, clearTimeout };

/** @type {WeakMap<Run, Work>} */
const workByRun = new WeakMap();

/** @type {(run: Run) => Work} */
function workOf(run) {
  const work = workByRun.get(run) ?? { due: new Set(), delayed: new Map(), errors: [], onProgress: undefined };
  workByRun.set(run, work);
  return work;
}

/** @type {(start: (callback: () => void) => any, callback: Function, delay?: number, isInterval?: boolean) => any} */
function track(start, callback, delay, isInterval = false) {
  const run = Run.isolated();
  if (!run) return start(() => callback());
  const work = workOf(run);
  const { origin } = run.turn;
  const fire = () => {
    run.turn.origin = origin;
    try {
      callback.call(timer);
    } catch (error) {
      if (!work.onProgress) throw error;
      Promise.reject(error);
    } finally {
      if (!isInterval) forget(work, timer);
    }
  };
  const timer = start(fire);
  if (delay === undefined && !run.trial) {
    work.due.add(timer);
  } else {
    work.delayed.set(timer, { delay: delay ?? 0, fire });
    if (work.onProgress) stop(timer);
  }
  return timer;
}

/** @param {any} timer Clearing an immediate would also reset its `hasRef`. */
function stop(timer) {
  if (timer.close) return node.clearTimeout(timer);
  node.clearImmediate(timer);
  timer.hasRef = () => true;
}

/** @type {(work: Work, timer: any) => void} */
function forget(work, timer) {
  work.delayed.delete(timer);
  if (work.due.delete(timer)) work.onProgress?.();
}

/** @type {(callback: () => void) => void} */
export const afterJobs = (callback) => void track(node.setImmediate, callback);

/** @type {(callback: () => void, delay: number) => unknown} The commit waits for it, whatever its delay. */
export const startAwaitedTimer = (callback, delay) => track((tracked) => node.setTimeout(tracked, delay), callback);

/** @type {(owner: any, name: string, call: (original: Function, values: any[]) => unknown) => void} */
function intercept(owner, name, call) {
  owner[name] = new Proxy(owner[name], { apply: (target, receiver, values) => call(target.bind(receiver), values) });
}

export function installTimers() {
  for (const kind of ["Timeout", "Interval", "Immediate"]) {
    intercept(globalThis, `set${kind}`, (start, [callback, ...values]) => {
      if (!Run.isolated() || typeof callback !== "function") return start(callback, ...values);
      const isDue = kind === "Immediate" || (kind === "Timeout" && (values[0] | 0) <= DUE_MILLISECONDS);
      const delay = isDue ? undefined : values[0] | 0;
      const parameters = kind === "Immediate" ? values : values.slice(1);
      /** @this {unknown} */
      function call() {
        callback.apply(this, parameters);
      }
      return track((tracked) => start(tracked, ...values), call, delay, kind === "Interval");
    });
    intercept(globalThis, `clear${kind}`, (clear, [timer]) => {
      const run = Run.isolated();
      if (run) forget(workOf(run), timer);
      return clear(timer);
    });
  }
  intercept(performance, "now", (now) => now() + (Run.isolated()?.trial?.skipped ?? 0));
  // Node.js emits this event in the promise's asynchronous context. A listener would not keep it from the test runner.
  intercept(process, "emit", (emit, values) => {
    const run = values[0] === "unhandledRejection" ? Run.isolated() : undefined;
    if (!run || !workOf(run).onProgress) return emit(...values);
    workOf(run).errors.push(values[1]);
    return true;
  });
}

/**
 * Runs the callbacks of dropped timers in the order of the delays, and refuses the run if one attempts an effect.
 * @type {(run: Run, work: Work) => Promise<void>}
 */
async function tryDroppedTimers(run, { delayed }) {
  const pending = new Set(delayed.keys());
  const logCount = run.logs.length;
  /** @type {NonNullable<Run["trial"]>} */
  const trial = (run.trial = { skipped: 0 });
  let further = 0;
  while (!trial.effect) {
    for (const entry of delayed.values()) entry.time ??= trial.skipped + Math.max(entry.delay, DUE_MILLISECONDS);
    const [next] = [...delayed]
      .filter(([timer]) => timer.hasRef() && (pending.has(timer) || further < MAX_FURTHER_TIMERS))
      .sort(([, a], [, b]) => Number(a.time) - Number(b.time));
    if (!next) break;
    const [timer, entry] = next;
    const { delay, fire } = entry;
    if (!pending.delete(timer)) further++;
    trial.skipped = Number(entry.time);
    // An interval stays, and gets the time of its next tick.
    entry.time = undefined;
    fire();
    await new Promise((resolve) => node.setImmediate(resolve));
    if (trial.effect) {
      const text = `a timer of ${delay} ms would ${trial.effect} after the handler has returned`;
      run.refuse("refused", "timer", `${text}; await it, or schedule a message`);
    }
  }
  run.trial = undefined;
  run.logs.length = logCount;
  const left = trial.effect ? [] : [...delayed].filter(([timer]) => timer.hasRef());
  for (const timer of new Set(left.map(([, { delay }]) => `a timer of ${delay} ms`))) {
    console.warn(`${timer} kept repeating after the handler had returned, and was dropped; clear it, or call unref()`);
  }
}

/** @type {(takeErrors: () => unknown[], callback: (errors: unknown[]) => void, keepResult?: () => void) => void} */
export function finishWork(takeErrors, callback, keepResult) {
  const run = Run.current();
  const work = workOf(run);
  let isCheckQueued = true;

  /** @param {unknown[]} errors */
  async function finish(errors) {
    if (errors.length === 0 && work.delayed.size > 0) {
      // The callbacks must cause no further check, and their errors do not count.
      isCheckQueued = true;
      keepResult?.();
      await tryDroppedTimers(run, work);
      takeErrors();
    }
    work.onProgress = undefined;
    for (const timer of work.due) stop(timer);
    work.due.clear();
    callback(errors);
  }

  function check() {
    isCheckQueued = false;
    const errors = takeErrors();
    if (errors.length > 0 || work.due.size === 0) void finish(errors);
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

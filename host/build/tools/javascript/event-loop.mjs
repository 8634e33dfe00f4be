// Runs callbacks when no promise job is queued, as `setTimeout(callback, 0)` does. A timer takes four host calls, so
// this module starts one only to keep its place among other timers.

/** @type {import("./engine-state.mjs").EngineState} */
export const engine = Reflect.get(globalThis, Symbol.for("sprag.host")).engine;

const { hasJobs, hasTimers, isCalled } = engine;
const startTimer = setTimeout;
// Bound before a package can replace `then`.
const queueJob = Promise.prototype.then.bind(Promise.resolve());

/** @type {(() => void)[]} */
const tasks = [];
let isScheduled = false;
let areTimersHeld = false;

/**
 * A turn is a timer's callback or the arrival of a response, with the promise jobs that follow. Each timer and request
 * passes the origin of the turn that started it on to the turn that it causes. The `pg` driver sets and reads it.
 */
export const turn = { origin: 0, isResponding: false };

/**
 * Settles a promise of an earlier origin, so that the code that awaits it directly runs with that origin.
 * @type {(origin: number, settle: (value: unknown) => void, value: unknown) => void}
 */
export function settleInOrigin(origin, settle, value) {
  if (turn.isResponding) return settle(value);
  const swap = () => void ([origin, turn.origin] = [turn.origin, origin]);
  queueJob(swap);
  settle(value);
  queueJob(swap);
}

/** @type {(isHeld: boolean) => void} While timers are held, a task does not let the due ones fire first. */
export function holdTimers(isHeld) {
  areTimersHeld = isHeld;
}

function schedule() {
  isScheduled = true;
  queueJob(waitForJobs);
}

function waitForJobs() {
  if (hasJobs()) schedule();
  else if (!isCalled()) dropTasks();
  else if (hasTimers() && !areTimersHeld) startTimer(runTask, 0);
  else runTask();
}

function dropTasks() {
  tasks.length = 0;
  isScheduled = false;
}

function runTask() {
  isScheduled = false;
  const task = tasks.shift();
  if (tasks.length > 0) schedule();
  task?.();
}

/**
 * The task does not run if the host's call ends first.
 * @type {(task: () => void) => void}
 */
export function queueTask(task) {
  tasks.push(task);
  if (!isScheduled) schedule();
}

/** @type {(task: () => void) => void} */
export function queueFirstTask(task) {
  tasks.unshift(task);
  if (!isScheduled) schedule();
}

export const countTasks = () => tasks.length;

/** @type {(task: () => void) => void} */
export function cancelTask(task) {
  const index = tasks.indexOf(task);
  if (index >= 0) tasks.splice(index, 1);
}

/** Whether blocking on the host would delay a task or a timer. */
export const hasTasks = () => tasks.length > 0 || hasTimers();

// Stops a worker on a process signal. A listener turns off the signal's default action, so a web server in the same
// process would keep running. Unless the application handles the signal itself, it is raised again after the stop.

/** Marks the listeners of all workers in the process, also those of another copy of this library. */
const WORKER_LISTENER = Symbol.for("sprag.workerListener");
/** The time for the code after `await run()`. A process with nothing left to do exits before that, with status 0. */
const CLEANUP_TIME = 1000;

/** @param {NodeJS.Signals} signal */
const countWorkers = (signal) => process.listeners(signal).filter((listener) => WORKER_LISTENER in listener).length;

/**
 * Many packages load `signal-exit`, whose listeners end the process only if there are no others. They would defer to
 * the worker while the worker defers to them. Its versions 3 and 4 each publish their number of listeners.
 * @param {NodeJS.Signals} signal
 */
function isHandledByApplication(signal) {
  const emitters = [
    Reflect.get(process, "__signal_exit_emitter__"),
    Reflect.get(globalThis, Symbol.for("signal-exit emitter")),
  ];
  const deferring = emitters.reduce((sum, emitter) => sum + (emitter?.count ?? 0), 0);
  return process.listenerCount(signal) > countWorkers(signal) + deferring;
}

/**
 * Returns the function to call when the worker has stopped.
 * @type {(names: readonly string[], stop: () => void) => () => void}
 */
export function listenForSignals(names, stop) {
  const signals = /** @type {readonly NodeJS.Signals[]} */ (names);
  /** @type {NodeJS.Signals | undefined} */
  let postponed;

  /** @param {NodeJS.Signals} signal */
  function listener(signal) {
    if (!isHandledByApplication(signal)) postponed ??= signal;
    stop();
  }
  Object.assign(listener, { [WORKER_LISTENER]: true });
  // It runs first, because a listener that was added with `once` is gone after its call.
  for (const signal of signals) process.prependListener(signal, listener);

  return () => {
    for (const signal of signals) process.removeListener(signal, listener);
    if (postponed === undefined || countWorkers(postponed) > 0) return;
    setTimeout(() => process.kill(process.pid, postponed), CLEANUP_TIME).unref();
  };
}

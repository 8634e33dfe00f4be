// The parts of a JavaScript engine that workflows need, and for which the language has no API.

/**
 * @typedef {object} Scheduler
 * @property {() => boolean} [isIdle] Whether no promise job, timer or unhandled rejection is left.
 * @property {(callback: () => void) => void} whenBlocked Waits until no promise job or timer without a delay is left.
 *   The code can still handle its rejections.
 * @property {(callback: (errors: unknown[]) => void) => void} collectRejections After `whenBlocked`: passes on the
 *   errors of the rejections that have no handler by now, and forgets them.
 * @property {(callback: () => void) => void} afterJobs Waits until no promise job is left.
 * @property {(callback: (errors: unknown[]) => void, keepResult: () => void) => void} afterWork Also waits for a step's
 *   requests and due timers, calls `keepResult`, and then tries the later timers. Passes on the errors of the unhandled
 *   rejections that fail the step.
 * @property {() => unknown[]} takeUnhandledRejections Returns their errors, and forgets them.
 * @property {() => void} [clearLastRun] Drops the timers that an earlier run of a reused instance has left behind.
 * @property {() => void} clearStep Drops the timers and HTTP requests that a step has left behind.
 * @property {() => object | undefined} [findInstance] In unit tests, where the instances of several workflows share the
 *   SDK's modules: an object for the SDK's state in the instance that the calling code belongs to.
 */

/** @type {Scheduler} `sprag build` and the test host provide one. Other toolchains get the fallback. */
export const scheduler = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.scheduler ?? {
  whenBlocked: (callback) => void setTimeout(callback, 0),
  collectRejections: (callback) => callback([]),
  afterJobs: (callback) => void setTimeout(callback, 0),
  afterWork: (callback) => void setTimeout(() => callback([]), 0),
  takeUnhandledRejections: () => [],
  clearStep() {},
};

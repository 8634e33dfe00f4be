// The parts of a JavaScript engine that workflows need, and for which the language has no API.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

/**
 * @typedef {object} Scheduler
 * @property {() => boolean} [isIdle] Whether no promise job, timer or unhandled rejection is left.
 * @property {<T>(callback: () => T | Promise<T>) => Promise<T>} thenWhenBlocked Waits until no promise job or timer
 *   without a delay is left, and gives the callback's result. The code can still handle its rejections.
 * @property {(callback: (errors: unknown[]) => void) => void} collectRejections When it is blocked: passes on
 *   the errors of the rejections that have no handler by now, and forgets them.
 * @property {(callback: () => void) => void} afterJobs Waits until no promise job is left.
 * @property {(callback: (errors: unknown[]) => void, keepResult: () => void) => void} afterWork Also waits for a step's
 *   requests and due timers, calls `keepResult`, and then tries the later timers. Passes on the errors of the unhandled
 *   rejections that fail the step.
 * @property {() => void} forgetRejections Forgets those that have no handler by now.
 * @property {object} [bindings] Faster forms of the host's `getTaskSummary`, `openStep` and `returnJson`.
 * @property {(callback: () => unknown) => void} [continueWith] Lets the instance's later tasks skip `handle`.
 * @property {() => object | undefined} [findInstance] In unit tests, where the instances of several workflows share the
 *   SDK's modules: an object for the SDK's state in the instance that the calling code belongs to.
 */

/** @type {Scheduler} `sprag build` and the test host provide one. Other toolchains get the fallback. */
export const scheduler = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.scheduler ?? {
  thenWhenBlocked: (callback) => new globalThis.Promise((resolve) => setTimeout(resolve, 0)).then(callback),
  collectRejections: (callback) => callback([]),
  afterJobs: (callback) => void setTimeout(callback, 0),
  afterWork: (callback) => void setTimeout(() => callback([]), 0),
  forgetRejections() {},
};

export const isIdle = scheduler.isIdle ?? (() => false);
export const { getTaskSummary, openStep, returnJson } = scheduler.bindings ?? host;

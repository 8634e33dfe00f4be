// The state of the run's event loop. `sprag build` and the test host provide it.

/**
 * @typedef {object} EventLoop
 * @property {(callback: () => void) => void} afterJobs Waits until no promise job is left.
 * @property {(callback: () => void, delay: number) => any} setTimeout It also fires after the handler has returned.
 * @property {() => { origin: number }} getTurn The timers and requests that the running code starts keep this number,
 *   and restore it for the code that they resume.
 * @property {() => boolean} hasTimers
 * @property {() => boolean} awaitsResponse
 */

/** @type {() => EventLoop} */
export const eventLoop = () => Reflect.get(globalThis, Symbol.for("sprag.runtime")).eventLoop;

// The state of the run's event loop. `sprag build` and the test host provide it.

/**
 * @typedef {object} EventLoop
 * @property {(callback: () => void) => void} afterJobs Waits until no promise job is left.
 * @property {(callback: () => void, delay: number) => any} setTimeout It also fires after the handler has returned.
 * @property {() => boolean} hasTimers
 * @property {() => boolean} awaitsResponse
 */

/** @type {() => EventLoop} */
export const eventLoop = () => Reflect.get(globalThis, Symbol.for("sprag.runtime")).eventLoop;

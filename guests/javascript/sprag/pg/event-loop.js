// The state of the run's event loop. `sprag build` and the test host provide it.

/**
 * @typedef {object} EventLoop
 * @property {(callback: () => void) => void} afterJobs Waits until no promise job is left.
 * @property {(callback: () => void, delay: number) => any} setTimeout It also fires after the handler has returned.
 * @property {() => { origin: number, isResponding?: boolean }} getTurn The timers, requests and promises that the
 *   running code creates keep its origin, and restore it for the code that they resume. The promises that a connection's
 *   response settles do not, because that of BEGIN is older than its transaction.
 * @property {() => boolean} hasTimers
 * @property {() => boolean} awaitsResponse
 */

/** @type {() => EventLoop} */
export const eventLoop = () => Reflect.get(globalThis, Symbol.for("sprag.runtime")).eventLoop;

import { setReferenced } from "../../timers.mjs";
import { abortError } from "../errors.mjs";

/** @typedef {{ signal?: AbortSignal, ref?: boolean }} Options */

/** @type {(delay?: number, value?: unknown, options?: Options) => Promise<unknown>} */
function wait(delay, value, { signal, ref = true } = {}) {
  return new Promise((resolve, reject) => {
    if (signal?.aborted) throw abortError(signal);
    const abort = () => {
      clearTimeout(timer);
      reject(abortError(/** @type {AbortSignal} */ (signal)));
    };
    const timer = setTimeout(() => {
      signal?.removeEventListener("abort", abort);
      resolve(value);
    }, delay ?? 0);
    setReferenced(Number(timer), ref);
    signal?.addEventListener("abort", abort);
  });
}

export default {
  setTimeout: wait,
  setImmediate: (/** @type {unknown} */ value, /** @type {Options} */ options) => wait(0, value, options),
  async *setInterval(/** @type {number} */ delay, /** @type {unknown} */ value, /** @type {Options} */ options) {
    for (;;) yield await wait(delay, value, options);
  },
  scheduler: {
    wait: (/** @type {number} */ delay, /** @type {Options} */ options) => wait(delay, undefined, options),
    yield: () => wait(0),
  },
};

// `setImmediate` and `clearImmediate`.

import { checkFunction, runScheduled } from "../errors.mjs";

const scheduled = new Set();

class Immediate {
  #hasRef = true;

  ref() {
    this.#hasRef = true;
    return this;
  }

  unref() {
    this.#hasRef = false;
    return this;
  }

  hasRef() {
    return this.#hasRef;
  }
}

/** @type {(callback: Function, ...values: unknown[]) => Immediate} */
export function setImmediate(callback, ...values) {
  checkFunction("callback", callback);
  const immediate = new Immediate();
  scheduled.add(immediate);
  // The promise lets the run notice that work is pending.
  new Promise((resolve) => setTimeout(resolve, 0)).then(() => {
    if (scheduled.delete(immediate)) runScheduled(callback, values);
  });
  return immediate;
}

/** @type {(immediate: unknown) => void} */
export function clearImmediate(immediate) {
  scheduled.delete(immediate);
}

Object.assign(globalThis, { setImmediate, clearImmediate });

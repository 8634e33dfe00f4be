// Makes `setTimeout` and `setInterval` return Node's Timeout objects. No delayed timer keeps a run alive, so `unref`
// only keeps its callback from being tried at the run's end.

import { setReferenced } from "../../timers.mjs";

/** @type {any} */
const native = { setTimeout, setInterval, clearTimeout, clearInterval };

class Timeout {
  #start;
  #stop;
  #id;
  #hasRef = true;
  #isClosed = false;

  /**
   * @param {() => number} start
   * @param {(id: number) => void} stop
   */
  constructor(start, stop) {
    this.#start = start;
    this.#stop = stop;
    this.#id = start();
  }

  ref() {
    this.#hasRef = true;
    setReferenced(this.#id, true);
    return this;
  }

  unref() {
    this.#hasRef = false;
    setReferenced(this.#id, false);
    return this;
  }

  hasRef() {
    return this.#hasRef;
  }

  refresh() {
    this.#stop(this.#id);
    if (!this.#isClosed) this.#id = this.#start();
    setReferenced(this.#id, this.#hasRef);
    return this;
  }

  close() {
    this.#stop(this.#id);
    this.#isClosed = true;
    return this;
  }

  [Symbol.toPrimitive]() {
    return this.#id;
  }
}

for (const kind of ["Timeout", "Interval"]) {
  const [set, clear] = [native[`set${kind}`], native[`clear${kind}`]];
  Object.assign(globalThis, {
    [`set${kind}`]: (/** @type {unknown[]} */ ...values) => new Timeout(() => set(...values), clear),
    [`clear${kind}`]: (/** @type {unknown} */ timer) => void (timer instanceof Timeout ? timer.close() : clear(timer)),
  });
}

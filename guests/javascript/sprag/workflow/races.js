// Refuses the language's races in a workflow's function. A race leaves its losers open, and a losing receive would take
// a signal that no code reads.

import { findInstance } from "./execution.js";

const ALTERNATIVES =
  "To wait for one of several signals or a time, use w.receive(types, { timeout }). " +
  "To stop work at a deadline, use w.scope(work, { timeout }). " +
  "To take the first of several results, or to act while work continues, use w.wait(promises, { timeout })";

export function refuseRaces() {
  for (const name of /** @type {const} */ (["race", "any"])) {
    const text = `Promise.${name} is not available in a workflow's function, because its losers would continue unseen`;
    const value = new Proxy(Promise[name], {
      apply(race, type, values) {
        const execution = findInstance()?.execution;
        if (!execution?.isInFunction) return Reflect.apply(race, type, values);
        const error = new TypeError(`${text}. ${ALTERNATIVES}`);
        execution.refusal ??= error;
        throw error;
      },
    });
    Object.defineProperty(globalThis.Promise, name, { value });
  }
}

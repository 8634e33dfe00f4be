// Runs the operations of `w` by the rules of edition 2026, which infer what a function waits for.

import { log } from "../../index.js";
import { Execution } from "./execution.js";
import { nativeThen } from "./promises.js";

/** @import { Definition, Engine } from "../../workflow/execution.js" */

/** @implements {Engine} */
class Engine2026 extends Execution {
  /** @type {(scope: unknown, definition: Definition) => Promise<any>} */
  openOperation(_scope, { operation, cancellable, decode, code, limits, encodedArguments, key }) {
    const { tag, val } = operation;
    if (tag === "step") {
      const note = encodedArguments && { tag: "arguments", val: encodedArguments };
      return this.open({ describe: () => operation, decode, limits, note, code });
    }
    if (tag === "call") return this.open({ describe: () => operation, decode, isCall: true });
    if (tag === "sleep") {
      if (!cancellable) log.warn(needsEdition2027("the option cancellable of w.sleep").message);
      const remaining = countdown(val);
      return this.open({ describe: () => ({ tag, val: remaining() }) });
    }
    if (!cancellable) throw needsEdition2027("the option cancellable of w.receive");
    const note = key === undefined ? undefined : { tag: "key", val: key };
    const remaining = val.timeout === undefined ? undefined : countdown(val.timeout);
    const describe = () => ({ tag, val: { eventTypes: val.eventTypes, timeout: remaining?.() } });
    return this.open({ describe, decode, note, isReceive: true });
  }

  /** @returns {never} */
  openScope() {
    throw needsEdition2027("w.scope");
  }

  /** @returns {never} */
  wait() {
    throw needsEdition2027("w.wait");
  }
}

/** @param {string} feature */
function needsEdition2027(feature) {
  const remedy = 'set "sprag": { "edition": "2027" } in package.json';
  return new TypeError(`${feature} needs edition 2027, and this project has 2026; ${remedy}`);
}

/**
 * Returns a function that gives the rest of a delay, on the workflow's clock.
 * @type {(delay: bigint) => () => bigint}
 */
function countdown(delay) {
  const start = Date.now();
  return () => {
    const remaining = delay - BigInt(Date.now() - start);
    return remaining > 0n ? remaining : 0n;
  };
}

/** @type {<M>(run: (engine: Engine, message: M) => unknown, message: M, fail: (error: unknown) => never) => unknown} */
function execute(run, message, fail) {
  const engine = new Engine2026();
  const stopped = engine.start(() => run(engine, message));
  // The function may still be running, but the callbacks that return its result to the host need no tracking.
  const result = nativeThen.call(stopped, undefined, fail);
  result.then = nativeThen;
  return result;
}

export default { execute };

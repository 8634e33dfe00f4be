// Reports a use of Intl that works on Node but not here. Libraries often catch such an error and return NaN or another
// format, so the run fails even if the error is caught.

import { memoize } from "./define.mjs";

/** @type {Error | undefined} */
let refusal;
let isRunning = false;

/** @type {(problem: string, alternative: string) => never} */
export function refuse(problem, alternative) {
  const error = new RangeError(`${problem}; ${alternative}`);
  if (isRunning) refusal ??= error;
  // Packages probe for features while they load, which is during the build.
  else console.log(`warning: top-level code: ${error.message}`);
  throw error;
}

/**
 * Reports a fallback, once for each text. A locale or a script can come from a customer's data, so it must not fail.
 * @type {(text: string) => void}
 */
export const warn = memoize((text) => {
  if (isRunning) console.warn(text);
  else console.log(`warning: top-level code: ${text}`);
});

function finish() {
  isRunning = false;
  if (refusal) throw refusal;
}

const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
const { run } = runtime;
runtime.run = (/** @type {unknown[]} */ ...parameters) => {
  [isRunning, refusal] = [true, undefined];
  let result;
  try {
    result = run(...parameters);
  } finally {
    if (typeof result?.then !== "function") finish();
  }
  return typeof result?.then === "function" ? result.finally(finish) : result;
};

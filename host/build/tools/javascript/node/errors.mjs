// Errors with Node's codes, which callers test.

/** @type {(type: ErrorConstructor, code: string, message: string) => Error} */
export const nodeError = (type, code, message) => Object.assign(new type(message), { code });

/** @type {(name: string, expected: string, value: unknown) => Error} */
export function invalidType(name, expected, value) {
  const received = value === null || value === undefined ? value : `type ${typeof value}`;
  return nodeError(
    TypeError,
    "ERR_INVALID_ARG_TYPE",
    `The "${name}" argument must be ${expected}. Received ${received}`,
  );
}

/** @type {(name: string, value: any, min: number, max: number) => number} */
export function checkInteger(name, value, min, max) {
  if (typeof value !== "number") throw invalidType(name, "of type number", value);
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  const range = Number.isInteger(value) ? `>= ${min} && <= ${max}` : "an integer";
  const message = `The value of "${name}" is out of range. It must be ${range}. Received ${value}`;
  throw nodeError(RangeError, "ERR_OUT_OF_RANGE", message);
}

/** @type {(name: string, value: unknown) => void} */
export function checkFunction(name, value) {
  if (typeof value !== "function") throw invalidType(name, "of type function", value);
}

/** @type {(signal: AbortSignal) => Error} */
export const abortError = (signal) =>
  Object.assign(new Error("The operation was aborted", { cause: signal.reason }), {
    name: "AbortError",
    code: "ABORT_ERR",
  });

/**
 * Runs a scheduled callback. An exception fails the run as an unhandled rejection. It is also logged, because the
 * handler may be waiting for the callback's result, and then the run never gets as far as that check.
 * @type {(callback: Function, values: unknown[]) => void}
 */
export function runScheduled(callback, values) {
  try {
    callback(...values);
  } catch (error) {
    console.error(error);
    Promise.reject(error);
  }
}

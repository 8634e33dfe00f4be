// Runs a try of a step, and classifies its error. It frees and resets nothing, because the host undoes the try.

import { Failure, explicitSuccess, failed, failureOf, transient } from "../index.js";
import { toStateJson } from "../json.js";
import { findResponse } from "../library-errors.js";
import { beginSqlScope, endSqlScope } from "../sql-scope.js";
import { badResult, describeError } from "./results.js";
import { isIdle, returnJson, scheduler } from "./scheduler.js";

/** @import { Variant } from "./results.js" */
/** @typedef {{ misuse?: Failure }} Try A misuse of `w` fails it even if the step has caught that error. */

const NativePromise = globalThis.Promise;

/** The result of `handle` for every task that has not failed. */
export const DONE = Object.freeze({ tag: "done" });

export function nestedOperation() {
  const text = "a step cannot use w or await its operations; return from the step, and do that in the workflow";
  return failed("nested-operation", text);
}

/** @type {(code: (key: string) => any, key: string, step: Try) => Variant | Promise<Variant>} */
export function runTry(code, key, step) {
  // They are the function's, and return when the host restores its memory.
  scheduler.forgetRejections();
  beginSqlScope();
  let result;
  try {
    result = code(key);
    if (typeof result?.then === "function") {
      return NativePromise.resolve(result).then(
        (value) => finishAfterWork(value, step),
        (error) => failAfterJobs(error, step),
      );
    }
  } catch (error) {
    return failAfterJobs(error, step);
  }
  return finishAfterWork(result, step);
}

/**
 * Waits for the work that the step has started without `await`.
 * @type {(value: unknown, step: Try) => Variant | Promise<Variant>}
 */
function finishAfterWork(value, step) {
  if (value instanceof Failure) return failAfterJobs(value, step);
  if (isIdle()) return finish(encodeResult(value), step);
  /** @type {string | Failure | undefined} Written early, because the callback of a dropped timer can change the value. */
  let kept;
  /** @type {Promise<unknown[]>} */
  const rejections = new NativePromise((resolve) => scheduler.afterWork(resolve, () => (kept = encodeResult(value))));
  return rejections.then((errors) =>
    errors.length > 0 ? fail(errors[0], step) : finish(kept ?? encodeResult(value), step),
  );
}

/** @type {(error: unknown, step: Try) => Promise<Variant>} */
function failAfterJobs(error, step) {
  return new NativePromise((resolve) => scheduler.afterJobs(() => resolve(undefined))).then(() => fail(error, step));
}

/** @type {(value: unknown) => string | Failure} */
function encodeResult(value) {
  if (value === undefined) return "";
  try {
    if (explicitSuccess(value)) throw new TypeError("a step cannot return discard(...) or handoff(...)");
    return toStateJson("the step's result", value);
  } catch (error) {
    return badResult(error);
  }
}

/** @type {(result: string | Failure, step: Try) => Variant} */
function finish(result, step) {
  const ending = endSqlScope() ?? step.misuse ?? result;
  if (typeof ending !== "string") throw toHostFailure(ending);
  returnJson(ending);
  return DONE;
}

/** @type {(thrown: unknown, step: Try) => never} */
function fail(thrown, step) {
  const misuse = endSqlScope(true) ?? step.misuse;
  if (misuse) throw toHostFailure(misuse);
  const error = classifyResponse(thrown);
  const failure = toHostFailure(error);
  if (failure.tag !== "transient") describeError(error);
  throw failure;
}

/** @type {(error: unknown) => Variant} An unexpected error is retried. */
const toHostFailure = (error) => /** @type {Variant} */ (failureOf(error, (text) => failureOf(transient(text))));

/**
 * Turns a library's error into a failure if its response says that a retry is useless, or when to retry.
 * @type {(error: unknown) => unknown}
 */
function classifyResponse(error) {
  const response = error instanceof Failure ? undefined : findResponse(error);
  if (response === undefined) return error;
  const { status, code, text, retryAfter, isPermanent } = response;
  if (isPermanent) return Object.assign(failed("http-status", text), { details: { status, code } });
  return retryAfter === undefined ? error : transient(text, { retryAfter });
}

// Begins and finishes a try of a step, and classifies its error.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

import { Failure, explicitSuccess, failed, failureOf, transient } from "../index.js";
import { forgetStepNumbers, toStateJson, trackStepNumbers } from "../json.js";
import { findResponse } from "../library-errors.js";
import { beginSqlScope, endSqlScope } from "../sql-scope.js";
import { badResult, describeError, toDocument } from "./results.js";
import { scheduler } from "./scheduler.js";

/** @import { Completion, Variant } from "./results.js" */

/** @type {WeakMap<Completion, Variant>} */
const keptResults = new WeakMap();

export function beginTry() {
  beginSqlScope();
  trackStepNumbers();
}

/** @param {Completion} completion Its value is written now, because the callback of a dropped timer can change it. */
export function keepResult(completion) {
  keptResults.set(completion, stepResultOf(completion));
}

/**
 * Returns the try's result or failure. A misuse of `w` fails the try even if the step has caught it.
 * @type {(completion: Completion, misuseOfContext: Failure | undefined) => Variant}
 */
export function finishTry(completion, misuseOfContext) {
  const misuse = endSqlScope("error" in completion) ?? misuseOfContext;
  if ("error" in completion) completion = { error: classifyResponse(completion.error) };
  // Classifying an HTTP error needs the step's requests, so they are dropped afterwards.
  const result = misuse ? stepResultOf({ error: misuse }) : (keptResults.get(completion) ?? stepResultOf(completion));
  if (!misuse && "error" in completion && result.val.tag !== "transient") describeError(completion.error);
  scheduler.clearStep();
  forgetStepNumbers();
  return result;
}

export function nestedOperation() {
  const text = "a step cannot use w or await its operations; return from the step, and do that in the workflow";
  return failed("nested-operation", text);
}

/** @type {(value: unknown, isInStep: boolean) => void} */
export function reportProgress(value, isInStep) {
  if (!isInStep) throw failed("needs-step", "a workflow cannot report progress outside a step; use w.setStatus");
  host.reportProgress(toDocument("progress", value ?? null));
}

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

/** @type {(completion: Completion) => Variant} */
function stepResultOf(completion) {
  if ("error" in completion) {
    return { tag: "failed", val: failureOf(completion.error, (text) => failureOf(transient(text))) };
  }
  try {
    if (explicitSuccess(completion.value)) throw new TypeError("a step cannot return discard(...) or handoff(...)");
    return { tag: "returned", val: toDocument("the step's result", completion.value, toStateJson) };
  } catch (error) {
    return { tag: "failed", val: failureOf(badResult(error)) };
  }
}

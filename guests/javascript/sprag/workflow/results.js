// Converts between the values and errors of a workflow's function, and the host's outcomes, endings and failures.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

import { Failure, explicitSuccess, failed, failureOf } from "../index.js";
import { toJson } from "../json.js";
import { findUnreadableMessage } from "../message-errors.js";
import { Cancelled, decodeFailure, encodeErrorData, findFailedOperations } from "./errors.js";

/**
 * @typedef {{ tag: string, val?: any }} Variant
 * @typedef {{ value: unknown } | { error: unknown }} Completion
 * @typedef {{ contentType?: string, body: Uint8Array }} Document
 */

/** Of a signal: the id of the receive that has taken it. */
const RECEIVE = Symbol("receive");

const encoder = new TextEncoder();

/** The value that `w.restart` returns. */
export class Restart {
  /** @param {Document | undefined} input */
  constructor(input) {
    this.input = input;
  }
}

/** @type {(name: string, value: unknown, write?: typeof toJson) => Document | undefined} */
export function toDocument(name, value, write = toJson) {
  if (value === undefined) return undefined;
  return { contentType: "application/json", body: encoder.encode(write(name, value)) };
}

/** @type {(decode: ((outcome: Variant) => unknown) | undefined, outcome: Variant, id: number) => Completion} */
export function decodeOutcome(decode, outcome, id) {
  if (outcome.tag === "failed") return { error: decodeFailure(outcome.val, host.errorData(), id) };
  if (outcome.tag === "cancelled") return { error: new Cancelled(outcome.val, "the operation") };
  try {
    return { value: decode?.(outcome) };
  } catch (error) {
    return { error };
  }
}

/** @type {(signal: unknown, receiveId: number) => void} */
export function markSignal(signal, receiveId) {
  Object.defineProperty(signal, RECEIVE, { value: receiveId });
}

/**
 * As in a plain handler, a failure counts whether it is thrown or returned.
 * @type {(value: unknown) => Completion}
 */
export function completionOf(value) {
  return value instanceof Failure ? { error: value } : { value };
}

/**
 * The host's `ending`, or the text for `return-json`. Throws if a workflow cannot return this value.
 * @type {(value: unknown) => Variant | string}
 */
export function endingOfValue(value) {
  if (value instanceof Restart) return { tag: "restarted", val: value.input };
  const success = explicitSuccess(value);
  if (success?.tag === "discard") return { tag: "discarded", val: success.val };
  if (success) throw new TypeError("a workflow cannot return handoff(...); wait for a signal with w.receive instead");
  try {
    return value === undefined ? "" : toJson("the workflow's result", value);
  } catch (error) {
    throw badResult(error);
  }
}

/** @type {(error: unknown) => Failure} */
export function badResult(error) {
  return Object.assign(failed("bad-result", error instanceof Error ? error.message : String(error)), { cause: error });
}

/**
 * Gives the host the data of an error that the following failure reports.
 * @param {unknown} error
 */
export function describeError(error) {
  const message = findUnreadableMessage(error);
  const signal = message && Reflect.get(message, RECEIVE);
  const data = encodeErrorData(error);
  if (data !== undefined || signal !== undefined) host.describeError({ data, signal });
}

/**
 * Describes an error that has left the function, and returns the error with which the workflow fails.
 * @type {(error: unknown, hasReceived: boolean) => unknown}
 */
export function describeFunctionError(error, hasReceived) {
  describeError(error);
  const causes = findFailedOperations(error);
  if (causes.length > 0) host.reportCauses(Uint32Array.from(causes));
  const message = findUnreadableMessage(error);
  const failure = error instanceof Failure ? /** @type {Variant} */ (failureOf(error)) : undefined;
  // The host would reject the latest signal for a start message that the function parses late.
  const concernsStart = failure?.tag === "dead-letter" && hasReceived && message && !(RECEIVE in message);
  return concernsStart ? failed(failure.val.reason, failure.val.text) : error;
}

// The results other than `done` and `handoff`.

import { checkDuration, checkMembers, checkName, optional } from "./checks.js";

/** @import * as api from "./index.js" */
/** @typedef {{ result: api.Result["result"], kind?: string, reason?: string, retry_after_ms?: number }} Members */
/**
 * @typedef {object} JobResult
 * @property {api.Result["result"]} result
 * @property {string} json The whole result, as the host gets it.
 * @property {number} messageCount
 * @property {boolean} [isRepeat] Whether `once` has found its marker.
 * @property {"timeout" | "after-commit" | "refused"} [cause] Marks a result that is not the job's own answer.
 */

/** @param {JobResult} result */
export const isFailure = ({ result }) => result === "failed" || result === "transient" || result === "dead-letter";

export class Failure extends Error {
  name = "Failure";
  /** @type {JobResult["cause"]} */
  resultCause;

  /** @param {Members} members @param {string} text @param {unknown} [cause] */
  constructor(members, text, cause) {
    super(text, cause === undefined ? {} : { cause });
    this.members = members;
  }
}

/** @param {api.FailureOptions} options */
function retryDelay(options) {
  checkMembers("options", options, ["retryAfter", "cause"]);
  return optional(checkDuration, "retryAfter", options.retryAfter);
}

/** @type {(kind: string, text?: string, options?: api.FailureOptions) => Failure} */
export function failed(kind, text = kind, options = {}) {
  const retry_after_ms = retryDelay(options);
  return new Failure({ result: "failed", kind: checkName("kind", kind), retry_after_ms }, text, options.cause);
}

/** @type {(text: string, options?: api.FailureOptions) => Failure} */
export function transient(text, options = {}) {
  return new Failure({ result: "transient", retry_after_ms: retryDelay(options) }, text, options.cause);
}

/** @type {(reason: string, text?: string, options?: ErrorOptions) => Failure} */
export function deadLetter(reason, text = reason, options = {}) {
  return new Failure({ result: "dead-letter", reason: checkName("reason", reason) }, text, options.cause);
}

/** Throws by itself, so that a component's `return discard(reason)` keeps its meaning. @type {typeof api.discard} */
export function discard(reason) {
  throw new Failure({ result: "discard", reason: String(reason).toWellFormed() }, reason);
}

/** Returns the message to the host without using a delivery. Only the library can. @param {string} reason */
export function wait(reason) {
  return new Failure({ result: "wait" }, reason);
}

/**
 * Marks a failure as the library's, so that no caller takes it for the job's answer.
 * @type {(resultCause: JobResult["cause"], failure: Failure) => Failure}
 */
export const withResultCause = (resultCause, failure) => Object.assign(failure, { resultCause });

/** @type {(text: string, cause?: unknown) => Failure} */
export const onceAborted = (text, cause) => withResultCause("refused", failed("once-aborted", text, { cause }));

/** An error and the errors that it wraps, outermost first. @type {(error: unknown) => any[]} */
export function withCauses(error) {
  /** @type {Set<any>} */
  const found = new Set([error]);
  for (const each of found) {
    if (each?.cause !== undefined) found.add(each.cause);
    if (each instanceof AggregateError) for (const inner of each.errors) found.add(inner);
  }
  return [...found];
}

/** Omits an error's other properties, which can hold credentials. @type {(error: any) => string} */
export function messageOf(error) {
  if (Object(error) !== error) return String(error);
  return String(error.message || error.code || error.name || "an object without a message was thrown");
}

/** @type {(error: any) => string} */
function stackOf(error) {
  const stack = typeof error?.stack === "string" ? error.stack : "";
  return stack.includes(messageOf(error)) ? stack : `${messageOf(error)}\n${stack}`.trimEnd();
}

/** @type {(error: unknown) => Members & { text?: string, stack?: string }} */
function describe(error) {
  /** @type {Members} */
  const members = error instanceof Failure ? error.members : { result: "failed", kind: "exception" };
  if (members.result === "discard") return members;
  const text = messageOf(error).toWellFormed();
  if (members.result === "wait") return { ...members, text };
  return { ...members, text, stack: withCauses(error).map(stackOf).join("\nCaused by: ").toWellFormed() };
}

/** @type {(error: unknown) => JobResult} */
export function errorResult(error) {
  const members = describe(error);
  const cause = error instanceof Failure ? error.resultCause : undefined;
  return { result: members.result, json: JSON.stringify(members), messageCount: 0, cause };
}

/** A failure that replaces the job's result. @type {(kind: string, text: string) => JobResult} */
export function refusedResult(kind, text) {
  const json = JSON.stringify({ result: "failed", kind, text: text.toWellFormed() });
  return { result: "failed", json, messageCount: 0, cause: "refused" };
}

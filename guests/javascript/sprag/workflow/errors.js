// The errors that a workflow's function can catch, and the data that they carry through the journal.

import { Failure, failed, log } from "../index.js";
import { parseJson, toStateJson } from "../json.js";

const MAX_DATA_BYTES = 16 << 10;
/** Every Failure has these members. */
const BUILT_IN_MEMBERS = ["name", "message", "stack", "failure", "kind"];
/** Of a failure: the id of the operation that has ended with it. */
const OPERATION = Symbol("operation");

const encoder = new TextEncoder();

export class Cancelled extends Error {
  /** @param {string} reason */
  constructor(reason, subject = "the workflow") {
    super(reason ? `${subject} was cancelled: ${reason}` : `${subject} was cancelled`);
    this.name = "Cancelled";
    this.reason = reason;
  }
}

export class TimedOut extends Failure {
  /** @param {string} text */
  constructor(text) {
    // @ts-expect-error: the constructor is not public.
    super("failed", { kind: "timed-out", text }, text);
    this.name = "TimedOut";
  }
}

/**
 * The operations whose failures are an error, its causes or the parts of an AggregateError, at any depth.
 * @type {(error: unknown) => number[]}
 */
export function findFailedOperations(error) {
  const errors = new Set([error]);
  const ids = [];
  for (const link of errors) {
    if (!(link instanceof Error)) continue;
    if (OPERATION in link) ids.push(Number(link[OPERATION]));
    errors.add(link.cause);
    if (link instanceof AggregateError) link.errors.forEach((part) => errors.add(part));
  }
  return ids;
}

/**
 * A Failure's own members, as a JSON object. A member that does not fit is omitted with a warning, because the code
 * that compensates still needs the failure's kind and text.
 * @type {(error: unknown) => string | undefined}
 */
export function encodeErrorData(error) {
  if (!(error instanceof Failure)) return undefined;
  const members = [];
  let size = 1;
  for (const [name, value] of Object.entries(error)) {
    if (BUILT_IN_MEMBERS.includes(name) || value === undefined) continue;
    try {
      const member = `${JSON.stringify(name)}:${toStateJson("it", value)}`;
      const total = size + encoder.encode(member).length + 1;
      if (total > MAX_DATA_BYTES) throw new RangeError(`a failure's members can have ${MAX_DATA_BYTES} bytes of JSON`);
      members.push(member);
      size = total;
    } catch (problem) {
      log.warn(`the code that catches this failure will not get its member ${name}: ${problem}`);
    }
  }
  return members.length === 0 ? undefined : `{${members.join()}}`;
}

/** @type {(problem: { kind: string, text: string }, data: string | undefined, id: number) => Failure} */
export function decodeFailure({ kind, text }, data, id) {
  const failure = Object.defineProperty(failed(kind, text), OPERATION, { value: id });
  if (data === undefined) return failure;
  const parsed = parseJson(data);
  // A callee in another language can send any JSON value.
  const members = data.trimStart().startsWith("{") ? parsed : { details: parsed };
  for (const [name, value] of Object.entries(members)) {
    if (BUILT_IN_MEMBERS.includes(name)) continue;
    Object.defineProperty(failure, name, { value, configurable: true, enumerable: true, writable: true });
  }
  return failure;
}

// Workflows: functions that continue across waits, crashes and deployments. workflow.d.ts documents this module.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.6";

import * as check from "./arguments.js";
import { Message, WorkflowDefinition, failed, handler } from "./index.js";
import { parseJson, toInputJson, toStateJson } from "./json.js";
import { captureArguments } from "./workflow/arguments.js";
import { describeClosure } from "./workflow/closures.js";
import { Cancelled } from "./workflow/errors.js";
import { Execution, Restart, toDocument } from "./workflow/execution.js";
import { nativeThen } from "./workflow/promises.js";

/** @import { Document } from "./workflow/execution.js" */
/** @import { Variant } from "./workflow/operation.js" */
/** @typedef {(w: WorkflowContext, message: Message) => unknown} WorkflowFunction */

export { Cancelled };

export const CANCEL_WORKFLOW = "sprag.CancelWorkflow";

const DEFAULT_STEP_OPTIONS = toStepOptions({});
const JSON_CONTENT_TYPE = /^[^;]*[/+]json\s*(;|$)/i;

/** @type {(options: object | WorkflowFunction, run?: WorkflowFunction) => WorkflowDefinition} */
export function workflow(options, run) {
  if (typeof options === "function" && run === undefined)
    return workflow({}, /** @type {WorkflowFunction} */ (options));
  const { receives = [] } = check.toOptions("options", options, ["receives"]);
  if (!Array.isArray(receives)) throw check.wrongType("receives", "an array of event types", receives);
  if (typeof run !== "function") throw check.wrongType("the last argument of workflow()", "a function", run);
  const signals = new Set(receives.map((type) => toName("a type in receives", type)));
  for (const type of ["*", CANCEL_WORKFLOW]) {
    if (signals.has(type)) throw new TypeError(`receives cannot contain ${type}; list the types of the signals`);
  }
  return new Workflow([...signals], run);
}

/** @type {(eventType: string) => import("./workflow.js").WorkflowProgress | undefined} */
export function workflowProgress(eventType) {
  const type = check.toText("eventType", eventType);
  const progress = host.getProgress(type);
  if (progress === undefined) return undefined;
  const { phase, status, output, problem, waitingFor } = progress;
  /** @type {{ step: string, attempt: number, value: Document }[]} */
  const reports = host.getStepProgress(type);
  const uncommitted = Array.from(reports, ({ step, attempt, value }) => ({
    step,
    attempt,
    value: fromDocument(value),
  }));
  return { phase, status: fromDocument(status), output: fromDocument(output), error: problem, waitingFor, uncommitted };
}

class Workflow extends WorkflowDefinition {
  #run;

  /**
   * @param {string[]} receives
   * @param {WorkflowFunction} run
   */
  constructor(receives, run) {
    super();
    /** @override */
    this.receives = receives;
    this.#run = run;
  }

  /** @param {string} eventType */
  declare(eventType) {
    host.declare(eventType, this.receives);
  }

  /** @type {(message: Message, fail: (error: unknown) => never) => Promise<unknown>} */
  execute(message, fail) {
    const execution = new Execution();
    const run = this.#run;
    const stopped = execution.start(() => run(new WorkflowContext(execution, this.receives), message));
    // The function may still be running, but the callbacks that return its result to the host need no tracking.
    const result = nativeThen.call(stopped, undefined, fail);
    result.then = nativeThen;
    return result;
  }
}

class WorkflowContext {
  #execution;
  #receives;

  /**
   * @param {Execution} execution
   * @param {string[]} receives
   */
  constructor(execution, receives) {
    this.#execution = execution;
    this.#receives = receives;
  }

  /** @type {(name: string, code: (key: string, ...args: any[]) => unknown, options?: object) => Promise<unknown>} */
  step(name, code, options) {
    const { giveUpAfter, cancellable, args, limits } =
      options === undefined ? DEFAULT_STEP_OPTIONS : toStepOptions(options);
    const val = { name: toName("name", name), giveUpAfter, cancellable };
    if (typeof code !== "function") throw check.wrongType("a step's code", "a function", code);
    const describe = () => ({ tag: "step", val });
    const closure = describeClosure(code, [WorkflowContext, Message]);
    if (args === undefined) return this.#execution.open({ describe, decode: decodeResult, limits, closure, code });
    const { encoded, copy } = captureArguments(args);
    const note = { tag: "arguments", val: encoded };
    const run = (/** @type {string} */ key) => code(key, ...copy());
    return this.#execution.open({ describe, decode: decodeResult, limits, closure, note, code: run });
  }

  /** @type {(milliseconds: number) => Promise<void>} */
  sleep(milliseconds) {
    const remaining = countdown(check.toDuration("milliseconds", milliseconds));
    return this.#execution.open({ describe: () => ({ tag: "sleep", val: remaining() }) });
  }

  /** @type {(types: string | string[], options?: object) => Promise<Message | undefined>} */
  receive(types, options = {}) {
    const eventTypes = (Array.isArray(types) ? types : [types]).map((type) => check.toText("a signal's type", type));
    if (eventTypes.length === 0) throw new TypeError("receive needs at least one type");
    const undeclared = eventTypes.find((type) => !this.#receives.includes(type));
    if (undeclared !== undefined)
      throw new TypeError(`cannot receive ${undeclared}; add it to the workflow's receives`);
    const checked = check.toOptions("options", options, ["timeout", "key"]);
    const timeout = check.optional(check.toDuration, "timeout", checked.timeout);
    const note = checked.key === undefined ? undefined : { tag: "key", val: toKey(checked.key) };
    const remaining = timeout === undefined ? undefined : countdown(timeout);
    const describe = () => ({ tag: "receive", val: { eventTypes, timeout: remaining?.() } });
    return this.#execution.open({ describe, decode: decodeSignal, note, isReceive: true });
  }

  /** @type {(entity: string, request: object) => Promise<unknown>} */
  call(entity, request) {
    const fields = ["type", "session", "json", "cancellable"];
    const { type, session, json, cancellable = true } = check.toOptions("request", request, fields);
    if (typeof cancellable !== "boolean") throw check.wrongType("cancellable", "a boolean", cancellable);
    const val = {
      entity: toName("entity", entity),
      eventType: toName("type", type),
      sessionId: check.optional(toName, "session", session),
      input: toDocument("json", json),
      cancellable,
    };
    /** @type {(outcome: Variant) => unknown} */
    const decode = (outcome) => {
      try {
        return decodeResult(outcome);
      } catch (error) {
        const text = `the reply to ${val.eventType} from ${val.entity} is not JSON: ${error}`;
        throw Object.assign(failed("bad-reply", text), { cause: error });
      }
    };
    return this.#execution.open({ describe: () => ({ tag: "call", val }), decode, isCall: true });
  }

  /** @param {unknown} status */
  setStatus(status) {
    this.#execution.setStatus(toDocument("status", status));
  }

  /** @param {unknown} value */
  reportProgress(value) {
    this.#execution.reportProgress(value);
  }

  /** @param {unknown} input */
  restart(input) {
    this.#execution.refuseInStep();
    return new Restart(toDocument("input", input, toStateJson));
  }
}

/** @param {object} options */
function toStepOptions(options) {
  const fields = ["giveUpAfter", "timeout", "maxAttempts", "cancellable", "args"];
  const { giveUpAfter, timeout, maxAttempts, cancellable = true, args } = check.toOptions("options", options, fields);
  if (args !== undefined && !Array.isArray(args)) throw check.wrongType("args", "an array", args);
  if (typeof cancellable !== "boolean") throw check.wrongType("cancellable", "a boolean", cancellable);
  const limits = toLimits(timeout, maxAttempts);
  return { giveUpAfter: check.optional(check.toDuration, "giveUpAfter", giveUpAfter), cancellable, args, limits };
}

/** @type {(duration: unknown, count: unknown) => import("./workflow/operation.js").Definition["limits"]} */
function toLimits(duration, count) {
  const timeout = check.optional(check.toDuration, "timeout", duration);
  if (timeout === 0n) throw new RangeError("a step's timeout must be at least 1 millisecond");
  const maxAttempts = check.optional(toCount, "maxAttempts", count);
  return timeout === undefined && maxAttempts === undefined ? undefined : { timeout, maxAttempts };
}

/** @type {(name: string, value: unknown) => number} */
function toCount(name, value) {
  return Number(check.toInteger(name, value, 1n, 2n ** 32n - 1n));
}

/** @type {(key: unknown) => string} */
function toKey(key) {
  const json = toInputJson("key", key);
  if (!json.startsWith("{")) throw check.wrongType("key", "an object with members of the signal's JSON", key);
  refuseOmittedMembers("key", key);
  return json;
}

/**
 * JSON omits such a member, and the receive would then take signals that are meant for another.
 * @type {(path: string, value: any) => void}
 */
function refuseOmittedMembers(path, value) {
  if (value === undefined || typeof value === "function") throw check.wrongType(path, "a JSON value", value);
  if (typeof value !== "object" || value === null || typeof value.toJSON === "function") return;
  const members = value instanceof Map ? value : Object.entries(value);
  for (const [name, member] of members) refuseOmittedMembers(`${path}.${name}`, member);
}

/** @type {(name: string, value: unknown) => string} */
function toName(name, value) {
  const text = check.toText(name, value);
  if (text.trim() === "") throw new TypeError(`${name} must not be blank`);
  return text;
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

/** @type {(document: Document | undefined) => any} */
function fromDocument(document) {
  if (document === undefined || document.body.length === 0) return undefined;
  const { contentType = "application/json" } = document;
  const isJson = contentType === "application/json" || JSON_CONTENT_TYPE.test(contentType);
  return isJson ? parseJson(document.body) : document.body;
}

/** @type {(outcome: Variant) => unknown} */
function decodeResult(outcome) {
  return fromDocument(outcome.val);
}

/** @type {(outcome: Variant) => Message | undefined} */
function decodeSignal({ tag, val }) {
  // @ts-expect-error: the constructor is not public.
  return tag === "received" ? new Message(val.message, val.payload) : undefined;
}

// `sprag build` runs each of these against a fake host, which asks for the one step and then returns its result. The
// engine loads a built-in such as `Array.from` on its first call, which every instance would otherwise repeat.
/** @type {WorkflowFunction[]} */
const WARM_UPS = [
  async (w) => ({ a: await w.step("b", () => ({ c: 1 })) }),
  async (w) => {
    const names = Array.from({ length: 1 }, (_, index) => `a${index}`);
    await Promise.all(names.map((name) => w.step(name, async () => ({ b: await true }))));
  },
];
const warmUps = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.warmUps;
for (const run of WARM_UPS) warmUps?.push(handler({ "": workflow(run) }).handle);

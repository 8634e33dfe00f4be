// Workflows: functions that continue across waits, crashes and deployments. workflow.d.ts documents this module.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

import * as check from "./arguments.js";
import { Message, WorkflowDefinition, failed, handler } from "./index.js";
import { parseJson, toInputJson, toStateJson } from "./json.js";
import { captureArguments } from "./workflow/arguments.js";
import { Cancelled, TimedOut } from "./workflow/errors.js";
import { handleTask } from "./workflow/instance.js";
import { Restart, toDocument } from "./workflow/results.js";

/** @import { Definition, Execution } from "./workflow/execution.js" */
/** @import { Document, Variant } from "./workflow/results.js" */
/** @import { Scope } from "./workflow/scope.js" */
/** @typedef {(w: WorkflowContext, message: Message) => unknown} WorkflowFunction */

export { Cancelled, TimedOut };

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

  /** @type {(readMessage: () => Message, fail: (error: unknown) => never) => unknown} */
  execute(readMessage, fail) {
    /** @type {(execution: Execution, message: Message, scope: Scope) => unknown} */
    const run = (execution, message, scope) =>
      this.#run.call(undefined, new WorkflowContext(execution, this.receives, scope), message);
    return handleTask(run, readMessage, fail);
  }
}

class WorkflowContext {
  #execution;
  #receives;
  #scope;

  /**
   * @param {Execution} execution
   * @param {string[]} receives
   * @param {Scope} scope The scope of its operations.
   */
  constructor(execution, receives, scope) {
    this.#execution = execution;
    this.#receives = receives;
    this.#scope = scope;
  }

  /** @type {(name: string, code: (key: string, ...args: any[]) => unknown, options?: object) => Promise<unknown>} */
  step(name, code, options) {
    const { giveUpAfter, cancellable, args, limits } =
      options === undefined ? DEFAULT_STEP_OPTIONS : toStepOptions(options);
    const val = { name: toName("name", name), giveUpAfter, cancellable };
    if (typeof code !== "function") throw check.wrongType("a step's code", "a function", code);
    const operation = { tag: "step", val };
    if (args === undefined) return this.#open({ operation, cancellable, decode: decodeResult, limits, code });
    const { encoded, copy } = captureArguments(args);
    const run = (/** @type {string} */ key) => code(key, ...copy());
    return this.#open({ operation, cancellable, decode: decodeResult, limits, code: run, encodedArguments: encoded });
  }

  /** @type {(milliseconds: number, options?: { cancellable?: unknown }) => Promise<void>} */
  sleep(milliseconds, options) {
    const operation = { tag: "sleep", val: check.toDuration("milliseconds", milliseconds) };
    const { cancellable } = check.toOptions("options", options ?? {}, ["cancellable"]);
    return this.#open({ operation, cancellable: toCancellable(cancellable) });
  }

  /** @type {(types: string | string[], options?: object) => Promise<Message | undefined>} */
  receive(types, options = {}) {
    const eventTypes = (Array.isArray(types) ? types : [types]).map((type) => check.toText("a signal's type", type));
    if (eventTypes.length === 0) throw new TypeError("receive needs at least one type");
    const undeclared = eventTypes.find((type) => !this.#receives.includes(type));
    if (undeclared !== undefined)
      throw new TypeError(`cannot receive ${undeclared}; add it to the workflow's receives`);
    const checked = check.toOptions("options", options, ["timeout", "key", "cancellable"]);
    const timeout = check.optional(check.toDuration, "timeout", checked.timeout);
    const key = checked.key === undefined ? undefined : toKey(checked.key);
    const operation = { tag: "receive", val: { eventTypes, timeout } };
    return this.#open({ operation, cancellable: toCancellable(checked.cancellable), decode: decodeSignal, key });
  }

  /** @type {(entity: string, request: object) => Promise<unknown>} */
  call(entity, request) {
    const fields = ["type", "session", "json", "cancellable", "args"];
    const { type, session, json, cancellable, args } = check.toOptions("request", request, fields);
    const encodedArguments = args === undefined ? undefined : captureArguments(toArguments(args)).encoded;
    const val = {
      entity: toName("entity", entity),
      eventType: toName("type", type),
      sessionId: check.optional(toName, "session", session),
      input: toDocument("json", json),
      cancellable: toCancellable(cancellable),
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
    return this.#open({ operation: { tag: "call", val }, cancellable: val.cancellable, decode, encodedArguments });
  }

  /** @type {(body: (w: WorkflowContext) => unknown, options?: object) => Promise<unknown>} */
  scope(body, options = {}) {
    if (typeof body !== "function") throw check.wrongType("a scope's body", "a function", body);
    const run = (/** @type {Scope} */ scope) => body(new WorkflowContext(this.#execution, this.#receives, scope));
    return this.#execution.openScope(this.#scope, run, toScopeOptions(options));
  }

  /** @type {(promises: Iterable<unknown>, options?: object) => Promise<unknown>} */
  wait(promises, options = {}) {
    if (typeof promises !== "object" || typeof promises?.[Symbol.iterator] !== "function") {
      throw check.wrongType("promises", "an array of promises", promises);
    }
    const list = [...promises];
    const checked = toScopeOptions(options);
    if (list.length === 0 && checked.timeout === undefined) throw new TypeError("wait needs a promise or a timeout");
    const uncalled = list.find((item) => typeof item === "function");
    if (uncalled) throw check.wrongType("an item of promises", "a promise", uncalled);
    return this.#execution.wait(this.#scope, list, checked);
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

  /** @param {Definition} definition */
  #open(definition) {
    return this.#execution.openOperation(this.#scope, definition);
  }
}

/** @type {(value: unknown) => boolean} */
function toCancellable(value = true) {
  if (typeof value !== "boolean") throw check.wrongType("cancellable", "a boolean", value);
  return value;
}

/** @type {(options: object) => import("./workflow/scope.js").ScopeOptions} */
function toScopeOptions(options) {
  const { timeout, cancellable } = check.toOptions("options", options, ["timeout", "cancellable"]);
  return { timeout: check.optional(check.toDuration, "timeout", timeout), cancellable: toCancellable(cancellable) };
}

/** @param {object} options */
function toStepOptions(options) {
  const fields = ["giveUpAfter", "timeout", "maxAttempts", "cancellable", "args"];
  const { giveUpAfter, timeout, maxAttempts, cancellable, args } = check.toOptions("options", options, fields);
  return {
    cancellable: toCancellable(cancellable),
    limits: toLimits(timeout, maxAttempts),
    giveUpAfter: check.optional(check.toDuration, "giveUpAfter", giveUpAfter),
    args: args === undefined ? undefined : toArguments(args),
  };
}

/** @type {(value: unknown) => unknown[]} */
function toArguments(value) {
  if (!Array.isArray(value)) throw check.wrongType("args", "an array", value);
  return value;
}

/** @type {(duration: unknown, count: unknown) => Definition["limits"]} */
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
for (const run of WARM_UPS) {
  const { handle } = handler({ "": workflow(run) });
  // The three tasks: the start, the step's try and its outcome.
  warmUps?.push(handle, handle, handle);
}

// Workflows: functions that continue across waits, crashes and deployments. workflow.d.ts documents this module.
//
// It checks the types of arguments, which only the language can see. The host checks their values.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

import * as check from "./arguments.js";
import { Message, WorkflowDefinition, failed, handler } from "./index.js";
import { parseJson, toInputJson, toStateJson } from "./json.js";
import { captureArguments } from "./workflow/arguments.js";
import { Cancelled, TimedOut } from "./workflow/errors.js";
import { Execution, findInstance } from "./workflow/execution.js";
import { refuseRaces } from "./workflow/races.js";
import { Restart, toDocument } from "./workflow/results.js";
import { getTaskSummary } from "./workflow/scheduler.js";

/** @import { Member, Scope } from "./workflow/execution.js" */
/** @import { Document, Variant } from "./workflow/results.js" */
/** @typedef {Record<string, unknown>} Options */
/** @typedef {(w: WorkflowContext, message: Message) => unknown} WorkflowFunction */

export { Cancelled, TimedOut };

export const CANCEL_WORKFLOW = "sprag.CancelWorkflow";

const JSON_CONTENT_TYPE = /^[^;]*[/+]json\s*(;|$)/i;

refuseRaces();

/** @type {(options: object | WorkflowFunction, run?: WorkflowFunction, ...extra: unknown[]) => WorkflowDefinition} */
export function workflow(options, run, ...extra) {
  check.noMoreArguments("workflow(options, run)", extra);
  if (typeof options === "function" && run === undefined)
    return workflow({}, /** @type {WorkflowFunction} */ (options));
  const { receives = [] } = check.toOptions("options", options, ["receives"]);
  if (!Array.isArray(receives)) throw check.wrongType("receives", "an array of event types", receives);
  if (typeof run !== "function") throw check.wrongType("the last argument of workflow()", "a function", run);
  const signals = new Set(receives.map((type) => check.toText("a type in receives", type)));
  for (const type of ["*", CANCEL_WORKFLOW]) {
    if (signals.has(type)) throw new TypeError(`receives cannot contain ${type}; list the types of the signals`);
  }
  return new Workflow([...signals], run);
}

/** @type {(eventType: string, ...extra: unknown[]) => import("./workflow.js").WorkflowProgress | undefined} */
export function workflowProgress(eventType, ...extra) {
  check.noMoreArguments("workflowProgress(eventType)", extra);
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
    const instance = findInstance();
    if (!instance) throw new Error("a workflow was called outside the test host; use TestHost.deliver()");
    const task = getTaskSummary();
    if (task.kind !== "start") {
      if (!instance.execution) throw new Error("the host has continued a workflow before its start");
      return instance.execution.continue(task);
    }
    const message = readMessage();
    const execution = new Execution(fail);
    const run = this.#run;
    instance.execution = execution;
    return execution.start(() => run(new WorkflowContext(execution, execution.root), message));
  }
}

class WorkflowContext {
  #execution;
  #scope;

  /**
   * @param {Execution} execution
   * @param {Scope} scope The scope of its operations.
   */
  constructor(execution, scope) {
    this.#execution = execution;
    this.#scope = scope;
  }

  /** @type {(name: string, code: (...args: any[]) => unknown, options?: object, ...extra: unknown[]) => Promise<any>} */
  step(name, code, options, ...extra) {
    if (extra.length > 0) check.noMoreArguments("w.step(name, code, options)", extra);
    const text = check.toText("name", name);
    if (typeof code !== "function") throw check.wrongType("a step's code", "a function", code);
    const member = { code, decode: decodeResult, promise: undefined, resolve: undefined, reject: undefined };
    if (options === undefined) return this.#execution.openStep(this.#scope, text, member);

    const checked = check.toOptions("options", options, [
      "giveUpAfter",
      "timeout",
      "maxAttempts",
      "cancellable",
      "args",
      "undo",
    ]);
    const giveUpAfter = check.optional(check.toDuration, "giveUpAfter", checked.giveUpAfter);
    const limits = {
      timeout: toTimeout(checked),
      maxAttempts: check.optional(toCount, "maxAttempts", checked.maxAttempts),
    };
    const captured = toArguments(checked);
    if (captured) member.code = (key) => code(key, ...captured.copy());
    const operation = { tag: "step", val: { name: text, giveUpAfter, cancellable: true } };
    const undo = toUndo(checked, captured);
    return this.#open(checked, { operation, arguments: captured?.encoded, limits }, { ...member, undo });
  }

  /** @type {(milliseconds: number, options?: object, ...extra: unknown[]) => Promise<void>} */
  sleep(milliseconds, options, ...extra) {
    check.noMoreArguments("w.sleep(milliseconds, options)", extra);
    const operation = { tag: "sleep", val: check.toDuration("milliseconds", milliseconds) };
    return this.#open(check.toOptions("options", options ?? {}, ["cancellable"]), { operation });
  }

  /** @type {(types: string | string[], options?: object, ...extra: unknown[]) => Promise<Message | undefined>} */
  receive(types, options = {}, ...extra) {
    check.noMoreArguments("w.receive(types, options)", extra);
    const eventTypes = (Array.isArray(types) ? types : [types]).map((type) => check.toText("a signal's type", type));
    const checked = check.toOptions("options", options, ["timeout", "key", "cancellable"]);
    const operation = { tag: "receive", val: { eventTypes, timeout: toTimeout(checked) } };
    const key = checked.key === undefined ? undefined : toKey(checked.key);
    return this.#open(checked, { operation, key }, { decode: decodeSignal });
  }

  /** @type {(entity: string, request: object, ...extra: unknown[]) => Promise<unknown>} */
  call(entity, request, ...extra) {
    check.noMoreArguments("w.call(entity, { type, session, json, cancellable, args, undo })", extra);
    const checked = check.toOptions("request", request, ["type", "session", "json", "cancellable", "args", "undo"]);
    const val = {
      entity: check.toText("entity", entity),
      eventType: check.toText("type", checked.type),
      sessionId: check.optional(check.toText, "session", checked.session),
      input: toDocument("json", checked.json),
      cancellable: true,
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
    const captured = toArguments(checked);
    const member = { decode, undo: toUndo(checked, captured) };
    return this.#open(checked, { operation: { tag: "call", val }, arguments: captured?.encoded }, member);
  }

  /** @type {(body: (w: WorkflowContext) => unknown, options?: object, ...extra: unknown[]) => Promise<unknown>} */
  scope(body, options = {}, ...extra) {
    check.noMoreArguments("w.scope(body, options)", extra);
    if (typeof body !== "function") throw check.wrongType("a scope's body", "a function", body);
    const checked = check.toOptions("options", options, ["timeout", "cancellable"]);
    const run = (/** @type {Scope} */ scope) => body(new WorkflowContext(this.#execution, scope));
    return this.#execution.openScope(this.#scope, run, toTimeout(checked), toCancellable(checked));
  }

  /** @type {(promises: Iterable<unknown>, options?: object, ...extra: unknown[]) => Promise<unknown>} */
  wait(promises, options = {}, ...extra) {
    check.noMoreArguments("w.wait(promises, options)", extra);
    if (typeof promises !== "object" || typeof promises?.[Symbol.iterator] !== "function") {
      throw check.wrongType("promises", "an array of promises", promises);
    }
    const list = [...promises];
    const checked = check.toOptions("options", options, ["timeout", "cancellable"]);
    const timeout = toTimeout(checked);
    if (list.length === 0 && timeout === undefined) throw new TypeError("wait needs a promise or a timeout");
    const uncalled = list.find((item) => typeof item === "function");
    if (uncalled) throw check.wrongType("an item of promises", "a promise", uncalled);
    return this.#execution.wait(this.#scope, list, timeout, toCancellable(checked));
  }

  /** @type {(...extra: unknown[]) => void} */
  dropUndos(...extra) {
    check.noMoreArguments("w.dropUndos()", extra);
    this.#execution.refuseInStep();
    host.addNote(this.#scope.id, "drop-undos");
  }

  /** @type {(status: unknown, ...extra: unknown[]) => void} */
  setStatus(status, ...extra) {
    check.noMoreArguments("w.setStatus(status)", extra);
    this.#execution.refuseInStep();
    host.addRequest({ tag: "set-status", val: toDocument("status", status) });
  }

  /** @type {(value: unknown, ...extra: unknown[]) => void} */
  reportProgress(value, ...extra) {
    check.noMoreArguments("w.reportProgress(value)", extra);
    if (!this.#execution.step) {
      throw failed("needs-step", "a workflow cannot report progress outside a step; use w.setStatus");
    }
    host.reportProgress(toDocument("progress", value ?? null));
  }

  /** @type {(input: unknown, ...extra: unknown[]) => Restart} */
  restart(input, ...extra) {
    check.noMoreArguments("w.restart(input)", extra);
    this.#execution.refuseInStep();
    return new Restart(toDocument("input", input, toStateJson));
  }

  /** @type {(options: Options, request: object, member?: Member) => Promise<any>} */
  #open(options, request, member) {
    return this.#execution.openOperation(this.#scope, toCancellable(options), request, member);
  }
}

/** @type {(options: Options) => boolean} */
function toCancellable({ cancellable = true }) {
  if (typeof cancellable !== "boolean") throw check.wrongType("cancellable", "a boolean", cancellable);
  return cancellable;
}

/** @param {Options} options */
function toTimeout({ timeout }) {
  return check.optional(check.toDuration, "timeout", timeout);
}

/** @param {Options} options */
function toArguments({ args }) {
  if (args === undefined) return undefined;
  if (!Array.isArray(args)) throw check.wrongType("args", "an array", args);
  return captureArguments(args);
}

/** @type {(options: Options, captured: ReturnType<typeof toArguments>) => Member["undo"]} */
function toUndo({ undo }, captured) {
  if (undo === undefined) return undefined;
  if (typeof undo !== "function") throw check.wrongType("undo", "a function", undo);
  return (key, result) => undo(key, result, ...(captured?.copy() ?? []));
}

/** @type {(name: string, value: unknown) => number} */
function toCount(name, value) {
  return Number(check.toInteger(name, value, 0n, 2n ** 32n - 1n));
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
  async (w, message) => {
    const names = Object.keys(message.json());
    for (const name of names) await w.step(name, () => ({ b: 1 }));
    return { c: 1 };
  },
  async (w) => {
    const names = Array.from({ length: 1 }, (_, index) => `a${index}`);
    await Promise.all(names.map((name) => w.step(name, async () => ({ b: await true }))));
  },
  async (w) => {
    const step = w.step("a", (_, value) => value, { args: [{ b: 1 }], maxAttempts: 2 });
    w.sleep(1);
    w.receive("c", { timeout: 1 });
    w.call("d", { type: "e", json: { f: 1 } });
    w.setStatus(await step);
  },
];
const warmUps = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.warmUps;
for (const run of WARM_UPS) {
  const { handle } = handler({ "": workflow(run) });
  // The three tasks: the start, the step's try and its outcome.
  warmUps?.push(handle, handle, handle);
}

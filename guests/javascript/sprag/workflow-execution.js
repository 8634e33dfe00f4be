// One execution of a workflow's function: reports its commands to the host, and follows the host's instructions.
//
// The host is called only when no promise job is queued. The function therefore sees one outcome at a time, none of its
// code runs during a step, and after `stop` it stays suspended.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.5";

import { Failure, explicitSuccess, failed, failureOf, log, transient } from "./index.js";
import { toJson, toStateJson } from "./json.js";
import { Operation } from "./workflow-operation.js";

/** @import { Completion, Definition, Variant } from "./workflow-operation.js" */

/**
 * @typedef {{ contentType?: string, body: Uint8Array }} Document
 *
 * @typedef {object} Scheduler
 * @property {() => boolean} [isIdle] Whether no promise job, timer or unhandled rejection is left.
 * @property {(callback: () => void) => void} whenIdle Waits until no promise job or timer without a delay is left.
 * @property {(callback: () => void) => void} afterJobs Waits until no promise job is left.
 * @property {() => unknown[]} takeUnhandledRejections Returns their errors, and forgets them.
 * @property {() => void} clearStep Drops the timers and HTTP requests that a step has left behind.
 */

/** @type {Scheduler} `sprag build` and the test host provide one. Other toolchains get the fallback. */
const scheduler = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.scheduler ?? {
  whenIdle: (callback) => void setTimeout(callback, 0),
  afterJobs: (callback) => void setTimeout(callback, 0),
  takeUnhandledRejections: () => [],
  clearStep() {},
};

// Waiting costs as much as the rest of a step, so an execution continues at once where there is nothing to wait for.
const isIdle = scheduler.isIdle ?? (() => false);

const encoder = new TextEncoder();

export class Cancelled extends Error {
  /** @param {string} reason */
  constructor(reason) {
    super(reason ? `the workflow was cancelled: ${reason}` : "the workflow was cancelled");
    this.name = "Cancelled";
    this.reason = reason;
  }
}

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

export class Execution {
  #nextId = 0;
  /** @type {Map<number, Operation>} The operations whose outcomes the host can still deliver. */
  #open = new Map();
  /** @type {Variant[]} The commands that the host has not seen yet. */
  #commands = [];
  /** @type {Map<Operation, unknown>} The errors of failed operations that the function has not awaited. */
  #earlyFailures = new Map();
  /** @type {Completion | undefined} */
  #completion;
  /** @type {{ misuse?: Failure } | undefined} Set while a step is running. */
  #step;
  /** @type {(result: Variant) => void} */
  #resolve = () => {};
  /** @type {(error: unknown) => void} */
  #reject = () => {};

  /**
   * Resolves to the result of `handle` when the host stops the function, and rejects with the function's error.
   * @type {(run: () => unknown) => Promise<Variant>}
   */
  start(run) {
    return new Promise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
      // An earlier run of a reused instance may have left some.
      scheduler.takeUnhandledRejections();
      this.#completion = complete(run, (completion) => (this.#completion = completion));
      this.#follow(this.#report());
    });
  }

  /** @type {(definition: Definition) => Promise<any>} */
  open(definition) {
    if (this.#step) throw this.misuseInStep();
    const operation = new Operation(this, this.#nextId++, definition);
    this.#sendOpening(operation);
    return /** @type {any} */ (operation);
  }

  /** @param {Operation} operation */
  abandon(operation) {
    if (!operation.definition.isCall) this.#open.delete(operation.id);
    this.#commands.push({ tag: "abandon", val: operation.id });
  }

  /** @param {Operation} operation */
  reopen(operation) {
    const unsent = this.#commands.findIndex(({ tag, val }) => tag === "abandon" && val === operation.id);
    if (unsent < 0) {
      this.#sendOpening(operation);
      return;
    }
    // For the host it stays open, so a step that is raced in a loop keeps its backoff and its deadline.
    this.#commands.splice(unsent, 1);
    this.#open.set(operation.id, operation);
  }

  /** @param {Operation} operation */
  observeFailure(operation) {
    this.#earlyFailures.delete(operation);
  }

  /** @param {Document | undefined} status */
  setStatus(status) {
    this.refuseInStep();
    this.#commands.push({ tag: "set-status", val: status });
  }

  refuseInStep() {
    const misuse = this.misuseInStep();
    if (misuse) throw misuse;
  }

  misuseInStep() {
    if (!this.#step) return undefined;
    const text = "a step cannot use w or await its operations; return from the step, and do that in the workflow";
    this.#step.misuse ??= failed("nested-operation", text);
    return this.#step.misuse;
  }

  /** @param {Operation} operation */
  #sendOpening(operation) {
    this.#open.set(operation.id, operation);
    this.#commands.push({ tag: "open", val: { id: operation.id, operation: operation.definition.describe() } });
  }

  /**
   * Returns a callback for the scheduler, in which an exception would not reach the host.
   * @type {(getInstruction: () => Variant) => () => void}
   */
  #followLater(getInstruction) {
    return () => {
      try {
        this.#follow(getInstruction());
      } catch (error) {
        this.#reject(error);
      }
    };
  }

  /**
   * Reports the commands when the function cannot continue. If that is now, returns the host's next instruction.
   * @returns {Variant | undefined}
   */
  #report() {
    if (isIdle()) return this.#sendCommands(this.#completion);
    scheduler.whenIdle(this.#followLater(() => this.#sendCommands(withUnhandledRejection(this.#completion))));
    return undefined;
  }

  /** @type {(completion: Completion | undefined) => Variant} */
  #sendCommands(completion) {
    const commands = this.#commands;
    this.#commands = [];
    if (completion) {
      commands.push({ tag: "end", val: endingOf(completion) });
      this.#warnOfIgnoredFailures();
    }
    return host.next(commands);
  }

  #warnOfIgnoredFailures() {
    if (this.#earlyFailures.size === 0) return;
    for (const error of this.#earlyFailures.values()) {
      log.warn(`the workflow ended without awaiting an operation that failed: ${error}`);
    }
  }

  /**
   * Follows the host's instructions until it stops the function, or until there is something to wait for.
   * @param {Variant | undefined} instruction
   */
  #follow(instruction) {
    while (instruction !== undefined) {
      const { tag, val } = instruction;
      if (tag === "stop") {
        this.#resolve({ tag: "done" });
        return;
      }
      if (tag === "run-step") {
        instruction = this.#runStep(val.id, val.key);
      } else {
        this.#resume(val.id, val.outcome);
        instruction = this.#report();
      }
    }
  }

  /** @type {(id: number, outcome: Variant) => void} */
  #resume(id, outcome) {
    const operation = this.#open.get(id);
    if (!operation) return;
    this.#open.delete(id);
    const completion = decodeOutcome(operation.definition, outcome);
    if ("error" in completion && !operation.isObserved && !(completion.error instanceof Cancelled)) {
      this.#earlyFailures.set(operation, completion.error);
      // The host then leaves a failed callee to an operator, and delivers the failure again later.
      if (outcome.tag === "failed") this.#commands.push({ tag: "abandon", val: id });
    }
    operation.settle(completion);
  }

  /**
   * If the step has ended at once, returns the host's next instruction.
   * @type {(id: number, key: string) => Variant | undefined}
   */
  #runStep(id, key) {
    const code = this.#open.get(id)?.definition.code;
    if (!code) throw new Error(`the host asked for step ${id}, which the workflow is not waiting for`);
    this.#step = {};
    const completion = complete(code, this.#endStepAfterJobs, key);
    if (completion === undefined) return undefined;
    if (isIdle()) return this.#endStep(completion);
    this.#endStepAfterJobs(completion);
    return undefined;
  }

  /** @param {Completion} completion */
  #endStepAfterJobs = (completion) => {
    const endStep = () => this.#endStep(withUnhandledRejection(completion) ?? completion);
    scheduler.afterJobs(this.#followLater(endStep));
  };

  /** @type {(completion: Completion) => Variant} */
  #endStep(completion) {
    const misuse = this.#step?.misuse;
    // Classifying an HTTP error needs the step's requests, so they are dropped afterwards.
    const result = stepResultOf(misuse ? { error: misuse } : completion);
    scheduler.clearStep();
    this.#step = undefined;
    return host.endStep(result);
  }
}

/** @type {(definition: Definition, outcome: Variant) => Completion} */
function decodeOutcome({ decode }, outcome) {
  if (outcome.tag === "failed") return { error: failed(outcome.val.kind, outcome.val.text) };
  if (outcome.tag === "cancelled") return { error: new Cancelled(outcome.val) };
  try {
    return { value: decode?.(outcome) };
  } catch (error) {
    return { error };
  }
}

/**
 * Returns how synchronous code has ended. For asynchronous code, it passes that to `callback` later.
 * @type {(code: (key: any) => any, callback: (completion: Completion) => void, key?: string) => Completion | undefined}
 */
function complete(code, callback, key) {
  try {
    const result = code(key);
    if (typeof result?.then !== "function") return completionOf(result);
    Promise.resolve(result).then(
      (value) => callback(completionOf(value)),
      (error) => callback({ error }),
    );
    return undefined;
  } catch (error) {
    return { error };
  }
}

/**
 * As in a plain handler, a failure counts whether it is thrown or returned.
 * @type {(value: unknown) => Completion}
 */
function completionOf(value) {
  return value instanceof Failure ? { error: value } : { value };
}

/**
 * An unhandled rejection fails code that has not failed by itself.
 * @type {(completion: Completion | undefined) => Completion | undefined}
 */
function withUnhandledRejection(completion) {
  const errors = scheduler.takeUnhandledRejections();
  if (errors.length === 0 || (completion && "error" in completion)) return completion;
  return { error: errors[0] };
}

/** @type {(error: unknown) => boolean} */
function isCancellation(error) {
  return error instanceof Cancelled || (error instanceof AggregateError && error.errors.some(isCancellation));
}

/**
 * Throws if the function has failed.
 * @type {(completion: Completion) => Variant}
 */
function endingOf(completion) {
  if ("error" in completion) {
    if (isCancellation(completion.error)) return { tag: "cancelled" };
    throw completion.error;
  }
  const { value } = completion;
  if (value instanceof Restart) return { tag: "restarted", val: value.input };
  const success = explicitSuccess(value);
  if (success?.tag === "discard") return { tag: "discarded", val: success.val };
  if (success) throw new TypeError("a workflow cannot return handoff(...); wait for a signal with w.receive instead");
  try {
    return { tag: "returned", val: toDocument("the workflow's result", value) };
  } catch (error) {
    throw badResult(error);
  }
}

/** @type {(error: unknown) => Failure} */
function badResult(error) {
  return Object.assign(failed("bad-result", error instanceof Error ? error.message : String(error)), { cause: error });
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

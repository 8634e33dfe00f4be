// One execution of a workflow's function: reports its commands to the host, and follows the host's instructions.
//
// The host is called only when no promise job is queued. The function therefore sees one outcome at a time, none of its
// code runs during a step, and after `stop` it stays suspended.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

import { log } from "../../index.js";
import { Cancelled } from "../../workflow/errors.js";
import {
  completionOf,
  decodeOutcome,
  describeFunctionError,
  endingOfValue,
  markSignal,
  withUnhandledRejection,
} from "../../workflow/results.js";
import { scheduler } from "../../workflow/scheduler.js";
import { beginTry, finishTry, nestedOperation, reportProgress } from "../../workflow/tries.js";
import { AWAITED, LOST, WaitNode } from "./attention.js";
import { CancellationRelay } from "./cancellation.js";
import { installCombinators } from "./combinators.js";
import { isCancellation } from "./errors.js";
import { hooks } from "./hooks.js";
import { Operation } from "./operation.js";
import { Preview } from "./preview.js";
import { NativePromise, setContinuation, withContext } from "./promises.js";
import { Report } from "./report.js";

/** @import { Failure } from "../../index.js" */
/** @import { Document } from "../../workflow/results.js" */
/** @import { Completion, Definition, Variant } from "./operation.js" */

installCombinators();

// Waiting costs as much as the rest of a step, so an execution continues at once where there is nothing to wait for.
const isIdle = scheduler.isIdle ?? (() => false);

const hasHooks = scheduler.promiseHooks !== undefined;
const LOSER_HAS_RECEIVED =
  "a receive that has lost a race took a signal, because the workflow waits for something that depends on it, " +
  "such as its slot in a queue; use the receive's timeout option in place of the race";

export class Execution {
  report = new Report();
  #nextId = 0;
  #hasReceived = false;
  /** @type {unknown} A cancellation that has ended code which nothing awaits. */
  #unhandledCancellation;
  /** @type {CancellationRelay | undefined} */
  #relay;
  /** @type {Generator<Variant, Variant[]> | undefined} Gives the instructions during a preview. */
  #preview;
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
    return new NativePromise((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
      // An earlier run of a reused instance may have left some.
      scheduler.takeUnhandledRejections();
      scheduler.clearLastRun?.();
      hooks.isActive = hasHooks;
      const context = { queues: this.report.queues, jobs: [] };
      this.#completion = withContext(context, () => complete(run, (completion) => (this.#completion = completion)));
      this.#createFollower(() => this.#reportWhenIdle())();
    });
  }

  /** @type {(definition: Definition) => Promise<any>} */
  open(definition) {
    if (this.#step) throw this.misuseInStep();
    const operation = new Operation(this, this.#nextId++, definition);
    this.report.add(operation);
    this.report.queues.add(operation, hooks.context);
    return /** @type {any} */ (operation);
  }

  /** @param {Operation} operation */
  observeFailure(operation) {
    this.#earlyFailures.delete(operation);
  }

  /** @param {Document | undefined} status */
  setStatus(status) {
    this.refuseInStep();
    this.report.commands.push({ tag: "set-status", val: status });
  }

  /** @param {unknown} value */
  reportProgress(value) {
    reportProgress(value, this.#step !== undefined);
  }

  refuseInStep() {
    const misuse = this.misuseInStep();
    if (misuse) throw misuse;
  }

  misuseInStep() {
    if (!this.#step) return undefined;
    this.#step.misuse ??= nestedOperation();
    return this.#step.misuse;
  }

  /**
   * Returns a callback that passes its exception to the host, which the scheduler would not do.
   * @type {(getInstruction: () => Variant | undefined) => () => void}
   */
  #createFollower(getInstruction) {
    return () => {
      try {
        this.#follow(getInstruction());
      } catch (error) {
        this.#fail(error);
      }
    };
  }

  /** @param {unknown} error */
  #fail(error) {
    hooks.isActive = false;
    this.#reject(describeFunctionError(error, this.#hasReceived));
  }

  /**
   * Reports the commands when the function cannot continue. If that is now, returns the host's next instruction.
   * @returns {Variant | undefined}
   */
  #reportWhenIdle() {
    if (isIdle()) return this.#sendCommands(this.#completion);
    scheduler.whenIdle(this.#createFollower(() => this.#sendCommands(this.#checkRejections())));
    return undefined;
  }

  /** A cancellation of background code does not end the function, which may be compensating. */
  #checkRejections() {
    const errors = scheduler.takeUnhandledRejections();
    if (errors.length === 0) return this.#completion;
    this.#unhandledCancellation ??= errors.find(isCancellation);
    for (const error of errors.filter(isCancellation)) this.#relay?.noteUnhandled(error);
    const failures = errors.filter((error) => !isCancellation(error));
    return withUnhandledRejection(this.#completion, failures);
  }

  /** @type {(completion: Completion | undefined) => Variant | undefined} */
  #sendCommands(completion) {
    const { report } = this;
    report.updateQueues();
    if (this.#preview) return followPreview(this.#preview);
    if (!completion && this.#relay?.raise()) return this.#reportWhenIdle();
    // The function awaits a promise that only the cancelled code would have resolved.
    if (this.#unhandledCancellation && report.isStalled()) completion ??= { error: this.#unhandledCancellation };
    if (completion) {
      report.abandonLosingSteps();
      const ending = endingOf(completion);
      if (report.commands.length > 0 && ending.tag !== "cancelled") this.#warnOfForgottenSteps();
      report.commands.push({ tag: "end", val: ending });
      this.#warnOfIgnoredFailures();
    } else {
      report.addAttention();
    }
    const { commands, notes } = report;
    report.commands = [];
    report.notes = [];
    return host.report(commands, notes);
  }

  /** The host does not begin a step that is opened together with the end. */
  #warnOfForgottenSteps() {
    const { commands, open } = this.report;
    const names = commands
      .filter(({ tag, val }) => tag === "open" && val.operation.tag === "step" && open.has(val.id))
      .map(({ val }) => val.operation.val.name);
    if (names.length === 0) return;
    log.warn(`the workflow ended before these steps ran: ${names.join(", ")}; is an await missing?`);
  }

  #warnOfIgnoredFailures() {
    if (this.#earlyFailures.size === 0) return;
    for (const [operation, error] of this.#earlyFailures) {
      const { tag, val } = operation.definition.describe();
      log.warn(`the workflow ended without awaiting the ${tag} ${val.name ?? val.eventType}, which failed: ${error}`);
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
        hooks.isActive = false;
        this.#resolve({ tag: "done" });
        return;
      }
      if (tag === "run-step") {
        instruction = this.#runStep(val.id, val.key);
        continue;
      }
      const preview = val.outcome.tag === "received" ? this.#beginPreview(val.id, val.outcome) : undefined;
      if (preview) {
        instruction = followPreview(preview);
      } else {
        this.#resume(val.id, val.outcome);
        instruction = this.#reportWhenIdle();
      }
    }
  }

  /**
   * Returns undefined if the signal is to be delivered.
   * @type {(id: number, signal: Variant) => Generator<Variant, Variant[]> | undefined}
   */
  #beginPreview(id, signal) {
    const receive = this.report.find(id);
    if (receive?.attention !== "contingent" || this.#preview) return undefined;
    const kind = host.getPreview();
    if (kind === undefined) return undefined;
    this.#preview = new Preview(this.report, signal, () => this.#completion !== undefined).run(receive, kind);
    return this.#preview;
  }

  /** @type {(id: number, outcome: Variant) => void} */
  #resume(id, outcome) {
    const operation = this.report.find(id);
    if (!operation) return;
    this.report.finish(operation);
    const completion = decodeOutcome(operation.definition.decode, outcome);
    if ("error" in completion) {
      if (!operation.isObserved && !(completion.error instanceof Cancelled)) {
        this.#earlyFailures.set(operation, completion.error);
      }
      if (completion.error instanceof Cancelled) {
        this.#relay ??= new CancellationRelay(this.report, completion.error);
        this.#relay.noteCancelled(operation, completion.error);
      }
      const isIdleLoser = operation.level === LOST && operation.attention === "idle" && !operation.isAbandoned;
      // The host then leaves a failed callee to an operator, and delivers the failure again later.
      if (outcome.tag === "failed" && (!operation.isObserved || isIdleLoser)) {
        this.report.commands.push({ tag: "abandon", val: id });
      }
    } else if (outcome.tag === "received") {
      this.#hasReceived = true;
      if (operation.attention === "contingent") {
        log.warn(LOSER_HAS_RECEIVED);
        this.report.continueLoser(operation);
      }
      markSignal(completion.value, id);
    }
    if (this.#relay) this.#relay.settle(operation, completion);
    else operation.settle(completion);
  }

  /**
   * If the step has ended at once, returns the host's next instruction.
   * @type {(id: number, key: string) => Variant | undefined}
   */
  #runStep(id, key) {
    const code = this.report.find(id)?.definition.code;
    if (!code) throw new Error(`the host asked for step ${id}, which the workflow is not waiting for`);
    this.#step = {};
    beginTry();
    hooks.isActive = false;
    const completion = complete(code, (late) => this.#createFollower(() => this.#endStepAfterJobs(late))(), key);
    return completion && this.#endStepAfterJobs(completion);
  }

  /**
   * If there is nothing to wait for, returns the host's next instruction.
   * @type {(completion: Completion) => Variant | undefined}
   */
  #endStepAfterJobs(completion) {
    if (isIdle()) return this.#endStep(completion);
    /** @param {unknown[]} errors */
    const endStep = (errors) =>
      this.#createFollower(() => this.#endStep(withUnhandledRejection(completion, errors) ?? completion))();
    if ("error" in completion) scheduler.afterJobs(() => endStep(scheduler.takeUnhandledRejections()));
    else scheduler.afterWork(endStep);
    return undefined;
  }

  /** @type {(completion: Completion) => Variant} */
  #endStep(completion) {
    const result = finishTry(completion, this.#step?.misuse);
    hooks.isActive = hasHooks;
    this.#step = undefined;
    return host.endStep(result);
  }
}

/** @type {(preview: Generator<Variant, Variant[]>) => Variant} */
function followPreview(preview) {
  const next = preview.next();
  return next.done ? host.report([], next.value) : next.value;
}

/**
 * Returns how synchronous code has ended. For asynchronous code, it passes that to `callback` later.
 * @type {(code: (key: any) => any, callback: (completion: Completion) => void, key?: string) => Completion | undefined}
 */
function complete(code, callback, key) {
  try {
    const result = code(key);
    if (typeof result?.then !== "function") return completionOf(result);
    const onFulfilled = (/** @type {unknown} */ value) => callback(completionOf(value));
    if (hooks.isActive) setContinuation(onFulfilled, new WaitNode(AWAITED));
    Promise.resolve(result).then(onFulfilled, (error) => callback({ error }));
    return undefined;
  } catch (error) {
    return { error };
  }
}

/**
 * Throws if the function has failed.
 * @type {(completion: Completion) => Variant}
 */
function endingOf(completion) {
  if ("value" in completion) return endingOfValue(completion.value);
  if (isCancellation(completion.error)) return { tag: "cancelled" };
  throw completion.error;
}

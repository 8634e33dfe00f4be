// One execution of a workflow's function. The host calls `handle` once for each task: the start, an outcome or a try.
//
// A task ends only when no promise job is queued. The function therefore sees one outcome at a time, and none of its
// code runs during a step.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

import { log } from "../index.js";
import { Cancelled } from "./errors.js";
import {
  completionOf,
  decodeOutcome,
  describeFunctionError,
  endingOfValue,
  markSignal,
  withUnhandledRejection,
} from "./results.js";
import { scheduler } from "./scheduler.js";
import { Scope, hasFailed, isCancelled } from "./scope.js";
import { beginTry, finishTry, keepResult, nestedOperation, reportProgress } from "./tries.js";

/** @import { Failure } from "../index.js" */
/** @import { Completion, Document, Variant } from "./results.js" */
/** @import { ScopeOptions } from "./scope.js" */

/**
 * @typedef {object} Definition A step, a sleep, a receive or a call.
 * @property {Variant} operation The host's `operation`.
 * @property {boolean} cancellable
 * @property {(outcome: Variant) => unknown} [decode] The value of a successful outcome.
 * @property {(key: string) => unknown} [code] A step's code.
 * @property {Uint8Array} [encodedArguments] A step's or a call's.
 * @property {{ timeout?: bigint, maxAttempts?: number }} [limits] A step's.
 * @property {string} [key] A receive's.
 *
 * @typedef {object} Member An open operation or scope.
 * @property {Scope} owner The scope through which it was opened.
 * @property {boolean} cancellable
 * @property {Definition} [definition] An operation's.
 * @property {Scope} [scope] A scope's.
 * @property {any} promise
 * @property {(value: unknown) => void} resolve
 * @property {(error: unknown) => void} reject
 */

const NativePromise = globalThis.Promise;
const DONE = Object.freeze({ tag: "done" });
/** @type {unknown[]} */
const NO_ERRORS = [];
const isIdle = scheduler.isIdle ?? (() => false);

export class Execution {
  /** Whether the function's code is running, as opposed to a step's or a plain handler's. */
  isInFunction = false;
  #fail;
  #root = new Scope(0, undefined, { cancellable: true });
  /** @type {Map<number, Member>} */
  #open = new Map();
  /** The open members that are not scopes. */
  #operationCount = 0;
  #nextId = 1;
  /** @type {Variant[]} */
  #requests = [];
  /** @type {Completion | undefined} Set when the function has returned or thrown. */
  #completion;
  /** @type {Variant | undefined} The host's `ending` for the value that the function has returned. */
  #ending;
  /** @type {Error | undefined} Fails the workflow, even if the function catches it. */
  #refusal;
  /** @type {WeakMap<Promise<unknown>, object>} The latest wait of each promise, so that a loop of waits warns once. */
  #latestWaits = new WeakMap();
  #promiseType = createPromiseType();
  #hasReceived = false;
  /** @type {{ misuse?: Failure } | undefined} Set while a step is running. */
  #step;

  /** @param {(error: unknown) => never} fail Throws the host's failure for an error. */
  constructor(fail) {
    this.#fail = fail;
  }

  /** @param {(scope: Scope) => unknown} run */
  start(run) {
    // An earlier run of a reused instance may have left some.
    scheduler.takeUnhandledRejections();
    scheduler.clearLastRun?.();
    this.isInFunction = true;
    complete(run, this.#root, (completion) => {
      this.#completion = "value" in completion ? completionOf(completion.value) : completion;
    });
    return this.#respondWhenBlocked(false);
  }

  /** @type {(id: number, outcome: Variant) => Promise<Variant>} */
  resume(id, outcome) {
    this.isInFunction = true;
    const member = this.#open.get(id);
    if (member) this.#deliver(id, member, outcome);
    return this.#respondWhenBlocked(id === this.#root.id);
  }

  /** @type {(id: number, key: string) => Variant | Promise<Variant>} */
  runStep(id, key) {
    const code = this.#open.get(id)?.definition?.code;
    if (!code) throw new Error(`the host asked for step ${id}, which is not open`);
    // They are the function's, and return when the host restores its memory.
    scheduler.takeUnhandledRejections();
    this.#step = {};
    this.#refuseAwaits();
    beginTry();
    let result;
    try {
      result = /** @type {any} */ (code(key));
      // This rejects if the step returns the promise of an open operation.
      if (typeof result?.then === "function") result = NativePromise.resolve(result);
    } catch (error) {
      return this.#endTryAfterWork({ error });
    }
    if (!(result instanceof NativePromise)) return this.#endTryAfterWork(completionOf(result));
    return result.then(
      (value) => this.#endTryAfterWork(completionOf(value)),
      (error) => this.#endTryAfterWork({ error }),
    );
  }

  /** @type {(owner: Scope, definition: Definition) => Promise<any>} */
  openOperation(owner, definition) {
    this.refuseInStep();
    const { operation, cancellable, encodedArguments, key, limits } = definition;
    const id = this.#nextId++;
    const member = { id, scope: owner.id, cancellable };
    this.#requests.push({ tag: "open", val: { member, operation, arguments: encodedArguments, key, limits } });
    this.#operationCount++;
    return this.#addMember(id, owner, cancellable, definition, undefined);
  }

  /** @type {(owner: Scope, body: (scope: Scope) => unknown, options: ScopeOptions) => Promise<any>} */
  openScope(owner, body, options) {
    this.refuseInStep();
    const { timeout, cancellable } = options;
    const scope = new Scope(this.#nextId++, owner, options);
    const member = { id: scope.id, scope: owner.id, cancellable };
    this.#requests.push({ tag: "open-scope", val: { member, timeout } });
    const promise = this.#addMember(scope.id, owner, cancellable, undefined, scope);
    complete(body, scope, (completion) => this.#close(scope, completion));
    return promise;
  }

  /** @type {(owner: Scope, values: unknown[], options: ScopeOptions) => Promise<any>} */
  wait(owner, values, { timeout, cancellable }) {
    this.refuseInStep();
    return new NativePromise((resolve, reject) => {
      const timerId = timeout === undefined ? undefined : this.#nextId;
      const wait = { hasEnded: false };
      const end = () => {
        wait.hasEnded = true;
        if (timerId !== undefined) this.#drop(timerId);
      };
      const onValue = (/** @type {unknown} */ value) => {
        end();
        resolve(value);
      };
      const operation = { tag: "sleep", val: timeout };
      const timers = timeout === undefined ? [] : [this.openOperation(owner, { operation, cancellable })];
      for (const value of [...values, ...timers]) {
        const promise = NativePromise.resolve(value);
        this.#latestWaits.set(promise, wait);
        promise.then(onValue, (error) => {
          if (wait.hasEnded && this.#latestWaits.get(promise) === wait && !(error instanceof Cancelled)) {
            log.warn(`a promise has failed after its wait had ended: ${error}`);
          }
          end();
          reject(error);
        });
      }
    });
  }

  /** @param {Document | undefined} status */
  setStatus(status) {
    this.refuseInStep();
    this.#requests.push({ tag: "set-status", val: status });
  }

  /** @param {unknown} value */
  reportProgress(value) {
    reportProgress(value, this.#step !== undefined);
  }

  refuseInStep() {
    if (this.#step) throw (this.#step.misuse ??= nestedOperation());
  }

  /**
   * Fails the workflow at the end of this task. Returns the error.
   * @param {Error} error
   */
  refuse(error) {
    this.#refusal ??= error;
    return error;
  }

  /** @type {(id: number, owner: Scope, cancellable: boolean, definition?: Definition, scope?: Scope) => Promise<any>} */
  #addMember(id, owner, cancellable, definition, scope) {
    const member = /** @type {Member} */ ({ owner, cancellable, definition, scope });
    /** @type {ConstructorParameters<PromiseConstructor>[0]} */
    const executor = (resolve, reject) => {
      member.resolve = resolve;
      member.reject = reject;
    };
    member.promise = Reflect.construct(NativePromise, [executor], this.#promiseType);
    this.#open.set(id, member);
    return member.promise;
  }

  /**
   * No outcome arrives during a step, so one that awaits an open operation would never end. The host undoes this change
   * with the step's others.
   */
  #refuseAwaits() {
    const execution = this;
    Object.assign(this.#promiseType.prototype, {
      // `await` calls `then` only on a promise whose constructor is not `Promise`.
      constructor: undefined,
      /** @param {any[]} callbacks */
      then(...callbacks) {
        if ([...execution.#open.values()].some(({ promise }) => promise === this)) execution.refuseInStep();
        return Reflect.apply(NativePromise.prototype.then, this, callbacks);
      },
    });
  }

  /** @param {number} id An operation that may have ended. */
  #drop(id) {
    if (!this.#open.delete(id)) return;
    this.#operationCount--;
    this.#requests.push({ tag: "drop", val: id });
  }

  /** @type {(scope: Scope, body: Completion) => void} */
  #close(scope, body) {
    scope.body = body;
    this.#requests.push({ tag: "close-scope", val: { id: scope.id, failed: hasFailed(body) } });
  }

  /** @type {(id: number, member: Member, outcome: Variant) => void} */
  #deliver(id, { owner, cancellable, definition, scope, promise, resolve, reject }, outcome) {
    this.#open.delete(id);
    if (!scope) this.#operationCount--;
    if (outcome.tag === "cancelled" && !scope) return reject(new Cancelled(outcome.val, "the operation"));
    const completion = scope ? scope.conclude(outcome) : decodeOutcome(definition?.decode, outcome);
    if ("value" in completion) {
      if (outcome.tag === "received") {
        this.#hasReceived = true;
        markSignal(completion.value, id);
      }
      return resolve(completion.value);
    }
    // The owner throws its late failure, so this promise needs no handler of its own.
    if ((scope || !cancellable) && owner.noteMemberError(completion.error)) promise.catch(() => {});
    reject(completion.error);
  }

  /**
   * Resolves to the result of `handle` when the function cannot continue.
   * @type {(isRootEmpty: boolean) => Promise<Variant>}
   */
  #respondWhenBlocked(isRootEmpty) {
    return new NativePromise((resolve) => {
      /** @param {unknown[]} rejections */
      const respond = (rejections) => {
        this.isInFunction = false;
        try {
          this.#respond(isRootEmpty, rejections);
          resolve(DONE);
        } catch (error) {
          // The scheduler would not pass an exception to the host.
          resolve(NativePromise.resolve().then(() => this.#fail(describeFunctionError(error, this.#hasReceived))));
        }
      };
      scheduler.whenBlocked(() => {
        // Until the function ends or is stuck, it may still handle a rejection.
        const isEnding = this.#root.body ? isRootEmpty : this.#completion !== undefined;
        if (isEnding || this.#isStuck()) scheduler.collectRejections(respond);
        else respond(NO_ERRORS);
      });
    });
  }

  /**
   * Submits the requests, or throws the error that fails the workflow.
   * @type {(isRootEmpty: boolean, rejections: unknown[]) => void}
   */
  #respond(isRootEmpty, rejections) {
    if (this.#refusal) throw this.#refusal;
    const root = this.#root;
    if (isRootEmpty) {
      this.#end(withUnhandledError(root.conclude(DONE), rejections));
    } else if (!root.body && this.#completion) {
      const body = withUnhandledError(this.#checkResult(this.#completion), rejections);
      if ("value" in body) this.#warnOfForgottenOperations();
      if (this.#open.size === 0) this.#end(body);
      else this.#close(root, body);
    } else if (this.#isStuck()) {
      // Without an error to explain it, the host reports that the function waits for nothing.
      const errors = withoutCancellations(rejections);
      if (errors.length > 0) throw errors[0];
    }
    const requests = this.#requests;
    this.#requests = [];
    host.submit(requests);
  }

  /** Whether no outcome can arrive: no operation is open, and no scope is about to settle. */
  #isStuck() {
    if (this.#operationCount > 0 || this.#completion) return false;
    return ![...this.#open.values()].some(({ scope }) => scope?.body);
  }

  /**
   * A value that a workflow cannot return counts as the function's error.
   * @type {(completion: Completion) => Completion}
   */
  #checkResult(completion) {
    try {
      if ("value" in completion) this.#ending = endingOfValue(completion.value);
      return completion;
    } catch (error) {
      return { error };
    }
  }

  /** @param {Completion} completion */
  #end(completion) {
    if ("error" in completion && !isCancelled(completion)) throw completion.error;
    this.#requests.push({ tag: "end", val: "value" in completion ? this.#ending : { tag: "cancelled" } });
  }

  /** The function's end cancels these before the host can begin them. */
  #warnOfForgottenOperations() {
    if (this.#open.size === 0) return;
    const names = [];
    for (const { tag, val } of this.#requests) {
      const member = tag === "open" ? this.#open.get(val.member.id) : undefined;
      if (!member?.cancellable || !member.owner.endsWithFunction) continue;
      const { operation } = val;
      if (operation.tag === "step") names.push(`step ${operation.val.name}`);
      if (operation.tag === "call") names.push(`call ${operation.val.eventType}`);
    }
    if (names.length > 0) log.warn(`the workflow ended before these ran: ${names.join(", ")}; is an await missing?`);
  }

  /**
   * Waits for the work that the step has started without `await`.
   * @type {(completion: Completion) => Variant | Promise<Variant>}
   */
  #endTryAfterWork(completion) {
    if (isIdle()) return this.#endTry(completion);
    /** @type {Promise<unknown[]>} */
    const rejections = new NativePromise((resolve) => {
      if ("error" in completion) scheduler.afterJobs(() => resolve(scheduler.takeUnhandledRejections()));
      else scheduler.afterWork(resolve, () => keepResult(completion));
    });
    return rejections.then((errors) => this.#endTry(withUnhandledRejection(completion, errors)));
  }

  /** @type {(completion: Completion) => Variant} */
  #endTry(completion) {
    const { tag, val } = finishTry(completion, this.#step?.misuse);
    this.#step = undefined;
    if (tag === "failed") throw val;
    host.setStepResult(val);
    return DONE;
  }
}

/** Gives an execution's promises a prototype of their own, which is empty outside a step. */
function createPromiseType() {
  function OperationPromise() {}
  OperationPromise.prototype = Object.create(NativePromise.prototype);
  return OperationPromise;
}

/** @type {(errors: unknown[]) => unknown[]} */
function withoutCancellations(errors) {
  return errors.filter((error) => !(error instanceof Cancelled));
}

/** @type {(completion: Completion, rejections: unknown[]) => Completion} */
function withUnhandledError(completion, rejections) {
  if (hasFailed(completion) || rejections.length === 0) return completion;
  const errors = withoutCancellations(rejections);
  return errors.length > 0 ? { error: errors[0] } : completion;
}

/**
 * Runs a body, and passes on how it has ended.
 * @type {(body: (scope: Scope) => unknown, scope: Scope, callback: (completion: Completion) => void) => void}
 */
function complete(body, scope, callback) {
  let result;
  try {
    result = NativePromise.resolve(body(scope));
  } catch (error) {
    result = NativePromise.reject(error);
  }
  result.then(
    (value) => callback({ value }),
    (error) => callback({ error }),
  );
}

// One execution of a workflow's function: the code and the promise of each open operation. The host has everything else.
//
// It calls `handle` once for each task: the start, an outcome or a try. A task ends only when no promise job is queued.
// The function therefore sees one outcome at a time, and none of its code runs during a step.

// @ts-expect-error: the host provides this module.
import * as host from "sprag:handler/workflow@0.1.7";

import { Failure, log } from "../index.js";
import { Cancelled, TimedOut } from "./errors.js";
import { completionOf, decodeOutcome, describeFunctionError, endingOfValue, markSignal } from "./results.js";
import { getTaskSummary, isIdle, openStep, returnJson, scheduler } from "./scheduler.js";
import { DONE, nestedOperation, runTry } from "./tries.js";

/** @import { Completion, Variant } from "./results.js" */

/**
 * @typedef {object} Scope The values and errors from which a scope's result follows.
 * @property {number} id
 * @property {bigint} [timeout]
 * @property {Completion} [body] How its body has ended.
 * @property {Completion} [lateFailure] The first failure of a shielded operation or a scope after that.
 * @property {boolean} [hasEnded]
 *
 * @typedef {object} Member An open operation or scope.
 * @property {Scope} [owner] The scope that its late failure fails. Only shielded operations and scopes have one.
 * @property {(key: string) => unknown} [code] A step's.
 * @property {(key: string, result: unknown) => unknown} [undo]
 * @property {(outcome: Variant) => unknown} [decode] The value of an operation's successful outcome.
 * @property {Scope} [scope] A scope's.
 * @property {any} [promise]
 * @property {any} [resolve]
 * @property {any} [reject]
 */

const NativePromise = globalThis.Promise;
/** @type {unknown[]} */
const NO_ERRORS = [];

/** @type {{ execution?: Execution }} */
const component = { execution: undefined };
/** @type {() => typeof component | undefined} */
export const findInstance = scheduler.findInstance ?? (() => component);

const runLaterTask = () => component.execution?.continue(getTaskSummary());

function OperationPromise() {}
OperationPromise.prototype = Object.create(NativePromise.prototype, {
  // No outcome arrives during a step, so one that awaits an open operation would never end. `await`, `then` and
  // `Promise.resolve` all read this property.
  constructor: {
    get() {
      const execution = findInstance()?.execution;
      if (execution?.step) execution.refuseAwait(this);
      return NativePromise;
    },
  },
});

/** @type {Pick<Member, "resolve" | "reject">} Gets the next promise's functions, which saves a closure for each. */
let settled;
/** @type {ConstructorParameters<PromiseConstructor>} */
const CAPTURE = [
  (resolve, reject) => {
    settled.resolve = resolve;
    settled.reject = reject;
  },
];

export class Execution {
  /** Whether the function's code is running, as opposed to a step's or a plain handler's. */
  isInFunction = false;
  /** @type {{ misuse?: Failure } | undefined} Set in a try. The host undoes that with the try's other changes. */
  step;
  /** @type {Error | undefined} Fails the workflow, even if the function catches it. */
  refusal;
  /** @type {Scope} */
  root = { id: 0 };
  #fail;
  /** @type {Map<number, Member>} */
  #open = new Map();
  #lastId = 0;
  /** @type {Completion | undefined} Set when the function has returned or thrown. */
  #completion;
  /** @type {Variant | string | undefined} For the value that the function has returned. */
  #ending;
  /** @type {WeakMap<Promise<unknown>, object> | undefined} The latest wait of each promise, so that a loop warns once. */
  #latestWaits;
  #hasReceived = false;

  /** @param {(error: unknown) => never} fail Throws the host's failure for an error. */
  constructor(fail) {
    this.#fail = fail;
  }

  /** @param {() => unknown} run */
  start(run) {
    // Top-level code may have left some.
    scheduler.forgetRejections();
    scheduler.continueWith?.(runLaterTask);
    this.isInFunction = true;
    complete(run, (completion) => {
      this.#completion = "value" in completion ? completionOf(completion.value) : completion;
    });
    return scheduler.thenWhenBlocked(this.#endTask);
  }

  /** @type {(task: { kind: string, id: number, text: string }) => Variant | Promise<Variant>} */
  continue({ kind, id, text }) {
    const member = this.#open.get(id);
    if (kind === "run-step") {
      const code = member?.undo ? selectCode(member) : member?.code;
      if (!code) throw new Error(`the host asked for step ${id}, which is not open`);
      return runTry(code, text, (this.step = {}));
    }
    this.isInFunction = true;
    if (member) {
      this.#open.delete(id);
      if (kind !== "returned" || !member.decode || !resolveWithJson(member, text)) this.#deliver(id, member);
    } else if (id === this.root.id) {
      this.root.hasEnded = true;
    }
    return scheduler.thenWhenBlocked(this.#endTask);
  }

  /** @type {(owner: Scope, name: string, member: Member) => Promise<any>} For a step without options. */
  openStep(owner, name, member) {
    if (this.step) this.refuseInStep();
    openStep(++this.#lastId, owner.id, name);
    return this.#add(member);
  }

  /**
   * `request` is the host's `operation-request` without its `member`.
   * @type {(owner: Scope, cancellable: boolean, request: object, member?: Member) => Promise<any>}
   */
  openOperation(owner, cancellable, request, member = {}) {
    this.refuseInStep();
    const val = { member: { id: ++this.#lastId, scope: owner.id, cancellable }, ...request };
    host.addRequest({ tag: "open", val });
    if (member.undo) host.addNote(this.#lastId, "has-undo");
    if (!cancellable) member.owner = owner;
    return this.#add(member);
  }

  /** @type {(owner: Scope, body: (scope: Scope) => unknown, timeout: bigint | undefined, cancellable: boolean) => any} */
  openScope(owner, body, timeout, cancellable) {
    this.refuseInStep();
    /** @type {Scope} */
    const scope = { id: ++this.#lastId, timeout };
    host.addRequest({ tag: "open-scope", val: { member: { id: scope.id, scope: owner.id, cancellable }, timeout } });
    const promise = this.#add({ owner, scope });
    complete(
      () => body(scope),
      (completion) => close(scope, completion),
    );
    if (this.#lastId > scope.id) host.addNote(scope.id, "body-has-opened");
    return promise;
  }

  /** @type {(owner: Scope, values: unknown[], timeout: bigint | undefined, cancellable: boolean) => Promise<any>} */
  wait(owner, values, timeout, cancellable) {
    this.refuseInStep();
    const latestWaits = (this.#latestWaits ??= new WeakMap());
    const operation = { tag: "sleep", val: timeout };
    const timers = timeout === undefined ? [] : [this.openOperation(owner, cancellable, { operation })];
    const timerId = this.#lastId;
    return new NativePromise((resolve, reject) => {
      const wait = { hasEnded: false };
      const end = () => {
        if (!wait.hasEnded) host.addNote(owner.id, "wait-ended");
        wait.hasEnded = true;
        if (timers.length > 0 && this.#open.delete(timerId)) host.addRequest({ tag: "drop", val: timerId });
      };
      for (const item of [...values, ...timers]) {
        const promise = NativePromise.resolve(item);
        const onValue = (/** @type {unknown} */ value) => {
          end();
          // With a timeout, only that gives undefined.
          resolve(value === undefined && timers.length > 0 && item !== timers[0] ? true : value);
        };
        latestWaits.set(promise, wait);
        promise.then(onValue, (error) => {
          if (wait.hasEnded && latestWaits.get(promise) === wait && !(error instanceof Cancelled)) {
            log.warn(`a promise has failed after its wait had ended: ${error}`);
          }
          end();
          reject(error);
        });
      }
    });
  }

  refuseInStep() {
    if (this.step) throw (this.step.misuse ??= nestedOperation());
  }

  /** @param {Promise<unknown>} awaited */
  refuseAwait(awaited) {
    for (const { promise } of this.#open.values()) if (promise === awaited) this.refuseInStep();
  }

  /** @param {Member} member It gets the latest id. */
  #add(member) {
    this.#open.set(this.#lastId, (settled = member));
    return (member.promise = Reflect.construct(NativePromise, CAPTURE, OperationPromise));
  }

  /** @type {(id: number, member: Member) => void} */
  #deliver(id, { owner, decode, scope, promise, resolve, reject }) {
    const { outcome } = host.getTask().val;
    // A replay can get here if the host tries the journal without one of its outcomes.
    if (scope && !scope.body) this.#raise(new Error(`the host has ended scope ${id}, whose body is still running`));
    const completion = scope ? conclude(scope, outcome) : decodeOutcome(decode, outcome, id);
    if ("value" in completion) {
      if (outcome.tag === "received") {
        this.#hasReceived = true;
        markSignal(completion.value, id);
      }
      return resolve(completion.value);
    }
    if (owner?.body && !owner.hasEnded && !owner.lateFailure && isLateFailure(completion.error)) {
      owner.lateFailure = completion;
      host.addNote(owner.id, "scope-failed");
      // The owner throws this error, so the promise needs no handler of its own.
      promise.catch(() => {});
    }
    reject(completion.error);
  }

  /** @type {() => Variant | Promise<Variant>} Gives the result of `handle`. */
  #endTask = () => {
    this.isInFunction = false;
    if (this.refusal) return this.#raise(this.refusal);
    // Until the function ends or is stuck, it may still handle a rejection.
    if (!this.root.hasEnded && (!this.#completion || this.root.body)) return DONE;
    if (isIdle()) return this.#end(NO_ERRORS);
    return new NativePromise(scheduler.collectRejections).then((errors) => this.#end(errors));
  };

  /**
   * Follows the end of the function's body, and the outcome of the workflow's scope.
   * @type {(rejections: unknown[]) => Variant}
   */
  #end(rejections) {
    const { root } = this;
    const unhandled = rejections.length === 0 ? -1 : rejections.findIndex((error) => !(error instanceof Cancelled));
    let result = root.lateFailure ?? root.body ?? (this.#completion && this.#checkResult(this.#completion));
    if (unhandled >= 0 && !(result && hasFailed(result))) result = { error: rejections[unhandled] };
    // Without an error to explain it, the host reports that the function is stuck.
    if (!result) return DONE;
    root.body = result;
    if ("value" in result) {
      if (typeof this.#ending === "string") returnJson(this.#ending);
      else host.addRequest({ tag: "end", val: this.#ending });
    } else if (!hasFailed(result)) {
      host.addRequest({ tag: "end", val: { tag: "cancelled" } });
    } else if (root.hasEnded) {
      this.#raise(result.error);
    } else {
      close(root, result);
    }
    return DONE;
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

  /** @type {(error: unknown) => never} */
  #raise(error) {
    return this.#fail(describeFunctionError(error, this.#hasReceived));
  }
}

/**
 * The code of an operation that has an undo: that undo if the host asks for it, and otherwise the step's own.
 * @type {(member: Member) => Member["code"]}
 */
function selectCode({ code, undo, decode }) {
  const request = host.getUndo();
  if (!request) return code;
  return async (key) => {
    const value = await undo?.(key, decode?.({ tag: "returned", val: request.value }));
    // Nothing reads the value, so it need not be JSON.
    return value instanceof Failure ? value : undefined;
  };
}

/**
 * Returns false if the text is invalid. `#deliver` then reports that.
 * @type {(member: Member, text: string) => boolean}
 */
function resolveWithJson(member, text) {
  try {
    member.resolve(text === "" ? undefined : JSON.parse(text));
    return true;
  } catch {
    return false;
  }
}

/** @type {(completion: Completion) => boolean} */
const hasFailed = (completion) => "error" in completion && !(completion.error instanceof Cancelled);

/** @param {unknown} error */
const isLateFailure = (error) => !(error instanceof Cancelled || error instanceof TimedOut);

/** @type {(scope: Scope, body: Completion) => void} */
function close(scope, body) {
  scope.body = body;
  if ("error" in body) host.addNote(scope.id, "scope-failed");
  host.addRequest({ tag: "close-scope", val: { id: scope.id, failed: hasFailed(body) } });
}

/**
 * How a scope ends, once nothing in it is open.
 * @type {(scope: Scope, outcome: Variant) => Completion}
 */
function conclude(scope, outcome) {
  scope.hasEnded = true;
  const completion = /** @type {Completion} */ (scope.lateFailure ?? scope.body);
  if (outcome.tag !== "elapsed" || "value" in completion || hasFailed(completion)) return completion;
  return { error: new TimedOut(`the scope timed out after ${scope.timeout} ms`) };
}

/**
 * Runs a body, and passes on how it has ended.
 * @type {(body: () => unknown, callback: (completion: Completion) => void) => void}
 */
function complete(body, callback) {
  let result;
  try {
    result = NativePromise.resolve(body());
  } catch (error) {
    result = NativePromise.reject(error);
  }
  result.then(
    (value) => callback({ value }),
    (error) => callback({ error }),
  );
}

// One run of a handler: its input and its uncommitted effects.

import { AsyncLocalStorage } from "node:async_hooks";

/** @import { Delivery, HostOptions, RunResult, Timer } from "./index.js" */
/** @import { Instance } from "./workflow-instance.js" */
/** @typedef {Pick<Run, "published" | "timers" | "writes" | "expiries" | "outputBytes">} Effects */

export const DEFAULT_LIMITS = {
  body: 1 << 20,
  outgoing: 1000,
  outgoingBytes: 16 << 20,
  httpRequests: 32,
  httpBytes: 4 << 20,
};

/** The longest time to live or timer delay. */
export const MAX_MILLIS = 3650 * 86_400_000;

/** @type {AsyncLocalStorage<Run>} */
const storage = new AsyncLocalStorage();
/** @type {AsyncLocalStorage<Run>} The run whose stub is being called. */
const stubbing = new AsyncLocalStorage();

export class Run {
  /** @type {Map<string, Uint8Array | undefined>} */
  writes = new Map();
  /** @type {RunResult["published"]} */
  published = [];
  /** @type {RunResult["statements"]} */
  statements = [];
  /** @type {RunResult["requests"]} */
  requests = [];
  /** @type {RunResult["logs"]} */
  logs = [];
  /** @type {Map<string, number>} The expiry times of written keys. */
  expiries = new Map();
  /** @type {Timer[]} All pending timers, with this run's changes. */
  timers = [];
  /** @type {Map<string | undefined, number>} The test host's hop counts, by the ids of timers' messages. */
  timerHops = new Map();
  /** Published messages and timers so far. */
  messages = 0;
  outputBytes = 0;
  isCommitted = false;
  /** @type {string | undefined} Fails the run, whatever the handler returns. */
  exceededLimit;
  /** @type {string | undefined} Fails a run that would have succeeded. */
  deniedDestination;
  /** @type {{ kind: string, text: string } | undefined} The first exceeded limit, or else the first refusal. */
  refusal;
  /** @type {Map<number, Effects>} The effects at the start of each open transaction or savepoint. */
  marks = new Map();
  /** @type {Instance | undefined} Set in a workflow's function or step. */
  instance;
  /** @type {(eventType: string) => object | undefined} Looks up a workflow in the run's session. */
  getProgress = () => undefined;
  /** As in a component's event loop. The `pg` driver sets and reads it. */
  turn = { origin: 0 };
  /**
   * Set while the callbacks of the run's dropped timers are tried. The clocks are `skipped` milliseconds ahead.
   * @type {{ effect?: string, skipped: number } | undefined}
   */
  trial;
  /** @type {unknown[]} */
  testErrors = [];

  /**
   * @param {HostOptions} options
   * @param {Map<string, Uint8Array>} state
   * @param {Delivery & { eventType: string }} message
   */
  constructor(options, state, message) {
    this.options = options;
    this.limits = { ...DEFAULT_LIMITS, ...options.limits };
    this.state = state;
    this.message = message;
  }

  /** @returns {Run | undefined} */
  static active() {
    const run = storage.getStore();
    // A step's code runs in the asynchronous context of its workflow's function.
    return run?.instance?.stepRun ?? run;
  }

  /** The run that the calling code belongs to, unless that code is one of the test's stubs. */
  static isolated() {
    const run = Run.active();
    return run === stubbing.getStore() ? undefined : run;
  }

  static current() {
    const run = Run.active();
    if (!run) throw new Error("the host was called outside a handler; run this code through TestHost.deliver()");
    return run;
  }

  /** Whether this is the run of a workflow's function, which must be deterministic. */
  get isOutsideStep() {
    return this.instance?.run === this;
  }

  /**
   * Fails a workflow's function, even if it catches the error. Does nothing in a step or a plain handler.
   * @param {string} action
   */
  refuseOutsideStep(action, advice = "move that code into a step") {
    if (!this.instance || !this.isOutsideStep) return;
    const text = `a workflow cannot ${action} outside a step; ${advice}`;
    this.instance.problem ??= { kind: "needs-step", text };
    throw new Error(text);
  }

  /** @param {string} action */
  refuseInDroppedTimer(action) {
    if (!this.trial) return;
    this.trial.effect ??= action;
    throw new Error(`a timer cannot ${action} after the handler has returned`);
  }

  /** @type {(kind: string, name: string, text: string) => void} */
  refuse(kind, name, text) {
    /** @param {string} pattern */
    const matches = (pattern) => (pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : name === pattern);
    if (this.options.ignoreRefusals?.some(matches)) return;
    if (!this.refusal || (isLimit(kind) && !isLimit(this.refusal.kind))) this.refusal = { kind, text };
  }

  /**
   * Keeps a stub's exception, such as a failed assertion, which the handler would turn into its own failure.
   * @type {<T>(stub: () => T) => T}
   */
  callStub(stub) {
    try {
      return stubbing.run(this, stub);
    } catch (error) {
      return this.failTest(error);
    }
  }

  /**
   * Throws the error, and makes `deliver` reject with it even if the handler catches it.
   * @type {(error: unknown) => never}
   */
  failTest(error) {
    this.testErrors.push(error);
    throw error;
  }

  /**
   * The result as a test sees it. `runs` are all the runs that the delivery caused.
   * @type {(result: import("./values.js").Variant, runs: Run[]) => RunResult}
   */
  static summarize({ tag, val }, runs) {
    const details = tag === "discard" ? { reason: val } : { ...val };
    if (details.retryAfter !== undefined) details.retryAfter = Number(details.retryAfter);
    if (details.expectedBy !== undefined) details.expectedBy = new Date(Number(details.expectedBy));
    const committed = runs.filter((run) => run.isCommitted);
    return {
      result: tag,
      ...details,
      published: committed.flatMap((run) => run.published),
      statements: committed.flatMap((run) => run.statements),
      requests: runs.flatMap((run) => run.requests),
      logs: runs.flatMap((run) => run.logs),
    };
  }

  /** @type {(handle: () => any) => Promise<import("./values.js").Variant>} */
  async execute(handle) {
    const result = await storage
      .run(this, async () => handle())
      .catch((failure) => {
        if (!failure?.tag) throw failure;
        return failure;
      });
    // As in a component, promise callbacks that are already queued still belong to the run.
    await new Promise(nextTurn);
    if (this.testErrors.length > 0) throw this.testErrors[0];
    if (this.exceededLimit) return { tag: "failed", val: { kind: "output-limit", text: this.exceededLimit } };
    if (this.refusal) return { tag: "failed", val: { ...this.refusal } };
    if (this.deniedDestination && result.tag !== "dead-letter") {
      return { tag: "failed", val: { kind: "publish-not-allowed", text: this.deniedDestination } };
    }
    if (result.tag === "failed") result.val.kind = result.val.kind.trim() || "component-error";
    return result;
  }
}

/** @param {string} kind */
const isLimit = (kind) => kind.endsWith("-too-much");

// Kept here because a test may mock the timers.
const nextTurn = setImmediate;

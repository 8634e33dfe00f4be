// What the host stores about a workflow, and how commands, outcomes and messages change it.

import { createHash } from "node:crypto";

import { MAX_MILLIS } from "../../testing/run.js";
import { Content } from "../../testing/values.js";
import { isCancellable, isIdle, isInterruptible, nameOf } from "./workflow-agenda.js";

/** @import { Call, DeadSignal, StepTry } from "../../testing/index.js" */
/** @import { Run } from "../../testing/run.js" */
/** @import { Variant } from "../../testing/values.js" */
/** @import { Arrival, Due, OpenOperation } from "./workflow-agenda.js" */

/**
 * @typedef {{ kind: string, text: string }} Problem
 * @typedef {{ contentType?: string, body: Uint8Array }} Document
 * @typedef {{ commands: Variant[], notes: Variant[] }} Report
 *
 * @typedef {object} Entry The start or an outcome.
 * @property {number} at
 * @property {Due} [due] The operation and its outcome.
 * @property {string} [commands] How the function responded. Absent until it has.
 * @property {string} [preview] Set if the function gets this signal only as a preview.
 * @property {boolean} [defersSteps] The outcome is a failure that has made the function stop awaiting a step.
 */

const MAX_STATUS = 64 << 10;
const MAX_OPEN = 1000;
const MAX_OPERATIONS = 20_000;
const MAX_SIGNALS = 20_000;
const MAX_SIGNAL_BYTES = 256 << 20;
const FIRST_RETRY = 1000;
const LONGEST_RETRY = 30_000;

/** @type {(notes: Variant[]) => Map<number, string>} The arguments of steps and the keys of receives, as JSON. */
export function inputsOf(notes) {
  const inputs = notes.filter(({ tag }) => tag === "arguments" || tag === "key");
  return new Map(inputs.map(({ val: [id, input] }) => [id, Buffer.from(input).toString()]));
}

/** @type {(report: Report) => Map<number, OpenOperation["attention"]>} Of the operations that it opens or changes. */
export function attentionOf({ commands, notes }) {
  const opened = commands.filter(({ tag }) => tag === "open").map(({ val }) => [val.id, "awaited"]);
  const changed = notes.filter(({ tag }) => tag === "attention").map(({ val }) => val);
  return new Map([...opened, ...changed]);
}

/** @type {(report: Report) => string} The part of a report that a replay must repeat. */
export function describeCommands({ commands, notes }) {
  const inputs = inputsOf(notes);
  const texts = [];
  for (const { tag, val } of commands) {
    if (tag === "open") {
      const input = inputs.has(val.id) ? ` with ${inputs.get(val.id)}` : "";
      texts.push(`${nameOf(val.operation)} (${val.id})${input}`);
    }
    if (tag === "abandon") texts.push(`abandon (${val})`);
    if (tag === "end") texts.push("the end");
  }
  return texts.join(", ") || "nothing";
}

export class WorkflowRecord {
  /** @type {"unstarted" | "running" | "completed" | "cancelled" | "failed"} */
  phase = "unstarted";
  /** @type {Problem | undefined} A running workflow with a problem waits for a resubmission. */
  problem;
  /** Whether its cancellation has met a failure of the function. */
  isInterrupted = false;
  /** @type {DeadSignal[]} */
  deadLetters = [];
  /** @type {Document | undefined} */
  status;
  /** @type {Document | undefined} */
  output;
  /** @type {any} The start message, as `handle` gets it. */
  raw;
  /** @type {Entry[]} */
  journal = [];
  /** @type {Map<number, OpenOperation>} */
  operations = new Map();
  /** @type {Map<number, Due>} The steps that have begun, in order. One with an outcome only awaits its delivery. */
  begun = new Map();
  /** @type {(Arrival & { outcome: Variant })[]} */
  signals = [];
  /** @type {Arrival & { outcome: Variant, isRaised: boolean } | undefined} */
  cancellation;
  clock = 0;
  /** @type {StepTry[]} */
  tries = [];
  /** @type {Call[]} */
  calls = [];
  /** @type {Run[]} The runs of its finished steps. */
  commits = [];
  /** @type {WorkflowRecord | undefined} The record that this one replaces, unless its start fails. */
  previous;
  hasAcceptedStart = false;
  #arrivals = 0;
  #openings = 0;
  /** @type {Map<number, number>} By id, because an operation that is opened again keeps its deadline. */
  #deadlines = new Map();

  /**
   * @param {Run["message"]} message
   * @param {string} seed Differs for each start of a workflow.
   */
  constructor(message, seed) {
    this.message = message;
    this.seed = seed;
  }

  get canContinue() {
    return this.phase === "running" && !this.problem;
  }

  /** The begun steps whose tries have not ended. */
  get running() {
    return [...this.begun.values()].filter(({ outcome }) => !outcome);
  }

  /** The outcome of a cancellation that the function has not seen yet. */
  get pendingCancellation() {
    return this.cancellation?.isRaised === false ? this.cancellation.outcome : undefined;
  }

  /** @type {(at: number) => Arrival} */
  arrive(at) {
    return { at, order: this.#arrivals++ };
  }

  /** @type {(text: string) => Buffer} Bytes that are the same in every replay. */
  derive(text) {
    return createHash("sha256").update(`${this.seed}/${text}`).digest();
  }

  /** @type {(raw: object, now: number) => void} */
  begin(raw, now) {
    this.phase = "running";
    this.raw = raw;
    this.clock = now;
    this.journal = [{ at: now }];
    this.#openings = 0;
    this.#deadlines.clear();
  }

  /** @type {(reason: string, now: number) => void} */
  cancel(reason, now) {
    this.cancellation = { ...this.arrive(now), outcome: { tag: "cancelled", val: reason }, isRaised: false };
    this.#cancelCalls();
  }

  raiseCancellation() {
    if (this.cancellation?.isRaised !== false) return;
    this.cancellation.isRaised = true;
    for (const open of this.operations.values()) {
      const isIdleWait = open.attention === "idle" && ["sleep", "receive"].includes(open.operation.tag);
      if (open.operation.tag === "step") open.isCancelled ||= isCancellable(open);
      else open.isCancelled ||= isInterruptible(open) && !isIdleWait;
    }
  }

  /**
   * Returns false if the signal has become a dead letter, because too many of its type are kept.
   * @type {(signal: Variant, now: number) => boolean}
   */
  keep(signal, now) {
    const { eventType, body } = signal.val.message;
    const kept = this.signals.map(({ outcome }) => outcome.val.message).filter((it) => it.eventType === eventType);
    const bytes = kept.reduce((sum, message) => sum + message.body.length, body.length);
    const fits = kept.length < MAX_SIGNALS && bytes <= MAX_SIGNAL_BYTES;
    if (fits) this.signals.push({ ...this.arrive(now), outcome: signal });
    else this.deadLetter(signal, "workflow-limit");
    return fits;
  }

  /** @type {(signal: Variant, reason: string) => void} */
  deadLetter(signal, reason) {
    const { eventType, messageId, body } = signal.val.message;
    this.signals = this.signals.filter(({ outcome }) => outcome !== signal);
    this.deadLetters.push(Object.assign(new Content(body), { eventType, messageId, reason }));
  }

  /**
   * The reason why the host would refuse these commands, which respond to the outcome of the operation `endedId`.
   * @type {(commands: Variant[], endedId?: number) => Problem | undefined}
   */
  check(commands, endedId) {
    const awaited = new Set(this.#awaited().map(({ id }) => id));
    if (endedId !== undefined) awaited.delete(endedId);
    const invalid = (/** @type {string} */ text) => ({ kind: "workflow-invalid", text });
    const limit = (/** @type {string} */ text) => ({ kind: "workflow-limit", text });
    for (const { tag, val } of commands) {
      if (tag === "end") return undefined;
      if (tag === "abandon") awaited.delete(val);
      if (tag === "set-status" && val?.body.length > MAX_STATUS) {
        return limit(`the status has ${val.body.length} bytes; the limit is ${MAX_STATUS}`);
      }
      if (tag !== "open") continue;
      const { operation } = val;
      const name = nameOf(operation);
      if (Buffer.byteLength(name) > 500 || /\p{Cc}/u.test(name)) {
        return invalid("an operation's name has control characters, or more than 500 bytes");
      }
      const delay = operation.tag === "sleep" ? operation.val : (operation.val.timeout ?? operation.val.giveUpAfter);
      if (delay > MAX_MILLIS) return invalid(`\`${name}\` cannot wait for more than 3650 days`);
      awaited.add(val.id);
    }
    if (awaited.size === 0) {
      return invalid("the function waits for something that is not a step, a sleep, a receive or a call");
    }
    if (awaited.size > MAX_OPEN) {
      return limit(`at most ${MAX_OPEN} operations can be open at a time; start them in groups`);
    }
    // A workflow that has failed at the limit needs room for its compensation.
    const maxOperations = this.cancellation ? 2 * MAX_OPERATIONS : MAX_OPERATIONS;
    if (this.#openings + commands.filter(({ tag }) => tag === "open").length > maxOperations) {
      return limit(
        `a journal holds at most ${MAX_OPERATIONS} operations; restart the workflow before it has that many`,
      );
    }
    return undefined;
  }

  /**
   * Ends an operation. The function's response follows with `apply`.
   * @type {(due: Due, outcome: Variant) => void}
   */
  finish(due, outcome) {
    const { open, at } = due;
    this.operations.delete(open.id);
    this.begun.delete(open.id);
    this.signals = this.signals.filter((signal) => signal.outcome !== outcome);
    this.clock = Math.max(this.clock, at);
    this.journal.push({ at: this.clock, due: { ...due, outcome } });
  }

  /**
   * Follows checked commands. Returns the function's ending, which the caller has to apply.
   * @type {(report: Report, sendCall: (open: OpenOperation) => void) => Variant | undefined}
   */
  apply(report, sendCall) {
    const { commands, notes } = report;
    const inputs = inputsOf(notes);
    const entry = this.journal[this.journal.length - 1];
    entry.commands = describeCommands(report);
    entry.defersSteps = entry.due?.outcome?.tag === "failed" && this.#stopsAwaitingStep(report);
    this.hasAcceptedStart = true;
    const limits = new Map(notes.filter(({ tag }) => tag === "limits").map(({ val }) => val));
    const opened = this.arrive(this.clock);
    for (const { tag, val } of commands) {
      if (tag === "end") return val;
      if (tag === "set-status") this.status = val;
      if (tag === "abandon") this.#abandon(val);
      if (tag !== "open") continue;
      this.#openings += 1;
      const abandoned = this.operations.get(val.id);
      if (abandoned) {
        abandoned.isAbandoned = false;
        continue;
      }
      /** @type {OpenOperation} */
      const open = { ...val, name: nameOf(val.operation), opened, tries: 0, attention: "awaited" };
      open.input = inputs.get(open.id);
      open.maxAttempts = limits.get(open.id)?.maxAttempts;
      const delay = open.operation.tag === "sleep" ? open.operation.val : open.operation.val.timeout;
      if (delay !== undefined) {
        open.deadline = this.#deadlines.get(open.id) ?? this.clock + Number(delay);
        this.#deadlines.set(open.id, open.deadline);
      }
      this.operations.set(open.id, open);
      if (open.operation.tag !== "call") continue;
      if (!open.operation.val.cancellable || !this.pendingCancellation) sendCall(open);
    }
    this.applyAttention(report, entry);
    return undefined;
  }

  /**
   * The journal does not hold attention, so a replay applies it again.
   * @type {(report: Report, entry: Entry) => void}
   */
  applyAttention(report, { defersSteps }) {
    for (const [id, attention] of attentionOf(report)) {
      const open = this.operations.get(id);
      if (!open) continue;
      const isNew = report.commands.some(({ tag, val }) => tag === "open" && val.id === id);
      if (isNew || open.attention === "awaited") open.isDeferred = defersSteps && isCancellable(open);
      open.isDeferred &&= attention !== "awaited";
      open.attention = attention;
    }
  }

  /**
   * Whether a response to a step's failure cannot be a compensation for the running steps, and so need not follow them.
   * @type {(failed: OpenOperation, report: Report) => boolean}
   */
  toleratesFailure(failed, report) {
    const actions = report.commands.filter(({ tag, val }) => tag !== "set-status" && val !== failed.id);
    if (actions.at(-1)?.tag === "end" || this.check(actions, failed.id)) return false;
    if (actions.length === 0) return true;
    const attentions = new Map(this.#awaited().map(({ id, attention }) => [id, attention]));
    for (const [id, attention] of attentionOf(report)) attentions.set(id, attention);
    for (const { tag, val } of actions) if (tag === "abandon") attentions.delete(val);
    attentions.delete(failed.id);
    // A function that awaits no operation waits for its background code.
    const foremost = [...attentions.values()].includes("awaited") ? "awaited" : "background";
    return this.running.every(({ open }) => open.isAbandoned || attentions.get(open.id) === foremost);
  }

  /** @param {Report} report */
  #stopsAwaitingStep(report) {
    const changes = attentionOf(report);
    const steps = this.#awaited().filter(
      ({ operation, attention }) => operation.tag === "step" && attention === "awaited",
    );
    return steps.some(({ id }) => (changes.get(id) ?? "awaited") !== "awaited");
  }

  /** @type {(ending: Variant, now: number) => void} */
  end({ tag, val }, now) {
    if (tag === "cancelled" || tag === "discarded") this.#cancelCalls();
    this.operations.clear();
    this.begun.clear();
    if (tag === "restarted") {
      this.seed += "/restart";
      if (this.cancellation?.isRaised) this.cancellation = undefined;
      this.isInterrupted &&= this.cancellation !== undefined;
      this.begin({ ...this.raw, contentType: val?.contentType, body: val?.body ?? new Uint8Array() }, now);
      return;
    }
    for (const { outcome } of this.signals.splice(0)) this.deadLetter(outcome, "not-received");
    if (tag === "returned") {
      this.phase = "completed";
      this.output = val;
    } else if (tag === "discarded") {
      this.phase = "failed";
      this.problem = { kind: "discarded", text: val };
    } else {
      this.phase = "cancelled";
      this.problem = { kind: "cancelled", text: this.cancellation?.outcome.val ?? "" };
    }
  }

  /**
   * Schedules the next try of a step. Returns the step's problem instead if its time or its tries are used up.
   * @type {(open: OpenOperation, error: { text: string, retryAfter?: bigint }, now: number) => Problem | undefined}
   */
  retry(open, { text, retryAfter = 0n }, now) {
    open.firstTryAt ??= now;
    const deadline = open.firstTryAt + Number(open.operation.val.giveUpAfter ?? Infinity);
    const isLast = now >= deadline || open.tries + 1 >= (open.maxAttempts ?? Infinity);
    if (isLast) return { kind: "gave-up", text: `${open.name}: gave up at try ${open.tries + 1}: ${text}` };
    const backoff = Math.min(FIRST_RETRY * 2 ** open.tries, LONGEST_RETRY);
    open.tries += 1;
    open.retryAt = Math.min(now + Math.max(backoff, Number(retryAfter)), deadline);
    return undefined;
  }

  /**
   * Forgets a begun step's try. An abandoned step is tried again only if the function opens it again.
   * @param {OpenOperation} open
   */
  dropTry(open) {
    this.begun.delete(open.id);
    if (open.isAbandoned) this.operations.delete(open.id);
  }

  /**
   * Aborts the tries of cancellable steps that are abandoned once these commands apply.
   * @param {Variant[]} commands
   */
  abortLosers(commands) {
    for (const { open } of this.running) {
      const isAbandoned = open.isAbandoned || commands.some(({ tag, val }) => tag === "abandon" && val === open.id);
      if (isAbandoned && isCancellable(open)) this.dropTry(open);
    }
  }

  /** The result of `get-progress`. */
  progress() {
    return {
      phase: this.phase === "running" && this.problem ? "failed" : this.phase,
      status: this.status,
      output: this.output,
      problem: this.problem,
      waitingFor: this.#awaited()
        .filter((open) => !isIdle(this, open) || open.operation.tag === "step")
        .map(({ name }) => name),
    };
  }

  #awaited() {
    return [...this.operations.values()].filter((open) => !open.isAbandoned).sort((a, b) => a.id - b.id);
  }

  /** @param {number} id */
  #abandon(id) {
    const open = this.operations.get(id);
    if (open && (open.call || this.begun.has(id))) open.isAbandoned = true;
    else this.operations.delete(id);
  }

  #cancelCalls() {
    for (const open of this.operations.values()) {
      if (!open.call || open.answer || !open.operation.val.cancellable) continue;
      open.isCancelled = true;
      open.call.cancelled = true;
    }
  }
}

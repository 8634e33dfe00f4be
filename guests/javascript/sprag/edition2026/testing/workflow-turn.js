// One execution of a workflow's function: replays the journal, delivers the outcomes that are due, and tries at most
// one step. The fake cannot block in `report`, so it stops the function wherever the host would wait.

import { needsPreview, nextDue, outcomeToOffer, stepsToBegin } from "./workflow-agenda.js";
import { describeCommands } from "./workflow-record.js";

/** @import { StepTry } from "../../testing/index.js" */
/** @import { Run } from "../../testing/run.js" */
/** @import { Variant } from "../../testing/values.js" */
/** @import { Due, OpenOperation } from "./workflow-agenda.js" */
/** @import { Entry, Problem, Report, WorkflowRecord } from "./workflow-record.js" */
/** @import { Host } from "./workflows.js" */

/** @typedef {Generator<Variant, void, any>} Instructions Yields each instruction, and gets the SDK's response. */

/**
 * @typedef {object} Trial A replay that changes nothing.
 * @property {Entry[]} journal
 * @property {boolean} fits Whether the function has repeated the journal without an error.
 * @property {Report} [response] Its response to the last entry that it has got.
 * @property {Variant} [failure]
 */

const STOP = { tag: "stop" };

/** @type {(failure: Variant) => Problem} */
export function problemOf({ tag, val }) {
  return { kind: val.kind ?? val.reason ?? tag, text: val.text };
}

export class Turn {
  /** @type {Run | undefined} Set while a step is running. */
  stepRun;
  /** @type {Run[]} The function's run, and the step's if there was one. */
  runs;
  /** @type {Problem | undefined} Fails the function, whatever it returns. */
  problem;
  /** @type {Due | undefined} The operation whose outcome the function has not accepted yet. */
  offered;
  /** Whether the workflow needs another turn now. */
  hasMore = false;
  /** @type {{ data?: string, signal?: number }} Set by `describe-error`. */
  errorDetails = {};
  /** @type {string | undefined} The result of `error-data`. */
  errorData;
  /** @type {string | undefined} The result of `get-preview`. */
  preview;
  /** Whether the turn has ended before it passed on the offered signal. */
  needsPreview = false;
  /** @type {unknown[]} Set by `report-progress`. */
  progress = [];
  /** Whether the function has ended, but the end has to wait for running steps. */
  isEnding = false;
  /** @type {Due | undefined} Set if the turn only tries this step. */
  #onlyStep;
  /** @type {Trial | undefined} */
  #trial;
  #host;
  #record;
  #sendCall;
  /** @type {Instructions | undefined} */
  #instructions;
  #isReplaying = false;
  /** @type {Variant | undefined} Set if the function discards its start message, which then leaves nothing behind. */
  #discard;
  #draws = 0;
  #now;

  /**
   * @param {Host} host
   * @param {WorkflowRecord} record
   * @param {(open: OpenOperation, run: Run) => void} sendCall
   */
  constructor(host, record, sendCall) {
    this.#host = host;
    this.#record = record;
    this.#sendCall = sendCall;
    this.#now = Number(host.options.now);
    this.run = host.createRun(record.message);
    this.run.turn = this;
    // The function has its own clock.
    this.run.options = Object.create(host.options);
    this.runs = [this.run];
  }

  /** @type {() => Promise<Variant>} */
  async execute() {
    const [start] = this.#record.journal;
    this.#setClock(start.at);
    this.#isReplaying = start.commands !== undefined;
    const result = await this.run.execute(() => this.#host.handler.handle(structuredClone(this.#record.raw)));
    if (this.#isReplaying && !this.#trial)
      throw this.#misfit(`the function failed: ${this.problem?.text ?? result.val?.text}`);
    return this.problem ? { tag: "failed", val: this.problem } : (this.#discard ?? result);
  }

  /**
   * Tries a begun step of a function that has ended or failed on the journal's last entry.
   * @param {Due} due
   */
  async finishTry(due) {
    this.#onlyStep = due;
    await this.execute();
  }

  /** @type {(journal: Entry[]) => Promise<Trial>} */
  async replay(journal) {
    this.#trial = { journal, fits: false };
    const result = await this.execute();
    return { ...this.#trial, failure: result.tag === "done" ? undefined : result };
  }

  /**
   * The fake of `report` and of `end-step`.
   * @type {(response: Report | Variant) => Variant}
   */
  instruct(response) {
    if (this.problem) return STOP;
    this.#instructions ??= this.#drive(/** @type {Report} */ (response));
    // A replay gets its own copy, as the function may change a message.
    return structuredClone(this.#instructions.next(response).value ?? STOP);
  }

  /** @type {() => Buffer} The function's next 32 random bytes. */
  draw() {
    return this.#record.derive(`random/${this.#draws++}`);
  }

  /** @type {(due: Due) => Variant} */
  #resume({ open, outcome }) {
    this.errorData = outcome?.val?.data;
    return { tag: "resume", val: { id: open.id, outcome } };
  }

  /** @type {(first: Report) => Instructions} */
  *#drive(first) {
    const record = this.#record;
    for (const entry of (this.#trial ?? record).journal) {
      if (this.#onlyStep && entry.commands === undefined) break;
      this.#setClock(entry.at);
      this.#isReplaying = entry.commands !== undefined;
      this.preview = entry.preview;
      if (!this.#replayed(entry, entry.due ? yield this.#resume(entry.due) : first)) return;
    }
    if (this.#trial) {
      this.#trial.fits = true;
      return;
    }
    if (this.#onlyStep) return yield* this.#tryStep(this.#onlyStep);
    for (let due = nextDue(record); due && due.at <= this.#now; due = nextDue(record)) {
      if (needsPreview(record, due)) {
        this.offered = due;
        this.needsPreview = true;
        this.hasMore = true;
        return;
      }
      if (!due.outcome) due.at = this.#now;
      const outcome = outcomeToOffer(record, due);
      if (!outcome) {
        for (const step of stepsToBegin(record, this.#now)) record.begun.set(step.open.id, step);
        yield* this.#tryStep(due);
        this.hasMore = true;
        return;
      }
      this.#setClock(Math.max(record.clock, due.at));
      // A step's result is recorded whatever the function does with it.
      if (record.begun.has(due.open.id) && outcome.tag === "returned") record.finish(due, outcome);
      else this.offered = { ...due, outcome };
      if (!this.#accept(yield this.#resume({ ...due, outcome }))) return;
    }
  }

  /**
   * Compares the function's response with the recorded one, or accepts it if there is none. False ends the turn.
   * @type {(entry: Entry, report: Report) => boolean}
   */
  #replayed(entry, report) {
    const recorded = entry.commands;
    const actual = describeCommands(report);
    if (this.#trial) {
      this.#trial.response = report;
      return recorded === undefined || actual === recorded;
    }
    if (recorded === undefined) return this.#accept(report);
    if (actual !== recorded) this.run.failTest(this.#misfit(`expected ${recorded}, but got ${actual}`));
    this.#record.applyAttention(report, entry);
    this.#isReplaying = false;
    return true;
  }

  /** @param {string} difference */
  #misfit(difference) {
    const advice = "Code outside steps must do the same in every replay, in which no step runs";
    return new Error(
      `the replay of ${this.#record.message.eventType} does not fit its journal: ${difference}. ${advice}`,
    );
  }

  /**
   * Records the offered outcome and the function's response. False ends the turn.
   * @type {(report: Report) => boolean}
   */
  #accept(report) {
    const { commands } = report;
    const record = this.#record;
    this.problem = record.check(commands, this.offered?.open.id);
    if (this.problem) return false;
    const last = commands.at(-1);
    if (!record.hasAcceptedStart && last?.tag === "end" && last.val.tag === "discarded") {
      this.#discard = { tag: "discard", val: last.val.val };
      return false;
    }
    if (last?.tag === "end") {
      record.abortLosers(commands);
      this.isEnding = record.running.length > 0;
      if (this.isEnding) return false;
    }
    if (this.offered?.outcome?.tag === "cancelled") {
      const { attention, isAbandoned } = this.offered.open;
      const hasActed = commands.some(({ tag }) => tag !== "set-status");
      if (hasActed || (attention === "awaited" && !isAbandoned)) record.raiseCancellation();
    }
    if (this.offered?.outcome) record.finish(this.offered, this.offered.outcome);
    this.offered = undefined;
    const ending = record.apply(report, (open) => this.#sendCall(open, this.run));
    if (!ending) return true;
    record.end(ending, this.#now);
    this.hasMore = ending.tag === "restarted";
    return false;
  }

  /**
   * A later turn delivers the outcome, after a replay.
   * @type {(due: Due) => Instructions}
   */
  *#tryStep(due) {
    const { open } = due;
    const record = this.#record;
    const key = record.derive(`step/${open.id}`).toString("hex", 0, 16);
    const attempt = open.tries + 1;
    const run = this.#host.createRun({ ...record.message, eventId: key, attempt, deliveryCount: attempt });
    run.turn = this;
    run.testErrors = this.run.testErrors;
    this.runs.push(run);
    this.stepRun = run;
    const result = yield { tag: "run-step", val: { id: open.id, key } };
    this.stepRun = undefined;
    const { data } = this.errorDetails;
    this.errorDetails = {};

    const failure = failureOfStep(run, result);
    /** @type {StepTry} */
    const stepTry = { name: open.operation.val.name, key, attempt, at: new Date(this.#now), result: "crashed" };
    if (this.progress.length > 0) stepTry.progress = this.progress;
    record.tries.push(stepTry);
    if (this.#host.options.crashSteps && !open.hasCrashed) {
      open.hasCrashed = true;
      return;
    }
    if (!failure) {
      stepTry.result = "done";
      this.#host.commit(run);
      record.commits.push(run);
      record.begun.set(open.id, { ...due, outcome: result });
      return;
    }
    Object.assign(stepTry, { result: failure.tag, text: failure.val.text });
    const problem =
      failure.tag === "transient" ? record.retry(open, failure.val, this.#now) : { ...problemOf(failure), data };
    if (problem) record.begun.set(open.id, { ...due, outcome: { tag: "failed", val: problem } });
    else record.dropTry(open);
  }

  /** @param {number} at */
  #setClock(at) {
    this.run.options.now = new Date(at);
  }
}

/** @type {(run: Run, result: Variant) => Variant | undefined} */
function failureOfStep(run, { tag, val }) {
  const failed = (/** @type {string} */ kind, /** @type {string} */ text) => ({ tag: "failed", val: { kind, text } });
  if (run.exceededLimit) return failed("output-limit", run.exceededLimit);
  const refused = run.failureOfRefusal(tag === "failed" ? val.tag : tag);
  if (refused) return refused;
  if (tag === "failed") return val;
  if (run.deniedDestination) return failed("component-error", run.deniedDestination);
  if (val?.body.length > run.limits.body) {
    return failed("output-limit", `its result has ${val.body.length} bytes; the limit is ${run.limits.body}`);
  }
  return undefined;
}

// One execution of a workflow's function: replays the journal, delivers the outcomes that are due, and tries at most
// one step. The fake cannot block in `next`, so it stops the function wherever the host would wait.

import { nextDue } from "./workflow-agenda.js";
import { describeCommands } from "./workflow-record.js";

/** @import { StepTry } from "./index.js" */
/** @import { Run } from "./run.js" */
/** @import { Variant } from "./values.js" */
/** @import { Due, OpenOperation } from "./workflow-agenda.js" */
/** @import { Problem, WorkflowRecord } from "./workflow-record.js" */
/** @import { Host } from "./workflows.js" */

/** @typedef {Generator<Variant, void, any>} Instructions Yields each instruction, and gets the SDK's response. */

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
    if (this.#isReplaying) throw this.#misfit(`the function failed: ${this.problem?.text ?? result.val?.text}`);
    return this.problem ? { tag: "failed", val: this.problem } : (this.#discard ?? result);
  }

  /**
   * The fake of `next` and of `end-step`.
   * @type {(response: Variant[] | Variant) => Variant}
   */
  instruct(response) {
    if (this.problem) return STOP;
    this.#instructions ??= this.#drive(/** @type {Variant[]} */ (response));
    // A replay gets its own copy, as the function may change a message.
    return structuredClone(this.#instructions.next(response).value ?? STOP);
  }

  /** @type {() => Buffer} The function's next 32 random bytes. */
  draw() {
    return this.#record.derive(`random/${this.#draws++}`);
  }

  /** @type {(commands: Variant[]) => Instructions} */
  *#drive(commands) {
    const record = this.#record;
    const [start, ...outcomes] = record.journal;
    if (!this.#replayed(start.commands, commands)) return;
    for (const entry of outcomes) {
      this.#setClock(entry.at);
      this.#isReplaying = entry.commands !== undefined;
      if (!this.#replayed(entry.commands, yield { tag: "resume", val: entry.resumption })) return;
    }
    for (let due = nextDue(record); due && due.at <= this.#now; due = nextDue(record)) {
      let outcome = due.outcome;
      if (!outcome) {
        due.at = this.#now;
        outcome = yield* this.#tryStep(due);
      }
      if (!outcome) {
        this.hasMore = true;
        return;
      }
      this.offered = { ...due, outcome };
      this.#setClock(Math.max(record.clock, due.at));
      if (!this.#accept(yield { tag: "resume", val: { id: due.open.id, outcome } })) return;
      if (!due.outcome) {
        this.hasMore = true;
        return;
      }
    }
  }

  /**
   * Compares the function's response with the recorded one, or accepts it if there is none. False ends the turn.
   * @type {(recorded: string | undefined, commands: Variant[]) => boolean}
   */
  #replayed(recorded, commands) {
    if (recorded === undefined) return this.#accept(commands);
    const actual = describeCommands(commands);
    if (actual !== recorded) this.run.failTest(this.#misfit(`expected ${recorded}, but got ${actual}`));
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
   * @type {(commands: Variant[]) => boolean}
   */
  #accept(commands) {
    const record = this.#record;
    this.problem = record.check(commands, this.offered?.open.id);
    if (this.problem) return false;
    const last = commands.at(-1);
    if (!record.hasAcceptedStart && last?.tag === "end" && last.val.tag === "discarded") {
      this.#discard = { tag: "discard", val: last.val.val };
      return false;
    }
    if (this.offered?.outcome) record.finish(this.offered, this.offered.outcome);
    this.offered = undefined;
    const ending = record.apply(commands, (open) => this.#sendCall(open, this.run));
    if (!ending) return true;
    record.end(ending, this.#now);
    this.hasMore = ending.tag === "restarted";
    return false;
  }

  /**
   * Returns the outcome of a step that has failed for the last time. A result is recorded whatever the function does
   * with it, so the next turn's replay delivers it.
   * @type {(due: Due) => Generator<Variant, Variant | undefined, Variant>}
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

    const failure = failureOfStep(run, result);
    /** @type {StepTry} */
    const stepTry = { name: open.operation.val.name, key, attempt, at: new Date(this.#now), result: "crashed" };
    record.tries.push(stepTry);
    if (this.#host.options.crashSteps && !open.hasCrashed) {
      open.hasCrashed = true;
      return undefined;
    }
    if (!failure) {
      stepTry.result = "done";
      this.#host.commit(run);
      record.commits.push(run);
      record.finish(due, result);
      return undefined;
    }
    Object.assign(stepTry, { result: failure.tag, text: failure.val.text });
    const { kind, text } = problemOf(failure);
    const problem =
      failure.tag === "transient"
        ? record.retry(open, failure.val, this.#now)
        : { kind, text: `${open.name}: ${text}` };
    return problem && { tag: "failed", val: problem };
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
  if (tag === "failed") return val;
  if (run.deniedDestination) return failed("component-error", run.deniedDestination);
  if (val?.body.length > run.limits.body) {
    return failed("output-limit", `its result has ${val.body.length} bytes; the limit is ${run.limits.body}`);
  }
  return undefined;
}

// The fake of sprag:handler/workflow, and the workflows of a test host: routes their messages and runs their turns.

import { toBody, toOptions } from "../../arguments.js";
import { parse } from "../../exact-json.js";
import { parseJson, toInputJson, toStateJson } from "../../json.js";
import { Run } from "../../testing/run.js";
import { Content } from "../../testing/values.js";
import { nextDue } from "./workflow-agenda.js";
import { WorkflowRecord, attentionOf } from "./workflow-record.js";
import { Recovery, describeFailure } from "./workflow-recovery.js";
import { Turn, problemOf } from "./workflow-turn.js";

/** @import { Call, CallResponse, Handler, HostOptions, RunResult, TestWorkflow } from "../../testing/index.js" */
/** @import { Variant } from "../../testing/values.js" */
/** @import { Due, OpenOperation } from "./workflow-agenda.js" */

/**
 * @typedef {object} Host The parts of a TestHost that workflows use.
 * @property {HostOptions} options
 * @property {Handler} handler
 * @property {(message: Run["message"]) => Run} createRun
 * @property {(run: Run) => void} commit
 * @property {(task: () => Promise<RunResult>) => Promise<RunResult>} enqueue
 */

const CANCEL_WORKFLOW = "sprag.CancelWorkflow";
const CANCEL_FIELDS = ["workflow", "reason", "force"];
const DONE = { tag: "done" };
/** Stops a workflow that never waits, and would never return control to the test. */
const MAX_TURNS = 10_000;
const MAX_PROGRESS = 64 << 10;

/** @type {Map<string, string[]> | undefined} Set during `describe`. */
let declarations;

/** @type {() => Turn} */
function currentTurn() {
  const { turn } = Run.current();
  if (!turn) throw new Error("this run is not a workflow's");
  return turn;
}

export const workflowImport = {
  /** @type {(eventType: string, receives: string[]) => void} */
  declare: (eventType, receives) => void declarations?.set(eventType, receives),
  /** @type {(commands: Variant[], notes: Variant[]) => Variant} */
  report: (commands, notes) => currentTurn().instruct({ commands, notes }),
  /** @type {(result: Variant) => Variant} */
  endStep: (result) => currentTurn().instruct(result),
  /** @param {Turn["errorDetails"]} details */
  describeError(details) {
    currentTurn().errorDetails = details;
  },
  errorData: () => currentTurn().errorData,
  getPreview: () => currentTurn().preview,
  /** @param {string} eventType */
  getProgress(eventType) {
    const run = Run.current();
    run.refuseOutsideStep("read a workflow's progress");
    return run.getProgress(eventType);
  },
  /** @param {{ body: Uint8Array }} value */
  reportProgress({ body }) {
    if (body.length > MAX_PROGRESS) {
      const text = `the step's progress has ${body.length} bytes; the limit is ${MAX_PROGRESS}`;
      Run.current().exceededLimit ??= text;
      throw new Error(text);
    }
    currentTurn().progress.push(parse(new TextDecoder().decode(body)));
  },
  // A try takes no time, so no query runs during one.
  getStepProgress: () => [],
};

export class Workflows {
  #host;
  /** @type {Map<string, string[]>} Each workflow's type, and those of its signals. */
  #declared = new Map();
  /** @type {Map<string, WorkflowRecord>} */
  #records = new Map();
  #created = 0;

  /** @param {Host} host */
  constructor(host) {
    this.#host = host;
  }

  /** Calls `describe`, notes the workflows that it declares, and returns the handler's event types. */
  describeHandler() {
    this.#declared = new Map();
    declarations = this.#declared;
    try {
      return this.#host.handler.describe().eventTypes;
    } finally {
      declarations = undefined;
    }
  }

  /** @param {string} eventType */
  claims(eventType) {
    if (eventType === CANCEL_WORKFLOW) return this.#declared.size > 0;
    return [...this.#declared].some(([type, receives]) => type === eventType || receives.includes(eventType));
  }

  /** @type {(eventType: string, sessionId?: string) => WorkflowRecord | undefined} */
  find(eventType, sessionId) {
    const record = this.#records.get(keyOf(eventType, sessionId));
    return record?.phase === "unstarted" ? undefined : record;
  }

  /** @type {(message: Run["message"], raw: any) => Promise<RunResult>} */
  async deliver(message, raw) {
    const { eventType, sessionId } = message;
    if (eventType === CANCEL_WORKFLOW) return this.#cancel(sessionId, raw.body);
    const types = [...this.#declared].filter(([, receives]) => receives.includes(eventType)).map(([type]) => type);
    const isRunning = (/** @type {string} */ type) => this.find(type, sessionId)?.phase === "running";
    if (this.#declared.has(eventType) && !types.some(isRunning)) {
      if (isRunning(eventType)) return discarded(`workflow ${eventType} is already running in this session`);
      return this.#continue([this.#start(message, raw)]);
    }
    const signal = { tag: "received", val: { message: raw } };
    const records = types.map(
      (type) => this.#records.get(keyOf(type, sessionId)) ?? this.#create({ eventType: type, sessionId }),
    );
    const recipients = records.filter(({ phase }) => phase === "running" || phase === "unstarted");
    if (recipients.length === 0) {
      for (const record of records) record.deadLetter(signal, "not-received");
      return deadLettered("not-received", `the workflow that receives ${eventType} has ended`);
    }
    const keepers = recipients.filter((record) => record.keep(signal, this.#now));
    if (keepers.length === 0) return deadLettered("workflow-limit", `too many signals of type ${eventType} are kept`);
    return this.#continue(keepers);
  }

  /** When the next sleep, timeout or retry is due. */
  nextWakeAt() {
    return this.#nextWake().at;
  }

  wakeNext() {
    const { record } = this.#nextWake();
    return this.#continue(record ? [record] : []);
  }

  /** @type {(eventType: string, sessionId?: string) => TestWorkflow} */
  inspect(eventType, sessionId) {
    const record = this.find(eventType, sessionId);
    if (!record) throw new Error(`no workflow ${eventType} has started in the session ${sessionId ?? "without an id"}`);
    const { phase, status, output, problem, waitingFor } = record.progress();
    return {
      phase: /** @type {TestWorkflow["phase"]} */ (phase),
      status: status && parseJson(status.body),
      output: output && parseJson(output.body),
      error: problem,
      waitingFor,
      uncommitted: [],
      tries: [...record.tries],
      calls: [...record.calls],
      deadLetters: [...record.deadLetters],
      published: record.commits.flatMap((run) => run.published),
      statements: record.commits.flatMap((run) => run.statements),
      resubmit: () => this.#host.enqueue(() => this.#resubmit(record)),
    };
  }

  get #now() {
    return Number(this.#host.options.now);
  }

  #nextWake() {
    /** @type {{ at: number, record?: WorkflowRecord }} */
    let earliest = { at: Infinity };
    for (const record of this.#records.values()) {
      const due = record.canContinue ? nextDue(record) : undefined;
      if (due && due.at < earliest.at) earliest = { at: due.at, record };
    }
    return earliest;
  }

  /** @type {(message: Run["message"]) => WorkflowRecord} */
  #create(message) {
    const record = new WorkflowRecord(message, `workflow-${++this.#created}`);
    this.#records.set(keyOf(message.eventType, message.sessionId), record);
    return record;
  }

  /** @type {(message: Run["message"], raw: object) => WorkflowRecord} */
  #start(message, raw) {
    const previous = this.#records.get(keyOf(message.eventType, message.sessionId));
    const record = this.#create(message);
    record.previous = previous;
    for (const { at, outcome } of previous?.signals ?? []) record.signals.push({ ...record.arrive(at), outcome });
    record.begin(raw, this.#now);
    return record;
  }

  /** @type {(sessionId: string | undefined, body: Uint8Array) => Promise<RunResult>} */
  async #cancel(sessionId, body) {
    const request = body.length === 0 ? {} : parseJson(body);
    const { workflow, reason, force } = toOptions(`the body of ${CANCEL_WORKFLOW}`, request, CANCEL_FIELDS);
    const records = [];
    for (const type of workflow ? [workflow] : this.#declared.keys()) {
      const record = this.find(type, sessionId);
      if (record?.phase !== "running" || (record.cancellation && !force)) continue;
      record.isInterrupted = record.problem !== undefined;
      record.problem = undefined;
      record.cancel(reason ?? "", this.#now);
      if (force) record.end({ tag: "cancelled" }, this.#now);
      records.push(record);
    }
    return records.length === 0 ? discarded("the session has no workflow to cancel") : this.#continue(records);
  }

  /** @type {(record: WorkflowRecord) => Promise<RunResult>} */
  async #resubmit(record) {
    if (record.phase !== "running" || !record.problem) throw new Error("the workflow has no failure to resubmit");
    await this.#createRecovery(record).retractFailures(record.problem);
    record.problem = undefined;
    const run = this.#host.createRun(record.message);
    for (const open of record.operations.values()) {
      if (open.answer?.outcome.tag === "failed") this.#sendCall(record, open, run);
    }
    return this.#continue([record]);
  }

  /**
   * Runs each workflow until it waits, ends or fails. The result is the first failure.
   * @type {(records: WorkflowRecord[]) => Promise<RunResult>}
   */
  async #continue(records) {
    /** @type {Run[]} */
    const runs = [];
    /** @type {Variant | undefined} */
    let failure;
    for (const record of records) {
      for (let turns = 0; record.canContinue; turns++) {
        if (turns === MAX_TURNS) throw new Error(`the workflow ran ${MAX_TURNS} steps or restarts without waiting`);
        const refusal = await this.#createRecovery(record).checkInterruption();
        if (refusal) {
          record.problem = problemOf(refusal);
          failure ??= refusal;
          break;
        }
        await this.#offerEarly(record);
        const turn = this.#createTurn(record);
        let result = await turn.execute();
        runs.push(...turn.runs);
        if (turn.needsPreview && turn.offered) result = await this.#preview(record, turn.offered);
        if (result.tag !== "done" || turn.isEnding) runs.push(...(await this.#finishTries(record)));
        if (result.tag !== "done") {
          const reported = await this.#fail(record, turn, result);
          failure ??= reported;
        } else if (!turn.hasMore && !turn.isEnding) {
          break;
        }
      }
    }
    return Run.summarize(failure ?? DONE, runs);
  }

  /**
   * Decides in a replay whether the function gets a step's failure while other steps are running.
   * @param {WorkflowRecord} record
   */
  async #offerEarly(record) {
    const due = [...record.begun.values()].find(({ outcome }) => outcome);
    if (due?.outcome?.tag !== "failed" || due.isEarly !== undefined || record.running.length === 0) return;
    const entry = { at: Math.max(record.clock, due.at), due };
    const { fits, response } = await this.#createTurn(record).replay([...record.journal, entry]);
    due.isEarly = fits && response !== undefined && record.toleratesFailure(due.open, response);
  }

  /**
   * Tries the begun steps of a function that has ended or failed. A resubmission tries those that fail again.
   * @type {(record: WorkflowRecord) => Promise<Run[]>}
   */
  async #finishTries(record) {
    const runs = [];
    while (record.running.length > 0) {
      const turn = this.#createTurn(record);
      await turn.finishTry(record.running[0]);
      runs.push(...turn.runs);
    }
    for (const { open, outcome } of record.begun.values()) {
      if (outcome?.tag === "failed") record.dropTry(open);
    }
    return runs;
  }

  /** @type {(record: WorkflowRecord, due: Due) => Promise<Variant>} */
  async #preview(record, due) {
    const { journal, clock } = record;
    let verdict;
    for (const preview of ["after-others", "alone"]) {
      const entry = { at: Math.max(clock, due.at), due, preview };
      const { response, failure } = await this.#createTurn(record).replay([...journal, entry]);
      if (failure) return failure;
      verdict = response && attentionOf(response).get(due.open.id);
      if (verdict) break;
    }
    due.open.preview = { entry: journal.at(-1), signal: due.outcome, isNeeded: verdict === "background" };
    return DONE;
  }

  /** @type {(record: WorkflowRecord) => Turn} */
  #createTurn(record) {
    return new Turn(this.#host, record, (open, run) => this.#sendCall(record, open, run));
  }

  /** @type {(record: WorkflowRecord) => Recovery} */
  #createRecovery(record) {
    return new Recovery(record, this.#now, (journal) => this.#createTurn(record).replay(journal));
  }

  /**
   * Returns the delivery's result, or undefined if a pending cancellation has replaced the failure.
   * @type {(record: WorkflowRecord, turn: Turn, failure: Variant) => Promise<Variant | undefined>}
   */
  async #fail(record, turn, failure) {
    const problem = problemOf(failure);
    if (!record.hasAcceptedStart) {
      record.problem = problem;
      this.#undoStart(record);
      return failure;
    }
    const recovery = this.#createRecovery(record);
    if (failure.tag === "dead-letter" && (await recovery.rejectSignal(turn, problem.kind))) return failure;
    const remaining = await recovery.interrupt(turn.offered, failure);
    if (!remaining) return undefined;
    const text = describeFailure(record, turn.offered, problemOf(remaining));
    record.problem = { ...problemOf(remaining), text };
    return { tag: remaining.tag, val: { ...remaining.val, text } };
  }

  /** @param {WorkflowRecord} record */
  #undoStart(record) {
    // A start that fails or is discarded stores nothing.
    const key = keyOf(record.message.eventType, record.message.sessionId);
    if (record.previous) this.#records.set(key, record.previous);
    else this.#records.delete(key);
  }

  /** @type {(record: WorkflowRecord, open: OpenOperation, run: Run) => void} */
  #sendCall(record, open, run) {
    const { entity, eventType, sessionId = record.message.sessionId, input } = open.operation.val;
    /** @param {CallResponse} response */
    const answer = (response) => {
      if (open.call !== call || open.answer) throw new Error(`the ${open.name} already has an answer`);
      const outcome = outcomeOfCall(response);
      const cancelled = open.isCancelled && outcome.tag === "failed" ? record.cancellation?.outcome : undefined;
      open.answer = { ...record.arrive(this.#now), outcome: cancelled ?? outcome };
    };
    /** @type {Call} */
    const call = Object.assign(new Content(input?.body ?? new Uint8Array()), {
      entity,
      eventType,
      sessionId,
      cancelled: false,
      respond: (/** @type {CallResponse} */ response) =>
        this.#host.enqueue(() => {
          answer(response);
          return this.#continue([record]);
        }),
    });
    open.call = call;
    open.answer = undefined;
    record.calls.push(call);
    run.callStub(() => {
      const response = this.#host.options.call?.(call);
      if (response !== undefined) answer(response);
    });
  }
}

/** @type {(eventType: string, sessionId?: string) => string} */
const keyOf = (eventType, sessionId) => JSON.stringify([eventType, sessionId]);

/** @type {(reason: string) => RunResult} */
const discarded = (reason) => Run.summarize({ tag: "discard", val: reason }, []);

/** @type {(reason: string, text: string) => RunResult} */
const deadLettered = (reason, text) => Run.summarize({ tag: "dead-letter", val: { reason, text } }, []);

/** @type {(response: any) => Variant} */
function outcomeOfCall(response) {
  if (response instanceof Promise) throw new TypeError("the call stub must not be async; use call.respond later");
  if (response instanceof Error) {
    const { failure } = /** @type {{ failure?: Variant }} */ (response);
    if (!failure || failure.tag === "transient") throw new TypeError("to fail a call, respond with failed(kind, text)");
    // The SDK ignores the members that every Failure has.
    const data = toStateJson("the failure", { ...response });
    return { tag: "failed", val: { ...problemOf(failure), data } };
  }
  const { json, body, contentType } = toOptions("response", response, ["json", "body", "contentType"]);
  const bytes = toBody(json, body, toInputJson);
  const defaultType = json === undefined ? undefined : "application/json";
  return { tag: "returned", val: bytes && { contentType: contentType ?? defaultType, body: bytes } };
}

// The workflows of a test host. `sprag` decides everything, and this file runs the tasks that it sends.
// The protocol is in host/scenarios/src/test_host/wire.rs of Sprag's repository.

import { toBody, toOptions } from "../arguments.js";
import { parseJson, toInputJson, toStateJson } from "../json.js";
import { closeTransaction } from "./database.js";
import { send } from "./pipe.js";
import { DEFAULT_LIMITS, Run } from "./run.js";
import { Content } from "./values.js";
import { clearStepTimers } from "./workflow-globals.js";
import { Instance, describeHandler } from "./workflow-instance.js";

/** @import { Call, CallResponse, Handler, HostOptions, RunResult, StepTry, TestWorkflow } from "./index.js" */
/** @import { Variant } from "./values.js" */

/**
 * @typedef {object} Host The parts of a TestHost that workflows use.
 * @property {HostOptions} options
 * @property {Handler} handler
 * @property {(message: Run["message"]) => Run} createRun
 * @property {(run: Run) => void} commit
 * @property {<T>(task: () => Promise<T>) => Promise<T>} enqueue
 * @property {(text: string) => void} warn
 *
 * @typedef {{ message: Run["message"], raw: any }} Input A message for its run, and for `handle`.
 * @typedef {Pick<TestWorkflow, "tries" | "calls" | "deadLetters" | "published" | "statements">} History
 */

const CANCEL_WORKFLOW = "sprag.CancelWorkflow";
const NO_EFFECTS = { published: [], writes: [], requests: [], statements: [] };

let createdHosts = 0;
/** @type {number[]} */
const droppedHosts = [];
const registry = new FinalizationRegistry((/** @type {number} */ id) => droppedHosts.push(id));

export class WorkflowRelay {
  #host;
  #id = createdHosts++;
  /** @type {ReturnType<typeof describeHandler>} */
  #declared = { eventTypes: [], workflows: [] };
  /** @type {Input[]} The delivered messages, by their numbers. */
  #inputs = [];
  /** @type {Call[]} */
  #calls = [];
  /** @type {History[]} By the workflow's number. */
  #histories = [];
  /** @type {any[]} The progress of each workflow. */
  #workflows = [];
  #wakeAt = Infinity;
  /** @type {Instance | undefined} */
  #instance;
  /** @type {Run[]} Those of the current request. */
  #runs = [];
  /** @type {unknown[]} Such as a stub's failed assertion. No handler code runs after the first. */
  #testErrors = [];

  /** @param {Host} host */
  constructor(host) {
    this.#host = host;
  }

  /** Calls `describe`, notes the workflows that it declares, and returns the handler's event types. */
  describeHandler() {
    this.#declared = describeHandler(this.#host.handler);
    return this.#declared.eventTypes;
  }

  /** @param {string} eventType */
  claims(eventType) {
    return this.#declared.workflows.some(([type, receives]) =>
      [CANCEL_WORKFLOW, type, ...receives].includes(eventType),
    );
  }

  /** @type {(eventType: string, sessionId?: string) => any} */
  findProgress(eventType, sessionId) {
    return this.#workflows.find((it) => it.eventType === eventType && it.sessionId === sessionId);
  }

  /** @type {(message: Run["message"], raw: any) => Promise<RunResult>} */
  async deliver(message, raw) {
    const number = this.#inputs.push({ message, raw }) - 1;
    if (number === 0) registry.register(this, this.#id);
    const { eventType, sessionId, contentType, body } = raw;
    return this.#request({ tag: "deliver", val: { number, eventType, sessionId, contentType, body } });
  }

  /** When the next sleep, timeout or retry is due. */
  nextWakeAt() {
    return this.#wakeAt;
  }

  /** @type {() => Promise<RunResult | undefined>} */
  async wakeNext() {
    const { hasRun, result } = await this.#exchange({ tag: "wake" });
    return hasRun ? result : undefined;
  }

  /** @type {(eventType: string, sessionId?: string) => TestWorkflow} */
  inspect(eventType, sessionId) {
    const found = this.findProgress(eventType, sessionId);
    if (!found) throw new Error(`no workflow ${eventType} has started in the session ${sessionId ?? "without an id"}`);
    const { number, phase, status, output, problem, waitingFor } = found;
    const { tries, calls, deadLetters, published, statements } = this.#historyOf(number);
    return {
      phase,
      status: status && parseJson(status.body),
      output: output && parseJson(output.body),
      error: problem,
      waitingFor,
      uncommitted: [],
      tries: [...tries],
      calls: [...calls],
      deadLetters: [...deadLetters],
      published: [...published],
      statements: [...statements],
      resubmit: () => this.#host.enqueue(() => this.#request({ tag: "resubmit", val: [number] })),
    };
  }

  /**
   * For the SDK's own tests. Rejects if an expectation of the scenario fails.
   * @type {(file: string, config: string) => Promise<void>}
   */
  async runScenario(file, config) {
    this.describeHandler();
    await this.#exchange({ tag: "scenario", val: { file, config } });
  }

  /** @type {(action: Variant) => Promise<RunResult>} */
  async #request(action) {
    return (await this.#exchange(action)).result;
  }

  /** @type {(action: Variant) => Promise<{ hasRun: boolean, result: RunResult }>} */
  async #exchange(action) {
    const { options } = this.#host;
    const { now = new Date(), endpoint = "test", destinations, crashSteps = false } = options;
    // JSON has no `Infinity`.
    const bodyLimit = Math.floor(Math.min(options.limits?.body ?? DEFAULT_LIMITS.body, Number.MAX_SAFE_INTEGER));
    const request = {
      host: this.#id,
      droppedHosts: droppedHosts.splice(0),
      now: now.getTime(),
      handler: this.#declared,
      options: { endpoint, destinations, crashSteps, bodyLimit },
      action,
    };
    this.#runs = [];
    this.#testErrors = [];
    const reply = (/** @type {Variant} */ { tag, val }) => (tag === "call" ? this.#call(val) : this.#run(val, now));
    const report = await send(request, reply).catch((error) => void this.#testErrors.push(error));
    if (report) this.#applyReport(report);
    if (this.#testErrors.length > 0) throw this.#testErrors[0];
    const result = report.result.tag === "done" ? (report.failure ?? report.result) : report.result;
    return { hasRun: report.hasRun, result: Run.summarize(result, this.#runs) };
  }

  /** @param {any} report */
  #applyReport({ workflows, wakeAt = Infinity, cancelledCalls, deadSignals, warnings = [] }) {
    this.#instance = undefined;
    this.#workflows = workflows;
    this.#wakeAt = wakeAt;
    for (const text of warnings) this.#host.warn(text);
    for (const number of cancelledCalls) this.#calls[number].cancelled = true;
    for (const { workflow, message, reason } of deadSignals) {
      const { body, eventType, messageId } = this.#toInput(message).raw;
      this.#historyOf(workflow).deadLetters.push(Object.assign(new Content(body), { eventType, messageId, reason }));
    }
  }

  /** @type {(workflow: number | undefined) => History} A workflow that has not started keeps none. */
  #historyOf(workflow) {
    const empty = { tries: [], calls: [], deadLetters: [], published: [], statements: [] };
    return workflow === undefined ? empty : (this.#histories[workflow] ??= empty);
  }

  /** @type {(sent: any) => Input} */
  #toInput({ number, ...sent }) {
    const { eventType, contentType, body, messageId } = sent;
    if (number === undefined) {
      const message = { ...sent, eventId: messageId };
      return {
        message,
        raw: { ...message, enqueuedAt: BigInt(Date.now()), properties: [], bodyKind: { tag: "data" } },
      };
    }
    // A restart replaces the content. Each replay gets its own copy, because the function may change a message.
    const { message, raw } = this.#inputs[number];
    const properties = structuredClone(raw.properties);
    return { message: { ...message, contentType }, raw: { ...raw, eventType, contentType, body, properties } };
  }

  /** @type {(call: any) => Promise<{ answer?: Variant }>} */
  async #call({ workflow, entity, message: { eventType, sessionId, body } }) {
    const number = this.#calls.length;
    let isAnswered = false;
    /** @param {CallResponse} response */
    const toOnlyAnswer = (response) => {
      if (isAnswered) throw new Error(`the call ${eventType} at ${entity} already has an answer`);
      const answer = toAnswer(response);
      isAnswered = true;
      return answer;
    };
    /** @param {CallResponse} response */
    const respond = (response) =>
      this.#host.enqueue(() => this.#request({ tag: "answer", val: { call: number, answer: toOnlyAnswer(response) } }));
    const call = Object.assign(new Content(body), { entity, eventType, sessionId, cancelled: false, respond });
    this.#calls.push(call);
    this.#historyOf(workflow).calls.push(call);
    try {
      const response = this.#host.options.call?.(call);
      return { answer: response === undefined ? undefined : toOnlyAnswer(response) };
    } catch (error) {
      this.#testErrors.push(error);
      return {};
    }
  }

  /** @type {(run: any, now: Date) => Promise<object>} */
  async #run({ task: { tag, val }, at, isReplay, workflows }, now) {
    const { options } = this.#host;
    options.now = new Date(at);
    try {
      if (this.#testErrors.length === 0) {
        if (tag === "start" || tag === "resume") return await this.#runFunction(tag, val, isReplay);
        this.#workflows = workflows;
        return await (tag === "handle" ? this.#runHandler(val) : this.#runStep(val));
      }
    } catch (error) {
      this.#testErrors.push(error);
    } finally {
      options.now = now;
      if (options.database) closeTransaction();
    }
    const result = { tag: "failed", val: { kind: "test-error", text: "the test has failed" } };
    return { result, isRaised: false, effects: NO_EFFECTS };
  }

  /** @type {(tag: string, task: any, isReplay: boolean) => Promise<object>} */
  async #runFunction(tag, { message, seed, id, outcome, errorData }, isReplay) {
    const input = tag === "start" ? this.#toInput(message) : undefined;
    if (input) {
      this.#instance = new Instance(this.#host.createRun(input.message), seed);
      this.#instance.run.instance = this.#instance;
      this.#runs.push(this.#instance.run);
    }
    const instance = /** @type {Instance} */ (this.#instance);
    const { run } = instance;
    if (outcome?.tag === "received") outcome.val = { message: this.#toInput(outcome.val).raw };
    const task = input ? { tag } : { tag, val: { id, outcome } };
    Object.assign(instance, { task, isReplay, errorData, requests: [], errorDetails: undefined, causes: [] });
    const logged = run.logs.length;
    const ended = await this.#execute(run, input?.raw ?? withOnlyType(run));
    if (isReplay) run.logs.length = logged;
    const refused = instance.problem && { result: { tag: "failed", val: instance.problem }, isRaised: false };
    return {
      ...(refused ?? ended),
      addedRequests: instance.requests,
      error: instance.errorDetails,
      causes: instance.causes,
      effects: NO_EFFECTS,
    };
  }

  /** @type {(task: any) => Promise<object>} */
  async #runStep({ id, key, name, attempt, workflow, crashes, undo }) {
    const instance = /** @type {Instance} */ (this.#instance);
    const run = this.#host.createRun({ ...instance.run.message, eventId: key, attempt, deliveryCount: attempt });
    run.instance = instance;
    this.#runs.push(run);
    Object.assign(instance, { task: { tag: "run-step", val: { id, key, undo } }, isReplay: false, stepRun: run });
    let { result, isRaised } = await this.#execute(run, withOnlyType(run));
    const size = instance.stepResult?.body.length ?? 0;
    if (size > run.limits.body) {
      const text = `its result has ${size} bytes; the limit is ${run.limits.body}`;
      result = { tag: "failed", val: { kind: "output-limit", text } };
    }

    const history = this.#historyOf(workflow);
    const ending = crashes ? "crashed" : /** @type {StepTry["result"]} */ (result.tag);
    /** @type {StepTry} */
    const stepTry = { name, key, attempt, at: new Date(Number(run.options.now)), result: ending };
    if (instance.progress.length > 0) stepTry.progress = instance.progress;
    if (result.val && !crashes) stepTry.text = result.val.text;
    history.tries.push(stepTry);
    if (ending === "done") {
      this.#host.commit(run);
      history.published.push(...run.published);
      history.statements.push(...run.statements);
    }
    return { result, isRaised, value: instance.stepResult, error: instance.errorDetails, effects: effectsOf(run) };
  }

  /** @type {(task: any) => Promise<object>} */
  async #runHandler({ message, attempt, deliveryCount }) {
    const input = this.#toInput(message);
    const run = this.#host.createRun({ ...input.message, attempt, deliveryCount });
    this.#runs.push(run);
    const ended = await this.#execute(run, input.raw);
    if (ended.result.tag === "done" || ended.result.tag === "handoff") this.#host.commit(run);
    return { ...ended, effects: effectsOf(run) };
  }

  /** @type {(run: Run, message: any) => Promise<{ result: Variant, isRaised: boolean }>} */
  async #execute(run, message) {
    /** @type {unknown} */
    let raised;
    const result = await run.execute(async () => {
      try {
        return await this.#host.handler.handle(message);
      } catch (failure) {
        raised = failure;
        throw failure;
      } finally {
        if (run.instance) clearStepTimers();
      }
    });
    return { result, isRaised: result === raised };
  }
}

/** @param {Run} run */
function withOnlyType({ message: { eventType } }) {
  return { eventId: "", eventType, enqueuedAt: 0n, properties: [], body: new Uint8Array(), bodyKind: { tag: "none" } };
}

/** @param {Run} run */
function effectsOf({ published, writes, requests, statements }) {
  return {
    published: published.map(({ entity, eventType, sessionId, contentType, replyTo, replyToSessionId, body }) => [
      entity,
      { eventType, sessionId, contentType, replyTo, replyToSessionId, body },
    ]),
    writes: [...writes],
    requests: requests.map(({ method, url }) => [method, url]),
    statements: statements.map(({ text }) => text),
  };
}

/** @type {(response: any) => Variant} */
function toAnswer(response) {
  if (response instanceof Promise) throw new TypeError("the call stub must not be async; use call.respond later");
  if (response instanceof Error) {
    const { failure } = /** @type {{ failure?: Variant }} */ (response);
    if (!failure || failure.tag === "transient") throw new TypeError("to fail a call, respond with failed(kind, text)");
    // The SDK ignores the members that every Failure has.
    const data = toStateJson("the failure", { ...response });
    return { tag: "failed", val: { kind: failure.val.kind ?? failure.val.reason, text: failure.val.text, data } };
  }
  const { json, body, contentType } = toOptions("response", response, ["json", "body", "contentType"]);
  const bytes = toBody(json, body, toInputJson);
  const defaultType = json === undefined ? undefined : "application/json";
  return { tag: "returned", val: bytes && { contentType: contentType ?? defaultType, body: bytes } };
}

// A fake host for unit tests. index.d.ts documents it.

import { noMoreArguments, toBody, toDuration, toOptions } from "../arguments.js";
import { toInputJson } from "../json.js";
import { closeTransaction, commitTransaction } from "./database.js";
import { DEFAULT_LIMITS, Run } from "./run.js";
import { State, toProperties } from "./values.js";
import { WorkflowRelay } from "./workflow-relay.js";

/** @import { Delivery, Handler, HostOptions, RunResult, TestWorkflow, Timer } from "./index.js" */

const HOST_OPTIONS = [
  "config",
  "now",
  "http",
  "sql",
  "database",
  "destinations",
  "limits",
  "endpoint",
  "call",
  "crashSteps",
  "ignoreRefusals",
  "sqlAliases",
  "allowRequestsAfterWrites",
];
const MESSAGE_FIELDS = ["messageId", "eventId", "sessionId", "correlationId", "contentType", "subject", "replyTo"];
const CONTEXT_FIELDS = ["attempt", "deliveryCount", "metadata", "replyToSessionId"];
const DELIVERY_KEYS = ["json", "body", "properties", ...CONTEXT_FIELDS, ...MESSAGE_FIELDS];

/** @type {Promise<unknown>} Hosts with a database take turns, because a wait for a lock would block all of them. */
let previousWithDatabase = Promise.resolve();

export class TestHost {
  state = new State();
  /** @type {Timer[]} */
  timers = [];
  /** @type {string[]} */
  warnings = [];
  /** @type {Date | undefined} */
  now;
  /** @type {Map<string, number>} */
  #expiries = new Map();
  #handler;
  #workflows;
  #deliveries = 0;
  #timerHops = new Map();
  /** @type {Promise<unknown>} */
  #previous = Promise.resolve();

  /**
   * @param {Handler} handler
   * @param {HostOptions} options
   * @param {unknown[]} extra
   */
  constructor(handler, options = {}, ...extra) {
    noMoreArguments("TestHost(handler, options)", extra);
    if (!handler?.handle) throw new TypeError("pass the handler's module: import * as handler from './handler.js'");
    this.#handler = handler;
    this.#workflows = new WorkflowRelay({
      options: /** @type {HostOptions} */ (this),
      handler,
      createRun: (message) => this.#createRun(message),
      commit: (run) => this.#commit(run),
      enqueue: (task) => this.#enqueue(task),
      warn: (text) => {
        this.warnings.push(text);
        console.warn(text);
      },
    });
    Object.assign(this, toOptions("options", options, HOST_OPTIONS));
    toOptions("limits", options.limits ?? {}, Object.keys(DEFAULT_LIMITS));
  }

  /** @type {(eventType: string, delivery?: Delivery, ...extra: unknown[]) => Promise<RunResult>} */
  deliver(eventType, delivery = {}, ...extra) {
    noMoreArguments("deliver(eventType, message)", extra);
    return this.#enqueue(() => this.#run(eventType, delivery));
  }

  /** @type {(milliseconds: number, ...extra: unknown[]) => Promise<RunResult[]>} */
  async advance(milliseconds, ...extra) {
    noMoreArguments("advance(milliseconds)", extra);
    await this.#previous;
    this.now ??= new Date();
    const end = Number(this.now) + Number(toDuration("milliseconds", milliseconds));
    const runs = [];
    for (;;) {
      const timerAt = Number(this.timers[0]?.message.at ?? Infinity);
      const wakeAt = this.#workflows.nextWakeAt();
      const at = Math.min(timerAt, wakeAt);
      if (at > end) break;
      if (runs.length === 10_000) throw new Error("10000 timers fired in one call; does one recur without a delay?");
      this.now = new Date(Math.max(Number(this.now), at));
      const run = await (timerAt <= wakeAt ? this.#fireTimer() : this.#enqueue(() => this.#workflows.wakeNext()));
      if (run) runs.push(run);
    }
    this.now = new Date(end);
    this.#expireKeys();
    return runs;
  }

  /** @type {(eventType: string, sessionId?: string, ...extra: unknown[]) => TestWorkflow} */
  workflow(eventType, sessionId, ...extra) {
    noMoreArguments("workflow(eventType, sessionId)", extra);
    return this.#workflows.inspect(eventType, sessionId);
  }

  /**
   * For the SDK's own tests.
   * @type {(file: string, config: string) => Promise<void>}
   */
  [Symbol.for("sprag.runScenario")](file, config) {
    return this.#workflows.runScenario(file, config);
  }

  /**
   * Overlapping runs would lose state updates, which the real host prevents.
   * @type {<T>(task: () => Promise<T>) => Promise<T>}
   */
  #enqueue(task) {
    const { database } = /** @type {HostOptions} */ (this);
    const result = database
      ? Promise.all([this.#previous, previousWithDatabase]).then(task).finally(closeTransaction)
      : this.#previous.then(task);
    this.#previous = Promise.allSettled([result]);
    if (database) previousWithDatabase = this.#previous;
    return result;
  }

  #fireTimer() {
    const [{ message }] = this.timers.splice(0, 1);
    const { eventType, body, properties, messageId, sessionId, correlationId, contentType } = message;
    return this.deliver(eventType, { body, properties, messageId, sessionId, correlationId, contentType });
  }

  #expireKeys() {
    for (const [key, at] of this.#expiries) {
      if (at > Number(this.now ?? Date.now())) continue;
      this.state.delete(key);
      this.#expiries.delete(key);
    }
  }

  /** @type {(eventType: string, delivery: Delivery) => Promise<RunResult>} */
  async #run(eventType, delivery) {
    toOptions("message", delivery, DELIVERY_KEYS);
    const options = /** @type {HostOptions} */ (this);
    if (options.now !== undefined && !(options.now instanceof Date)) throw new TypeError("now must be a Date");
    const eventTypes = this.#workflows.describeHandler();
    const isForWorkflow = this.#workflows.claims(eventType);
    if (isForWorkflow) this.now ??= new Date();
    if (!isForWorkflow && !eventTypes.includes(eventType) && !eventTypes.includes("*")) {
      throw new Error(`the handler does not claim ${eventType}; it claims ${eventTypes.join(", ")}`);
    }
    const messageId = delivery.messageId ?? `test-${++this.#deliveries}`;
    const contentType = delivery.json === undefined ? undefined : "application/json";
    const message = { eventId: messageId, contentType, ...delivery, messageId, eventType };
    const raw = {
      ...message,
      enqueuedAt: BigInt(options.now?.getTime() ?? Date.now()),
      properties: toProperties(delivery.properties),
      body: toBody(delivery.json, delivery.body, toInputJson) ?? new Uint8Array(),
      bodyKind: { tag: "data" },
    };
    if (isForWorkflow) return this.#workflows.deliver(message, raw);
    const run = this.#createRun(message);
    let result = await run.execute(() => this.#handler.handle(raw));
    // As in the host, an unreadable body fails a message that has a session, unless it is a call.
    const isOrdered = message.sessionId !== undefined && message.replyTo !== "$caller";
    if (isOrdered && result.tag === "dead-letter" && result.val.reason === "bad-body") {
      result = { tag: "failed", val: { kind: "bad-body", text: result.val.text } };
    }
    if (result.tag === "done" || result.tag === "handoff") this.#commit(run);
    return Run.summarize(result, [run]);
  }

  /** @type {(message: Run["message"]) => Run} */
  #createRun(message) {
    this.#expireKeys();
    const run = new Run(/** @type {HostOptions} */ (this), this.state, message);
    run.timers = [...this.timers];
    run.timerHops = this.#timerHops;
    run.getProgress = (eventType) => this.#workflows.findProgress(eventType, message.sessionId);
    return run;
  }

  /** @param {Run} run */
  #commit(run) {
    commitTransaction(run);
    for (const [key, value] of run.writes) {
      if (value) this.state.set(key, value);
      else this.state.delete(key);
      this.#expiries.set(key, run.expiries.get(key) ?? Infinity);
    }
    this.timers = [...run.timers];
    run.isCommitted = true;
  }
}

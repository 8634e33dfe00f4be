// A fake host for unit tests. index.d.ts documents it.

import { toBody, toOptions } from "../arguments.js";
import { DEFAULT_LIMITS, Run } from "./run.js";
import { State, toProperties } from "./values.js";

/** @import { Delivery, Handler, HostOptions, RunResult } from "./index.js" */

const HOST_OPTIONS = ["config", "now", "http", "sql", "destinations", "limits", "endpoint"];
const MESSAGE_FIELDS = ["messageId", "eventId", "sessionId", "correlationId", "contentType", "subject", "replyTo"];

export class TestHost {
  state = new State();
  #handler;
  #deliveries = 0;
  /** @type {Promise<unknown>} */
  #previous = Promise.resolve();

  /**
   * @param {Handler} handler
   * @param {HostOptions} options
   */
  constructor(handler, options = {}) {
    if (!handler?.handle) throw new TypeError("pass the handler's module: import * as handler from './handler.js'");
    this.#handler = handler;
    Object.assign(this, toOptions("options", options, HOST_OPTIONS));
    toOptions("limits", options.limits ?? {}, Object.keys(DEFAULT_LIMITS));
  }

  /** @type {(eventType: string, delivery?: Delivery) => Promise<RunResult>} */
  deliver(eventType, delivery = {}) {
    // Overlapping runs would lose state updates, which the real host prevents.
    const result = this.#previous.then(() => this.#run(eventType, delivery));
    this.#previous = Promise.allSettled([result]);
    return result;
  }

  /** @type {(eventType: string, delivery: Delivery) => Promise<RunResult>} */
  async #run(eventType, delivery) {
    toOptions("message", delivery, ["json", "body", "properties", "attempt", "metadata", ...MESSAGE_FIELDS]);
    const options = /** @type {HostOptions} */ (this);
    if (options.now !== undefined && !(options.now instanceof Date)) throw new TypeError("now must be a Date");
    const { eventTypes } = this.#handler.describe();
    if (!eventTypes.includes(eventType) && !eventTypes.includes("*")) {
      throw new Error(`the handler does not claim ${eventType}; it claims ${eventTypes.join(", ")}`);
    }
    const messageId = delivery.messageId ?? `test-${++this.#deliveries}`;
    const contentType = delivery.json === undefined ? undefined : "application/json";
    const message = { eventId: messageId, contentType, ...delivery, messageId, eventType };
    const raw = {
      ...message,
      enqueuedAt: BigInt(options.now?.getTime() ?? Date.now()),
      properties: toProperties(delivery.properties),
      body: toBody(delivery.json, delivery.body) ?? new Uint8Array(),
      bodyKind: { tag: "data" },
    };
    const run = new Run(options, this.state, message);
    const { tag, val } = await run.execute(() => this.#handler.handle(raw));
    const commits = tag === "done" || tag === "handoff";
    for (const [key, value] of commits ? run.writes : []) {
      if (value) this.state.set(key, value);
      else this.state.delete(key);
    }
    const details = tag === "discard" ? { reason: val } : { ...val };
    if (details.retryAfter !== undefined) details.retryAfter = Number(details.retryAfter);
    if (details.expectedBy !== undefined) details.expectedBy = new Date(Number(details.expectedBy));
    return {
      result: tag,
      ...details,
      published: commits ? [...run.published] : [],
      statements: commits ? [...run.statements] : [],
      requests: [...run.requests],
      logs: [...run.logs],
    };
  }
}

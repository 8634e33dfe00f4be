// Replies, published messages, timers and handoffs. Each is checked and written as JSON when it is added, so that a
// bad one fails before the job commits.

import { AsyncLocalStorage } from "node:async_hooks";
import { JsonNumber, stringify } from "../exact-json.js";
import { checkDuration, checkMembers, checkName, checkText, checkTime, optional } from "./checks.js";
import { afterOnce, describeEffect } from "./late-effects.js";
import { findDestinationProblem, findResultProblem, writeResultFrame } from "./limits.js";
import { rawItems, rawMember } from "./raw-json.js";

/** @import * as api from "./index.js" */
/** @import { Run } from "./handle.js" */
/** @import { JobResult } from "./results.js" */
/** @typedef {"reply" | "publish" | "timers" | "handoff"} Member */
/** @typedef {{ body: number, properties: number }} Size In bytes. */
/** @typedef {{ member: Member, json: string, entity?: string, size?: Size }} Effect */

/** @type {Member[]} */
const MEMBERS = ["reply", "publish", "timers", "handoff"];
const CONTENT = ["type", "json", "body", "contentType", "correlationId", "properties"];
const OUTGOING = [...CONTENT, "entity", "id", "session", "at", "replyTo"];
const MAX_TIMER_DELAY = 3650 * 86_400_000;
const OUTSIDE_JOB =
  "an effect was added from outside the job while the job of once was running; add it before or after once, or " +
  "await the callback's result in the job and add it there";

/** The effects of the message whose job is the caller. @type {AsyncLocalStorage<Effects>} */
const currentJob = new AsyncLocalStorage();

/** @param {Member} member */
const isList = (member) => member === "publish" || member === "timers";

/** @type {(name: string, value: unknown) => string} */
export const toJson = (name, value) => stringify(name, value, () => true);

/** @type {(name: string, properties: any) => Record<string, unknown>} */
function checkProperties(name, properties) {
  if (Object.prototype.toString.call(properties) !== "[object Object]")
    throw new TypeError(`${name} must be an object`);
  for (const [key, value] of Object.entries(properties)) {
    const property = `the property ${checkName("a property's name", key)}`;
    if (typeof value === "string") {
      checkText(property, value);
    } else if (typeof value === "bigint") {
      if (value < -(2n ** 63n) || value >= 2n ** 64n) throw new TypeError(`${property} has more than 64 bits`);
    } else if (typeof value === "function" || (Object(value) === value && !(value instanceof JsonNumber))) {
      throw new TypeError(`${property} must be a string, a number, a boolean or null`);
    }
  }
  return properties;
}

/** @type {(content: api.Content, address: object) => { json: string, size: Size }} */
function writeMessage({ type, json, body, contentType, correlationId, properties }, address) {
  if (json !== undefined && body !== undefined) throw new TypeError("a message has either json or body, not both");
  if (body !== undefined && typeof body !== "string" && !(body instanceof Uint8Array)) {
    throw new TypeError("body must be a string or a Uint8Array; pass any other value as json");
  }
  const head = toJson("the message", {
    ...address,
    type: checkName("type", type),
    correlation_id: optional(checkText, "correlationId", correlationId),
    content_type: optional(checkName, "contentType", contentType),
    properties: optional(checkProperties, "properties", properties),
    text: typeof body === "string" ? checkText("body", body) : undefined,
    data_base64: body instanceof Uint8Array ? Buffer.from(body).toString("base64") : undefined,
  });
  const data = json === undefined ? undefined : toJson("json", json);
  const hasProperties = properties !== undefined && Object.keys(properties).length > 0;
  return {
    json: data === undefined ? head : `${head.slice(0, -1)},"data":${data}}`,
    size: {
      body: Buffer.byteLength(data ?? body ?? ""),
      properties: hasProperties ? Buffer.byteLength(toJson("properties", properties)) : 0,
    },
  };
}

/** @type {(effects: Effect[]) => string[]} */
function writeMembers(effects) {
  return MEMBERS.flatMap((member) => {
    const items = effects.filter((effect) => effect.member === member).map((effect) => effect.json);
    if (items.length === 0) return [];
    return isList(member) ? `"${member}":[${items.join(",")}]` : `"${member}":${items[0]}`;
  });
}

export class Effects {
  /** @type {Effect[]} */
  #effects = [];
  #isClosed = false;
  #isRecording = false;
  /** @type {Error | undefined} */
  #refusal;
  /** Whether the outcome of `once` is fixed. */
  #isSealed = false;
  /** Describes each effect that was refused for that reason. @type {string[]} */
  #late = [];

  /** @param {Effect} effect */
  #add(effect) {
    const { member } = effect;
    if (this.#isClosed) throw new Error("the handler has already ended; await the code that adds this effect");
    if (this.#isSealed && isList(member)) {
      const description = describeEffect(effect);
      this.#late.push(description);
      throw afterOnce([description]);
    }
    // This is either concurrent code, whose effect must not be stored, or a callback of the job, whose effect must be.
    // `record` throws the error, because in a callback it would end the process.
    if (this.#isRecording && currentJob.getStore() !== this) this.#refusal ??= new Error(OUTSIDE_JOB);
    if (!isList(member) && this.#effects.some((other) => other.member === member)) {
      throw new Error(`a message can have only one ${member}`);
    }
    this.#effects.push(effect);
  }

  /** @param {api.Content} content */
  reply(content) {
    checkMembers("the reply", content, CONTENT);
    this.#add({ member: "reply", ...writeMessage(content, {}) });
  }

  /** @param {api.OutgoingMessage} message */
  publish(message) {
    checkMembers("the message", message, OUTGOING);
    const address = {
      entity: checkName("entity", message.entity),
      id: optional(checkName, "id", message.id),
      session: optional(checkName, "session", message.session),
      at: optional(checkTime, "at", message.at),
      reply_to: optional(checkName, "replyTo", message.replyTo),
    };
    this.#add({ member: "publish", entity: address.entity, ...writeMessage(message, address) });
  }

  /** @param {string} name @param {number} delay @param {api.Content} content */
  setTimer(name, delay, content) {
    checkMembers("the timer's message", content, CONTENT);
    const timer = { name: checkName("name", name), delay_ms: checkDuration("delay", delay) };
    if (timer.delay_ms > MAX_TIMER_DELAY) throw new TypeError("delay must be at most 3,650 days");
    this.#add({ member: "timers", ...writeMessage(content, timer) });
  }

  /** @param {string} name */
  cancelTimer(name) {
    this.#add({ member: "timers", json: JSON.stringify({ name: checkName("name", name), cancel: true }) });
  }

  /** @param {string} reason @param {api.HandoffOptions} options */
  handoff(reason, options = {}) {
    checkMembers("options", options, ["externalId", "expectedBy"]);
    const handoff = {
      reason: checkText("reason", reason),
      external_id: optional(checkName, "externalId", options.externalId),
      expected_by: optional(checkTime, "expectedBy", options.expectedBy),
    };
    this.#add({ member: "handoff", json: JSON.stringify(handoff) });
  }

  /**
   * Runs a job, and returns its effects as a marker's outcome. Throws if other code added one meanwhile.
   * @param {string} digest
   * @param {() => unknown} job
   */
  async record(digest, job) {
    const start = this.#effects.length;
    this.#isRecording = true;
    try {
      await currentJob.run(this, job);
    } finally {
      this.#isRecording = false;
    }
    if (this.#refusal) throw this.#refusal;
    this.#isSealed = true;
    return `{${[`"digest":"${digest}"`, ...writeMembers(this.#effects.slice(start))].join(",")}}`;
  }

  /** Adds the effects of a marker's outcome, with their exact text. @param {string} outcome */
  replay(outcome) {
    const stored = JSON.parse(outcome);
    for (const member of MEMBERS.filter((each) => stored[each])) {
      const json = /** @type {string} */ (rawMember(outcome, member));
      for (const item of isList(member) ? rawItems(json) : [json]) this.#add({ member, json: item });
    }
    this.#isSealed = true;
  }

  /** Allows all effects again, after `once` has failed. */
  unseal() {
    this.#isSealed = false;
  }

  /** A discard after `once` would drop the messages of a job that has committed. @param {string} reason */
  noteDiscard(reason) {
    if (this.#isSealed) this.#late.push(`a discard with the reason ${JSON.stringify(reason)}`);
  }

  /** The failure for the effects that came after `once`, if there were any. */
  lateErrors() {
    return this.#late.length > 0 ? [afterOnce(this.#late)] : [];
  }

  /** Why the host would refuse the effects so far, if it would. @param {Run} run */
  findProblem({ id, event, getLimits }) {
    const limits = getLimits();
    if (!limits || this.#effects.length === 0) return undefined;
    const { destinations = {} } = limits;
    const { endpoint } = event.attributes;
    if (Object.hasOwn(destinations, endpoint)) {
      const problem = findDestinationProblem(this.#effects, event, destinations[endpoint]);
      if (problem) return problem;
    }
    // A repeat has the longer frame, and must fit as well.
    const result = { ...this.toResult(), isRepeat: true };
    return findResultProblem(writeResultFrame(id, result), result.messageCount, limits);
  }

  close() {
    this.#isClosed = true;
  }

  /** The result of a success. @returns {JobResult} */
  toResult() {
    const handoff = this.#effects.find((effect) => effect.member === "handoff");
    const messages = this.#effects.filter((effect) => effect !== handoff);
    const result = handoff ? "handoff" : "done";
    const head = JSON.stringify({ result, ...(handoff && JSON.parse(handoff.json)) });
    const json = `${[head.slice(0, -1), ...writeMembers(messages)].join(",")}}`;
    return { result, json, messageCount: messages.length };
  }
}

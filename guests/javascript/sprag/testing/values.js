// Converts between the values in a test and those that cross the component boundary.

import { toBytes, toTagged, toText } from "../arguments.js";
import { parseJson, toInputJson } from "../json.js";
import { sessionPrefix } from "../session.js";

/** @typedef {{ tag: string, val?: any }} Variant */

/** @type {(tag: string, val?: unknown) => Error} */
export const hostError = (tag, val) => Object.assign(new Error(tag), { payload: { tag, val } });

/**
 * Property timestamps count milliseconds, and SQL timestamps microseconds.
 * @type {(name: string, value: unknown, ticksPerMillisecond?: bigint) => Variant}
 */
export function toVariant(name, value, ticksPerMillisecond = 1n) {
  if (value === null || value === undefined) return { tag: "null" };
  if (value instanceof Date) return { tag: "timestamp", val: BigInt(value.getTime()) * ticksPerMillisecond };
  if (value instanceof Uint8Array) return { tag: "bytes", val: value };
  const tags = { boolean: "boolean", string: "text", bigint: "integer", number: "float" };
  const tag = Number.isSafeInteger(value) ? "integer" : Reflect.get(tags, typeof value);
  return toTagged(name, tag ? { tag, val: value } : value, ["unsigned", "decimal", "json"]);
}

/** @type {(variant: Variant, ticksPerMillisecond?: bigint) => any} */
export function fromVariant({ tag, val = null }, ticksPerMillisecond = 1n) {
  if (tag === "timestamp") return new Date(Number(val / ticksPerMillisecond));
  return typeof val === "bigint" && Number.isSafeInteger(Number(val)) ? Number(val) : val;
}

/** @type {(values?: object) => { name: string, value: Variant }[]} */
export const toProperties = (values = {}) =>
  Object.entries(values).map(([name, value]) => ({ name, value: toVariant(name, value) }));

/** @type {(a: [string, unknown], b: [string, unknown]) => number} */
export const byKeyBytes = ([a], [b]) => Buffer.compare(Buffer.from(a), Buffer.from(b));

export class Content {
  /** @param {Uint8Array} body */
  constructor(body) {
    this.body = new Uint8Array(body);
  }

  text() {
    return new TextDecoder().decode(this.body);
  }

  json() {
    return parseJson(this.body);
  }
}

/** @extends {Map<string, Uint8Array>} */
export class State extends Map {
  /** @type {(key: string, value: string | Uint8Array) => this} */
  set(key, value) {
    return super.set(key, toBytes("value", value, "setJson").slice());
  }

  /** @type {(key: string, value: unknown) => this} */
  setJson(key, value) {
    return this.set(key, toInputJson("value", value));
  }

  /** @param {string} key */
  getText(key) {
    return this.has(key) ? new TextDecoder("utf-8", { fatal: true }).decode(this.get(key)) : undefined;
  }

  /** @param {string} key */
  getJson(key) {
    const value = this.get(key);
    return value && parseJson(value);
  }

  /** @param {string} sessionId */
  session(sessionId) {
    return new SessionState(this, sessionPrefix(toText("sessionId", sessionId)));
  }
}

/** A view of one session's keys, without their prefix. */
class SessionState {
  #state;
  #prefix;

  /**
   * @param {State} state
   * @param {string} prefix
   */
  constructor(state, prefix) {
    this.#state = state;
    this.#prefix = prefix;
  }

  /** @param {string} key */
  has(key) {
    return this.#state.has(this.#prefix + key);
  }

  /** @param {string} key */
  get(key) {
    return this.#state.get(this.#prefix + key);
  }

  /** @param {string} key */
  getText(key) {
    return this.#state.getText(this.#prefix + key);
  }

  /** @param {string} key */
  getJson(key) {
    return this.#state.getJson(this.#prefix + key);
  }

  /** @type {(key: string, value: string | Uint8Array) => this} */
  set(key, value) {
    this.#state.set(this.#prefix + key, value);
    return this;
  }

  /** @type {(key: string, value: unknown) => this} */
  setJson(key, value) {
    this.#state.setJson(this.#prefix + key, value);
    return this;
  }

  /** @param {string} key */
  delete(key) {
    return this.#state.delete(this.#prefix + key);
  }

  keys() {
    const entries = [...this.#state].filter(([key]) => key.startsWith(this.#prefix));
    return entries.sort(byKeyBytes).map(([key]) => key.slice(this.#prefix.length));
  }
}

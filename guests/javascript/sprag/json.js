// Reads and writes the JSON of a run.

import { direct } from "./direct.js";
import { isPlainJson, parse, stringify } from "./exact-json.js";

const utf8Decoder = new TextDecoder("utf-8", { fatal: true });

// Consumers rely on getting a handler's own large BigInts as strings, and -0 as 0. But a value that arrived as a JSON
// number must leave as one. Primitives cannot be marked, so the run remembers those that it has read. A Set stores -0
// as 0, which nothing else adds.
/** @type {Set<number | bigint>} */
const readAsNumbers = new Set();
/** @param {number | bigint} value */
const remember = (value) => void readAsNumbers.add(value);
/** @param {number | bigint} value */
const wasRead = (value) => readAsNumbers.has(value);

/** Call before each run: an instance can handle several messages. */
export function forgetReadNumbers() {
  if (readAsNumbers.size > 0) readAsNumbers.clear();
}

/**
 * Reads text, or UTF-8 with or without a byte order mark.
 * @type {(json: string | Uint8Array) => any}
 */
export function parseJson(json) {
  if (typeof json === "string") return parseText(json);
  try {
    return parseText(utf8Decoder.decode(json), json);
  } catch (/** @type {any} */ error) {
    // UTF-16 without a byte order mark is often valid UTF-8, and the parser then reports only an unexpected character.
    throw Object.assign(error, { message: `not valid UTF-8 JSON: ${error.message}` });
  }
}

/** A counter is the most common state, and needs no parser. @type {(text: string, bytes?: Uint8Array) => any} */
function parseText(text, bytes) {
  if (text.length < 11) {
    const integer = +text | 0;
    if (`${integer}` === text) return integer;
  }
  return bytes !== undefined && direct?.isPlainJson(bytes) ? JSON.parse(text) : parse(text, remember);
}

/** Checking a value takes less time than writing it through a replacer. @type {(value: unknown) => boolean} */
const isPlain = (value) => typeof value === "object" && value !== null && isPlainJson(value);

/** @type {(name: string, value: unknown) => string} */
export const toJson = (name, value) => (isPlain(value) ? JSON.stringify(value) : stringify(name, value, wasRead));

/** For values that the handler reads back. @type {(name: string, value: unknown) => string} */
export function toStateJson(name, value) {
  if (typeof value === "number" && value !== 0 && (value | 0) === value) return `${value}`;
  return isPlain(value) ? JSON.stringify(value) : stringify(name, value, wasRead, true);
}

/** For values that stand for what a producer sent. @type {(name: string, value: unknown) => string} */
export const toInputJson = (name, value) => stringify(name, value, () => true);

// Checks and converts the SDK's arguments. Given a wrong type, the generated bindings trap or pass on an empty value.

import { JsonNumber } from "./exact-json.js";
import { toJson } from "./json.js";

export { toJson };

// March 1973. A smaller number is a duration or a count of seconds, and would mean "at once" without any warning.
const EARLIEST_TIME = 1e11;
const encoder = new TextEncoder();
const { toString } = Object.prototype;

/** @type {(name: string, expected: string, value: unknown) => TypeError} */
export function wrongType(name, expected, value) {
  const type = value === null ? "null" : typeof value === "object" ? value.constructor?.name : typeof value;
  return new TypeError(`${name} must be ${expected}; got ${type ?? "Object"}`);
}

/** @type {<T>(convert: (name: string, value: unknown) => T, name: string, value: unknown) => T | undefined} */
export function optional(convert, name, value) {
  return value === undefined || value === null ? undefined : convert(name, value);
}

/** @type {(name: string, value: unknown) => string} */
export function toText(name, value) {
  const text = typeof value === "string" ? value : toDisplay(name, value);
  // UTF-8 cannot hold half of a character, so it would become U+FFFD.
  if (!text.isWellFormed()) throw new TypeError(`${name} contains an unpaired surrogate`);
  return text;
}

/** Text for people, such as the reason for a failure. @type {(name: string, value: unknown) => string} */
export function toDisplay(name, value) {
  if (typeof value === "string") return value;
  if (typeof value === "bigint" || Number.isSafeInteger(value) || value instanceof Error) return String(value);
  throw wrongType(name, "a string", value);
}

/** @type {(name: string, value: unknown, alternative?: string) => Uint8Array} */
export function toBytes(name, value, alternative = "JSON.stringify") {
  if (typeof value === "string") return encoder.encode(toText(name, value));
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  throw wrongType(name, `a string or bytes (use ${alternative} for other values)`, value);
}

/** @type {(json: unknown, body: unknown, write?: typeof toJson) => Uint8Array | undefined} */
export function toBody(json, body, write = toJson) {
  if (body === undefined || body === null) return json === undefined ? undefined : encoder.encode(write("json", json));
  if (json !== undefined) throw new TypeError("pass either json or body, not both");
  return toBytes("body", body, "json:");
}

/** @type {(name: string, value: unknown, min?: bigint, max?: bigint) => bigint} */
export function toInteger(name, value, min = -(2n ** 63n), max = 2n ** 63n - 1n) {
  if (typeof value !== "bigint" && !Number.isInteger(value)) throw wrongType(name, "an integer", value);
  const integer = BigInt(/** @type {bigint | number} */ (value));
  if (integer < min || integer > max) throw new RangeError(`${name} must be between ${min} and ${max}`);
  return integer;
}

/** @type {(name: string, value: unknown) => bigint} */
export function toDuration(name, value) {
  const millis = typeof value === "object" && !(value instanceof JsonNumber) ? NaN : Number(value);
  if (!Number.isFinite(millis)) throw wrongType(name, "a finite number of milliseconds", value);
  return toInteger(name, Math.max(0, Math.ceil(millis)));
}

/** @type {(name: string, date: Date) => bigint} */
export function dateMillis(name, date) {
  if (Number.isNaN(date.getTime())) throw new RangeError(`${name} is an invalid Date`);
  return BigInt(date.getTime());
}

/** @type {(name: string, value: unknown) => bigint} */
export function toTime(name, value) {
  const isIsoDate = typeof value === "string" && /^\d{4}-\d\d-\d\d/.test(value);
  const millis = isIsoDate ? Date.parse(value) : Number(value);
  if (millis >= EARLIEST_TIME) return toInteger(name, Math.trunc(millis));
  throw new RangeError(`${name} must be a Date or milliseconds since 1970; for a delay, pass Date.now() + delay`);
}

/** @type {(name: string, value: any) => [string, any][]} */
export function toEntries(name, value) {
  if (typeof value !== "object") throw wrongType(name, "an object", value);
  const entries = value?.[Symbol.iterator] ? [...value] : Object.entries(value ?? {});
  if (!entries.every(Array.isArray)) throw wrongType(name, "an object", value);
  return entries.map(([key, item]) => [toText(`a name in ${name}`, key), item]);
}

/** @param {object} value */
const isRecord = (value) => !(Symbol.iterator in value) && /^\[object (Object|Module)\]$/.test(toString.call(value));

/**
 * Rejects the arguments after a function's last parameter, such as options that belong elsewhere.
 * @type {(signature: string, extra: unknown[]) => void}
 */
export function noMoreArguments(signature, extra) {
  if (extra.length === 0 || extra.every((value) => value === undefined)) return;
  // `messages.forEach(publish)` also passes a key and the collection.
  const [key, collection] = extra.length === 2 ? extra : [];
  if (collection instanceof Set || collection instanceof Map) return;
  if (typeof collection === "object" && collection && Object.hasOwn(collection, String(key))) return;
  throw new TypeError(`${signature} takes no further argument`);
}

/**
 * Rejects unknown keys: a misspelt one would drop its value.
 * @type {(name: string, value: unknown, keys: string[]) => Record<string, any>}
 */
export function toOptions(name, value, keys) {
  // A Map, Headers or an Error has no keys, so its contents would be dropped too.
  if (typeof value !== "object" || value === null || (value.constructor !== Object && !isRecord(value))) {
    throw wrongType(name, `an object with the keys ${keys.join(", ")}`, value);
  }
  // In a handler's engine, a callback or an iterator costs several times as much as this loop.
  const names = Object.keys(value);
  for (let index = 0; index < names.length; index++) {
    if (!keys.includes(names[index])) {
      throw new TypeError(`unknown key ${names[index]} in ${name}; expected ${keys.join(", ")}`);
    }
  }
  return value;
}

/**
 * Checks a property or SQL value that states its type. `extraTags` are the types that only one of the two has.
 * @type {(name: string, value: any, extraTags: string[]) => { tag: string, val?: unknown }}
 */
export function toTagged(name, value, extraTags) {
  const { tag, val } = value ?? {};
  if (!["null", "boolean", "integer", "float", "text", "bytes", "timestamp", "uuid", ...extraTags].includes(tag)) {
    throw wrongType(name, "null, a boolean, a number, a string, a Date, bytes or { tag, val }", value);
  }
  switch (tag) {
    case "null":
      return { tag };
    case "boolean":
    case "float":
      if (typeof val !== (tag === "float" ? "number" : tag)) throw wrongType(name, `a ${tag}`, val);
      return { tag, val };
    case "integer":
    case "timestamp":
      return { tag, val: toInteger(name, val) };
    case "unsigned":
      return { tag, val: toInteger(name, val, 0n, 2n ** 64n - 1n) };
    case "bytes":
      return { tag, val: toBytes(name, val) };
    default:
      return { tag, val: toText(name, val) };
  }
}

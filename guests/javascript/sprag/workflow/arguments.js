// A step's arguments: the form that replays compare, and the copies that its tries get.

import { MAX_QUOTED_LENGTH, isPlainJson } from "../exact-json.js";
import { parseJson, toStateJson } from "../json.js";

/** With a list of names, JSON.stringify looks up each of them in every object. */
const MAX_LISTED_NAMES = 100;

const encoder = new TextEncoder();

/**
 * `encoded` is JSON with sorted keys, in which a Set is a sorted array, a Map a sorted array of pairs, and bytes are an
 * array. `copy` returns the values as they are now: the function may change them before the step runs, and a try may
 * change them before the next.
 * @type {(values: unknown[]) => { encoded: Uint8Array, copy: () => unknown[] }}
 */
export function captureArguments(values) {
  const names = Object.create(null);
  if (!isPlainJson(values, names)) {
    const encoded = encoder.encode(encode(values, "args", []));
    const captured = copyArgument(values);
    return { encoded, copy: () => copyArgument(captured) };
  }
  // The built-in functions are many times faster, which a large value needs to stay within the time limit.
  const list = Object.keys(names);
  const canList = list.length <= MAX_LISTED_NAMES && !("__proto__" in names);
  const sorted = canList ? JSON.stringify(values, list.sort()) : encode(values, "args", []);
  const text = JSON.stringify(values);
  return { encoded: encoder.encode(sorted), copy: () => JSON.parse(text) };
}

/** @type {(value: any, path: string, ancestors: object[]) => string} */
function encode(value, path, ancestors) {
  if (value === undefined || value === null) return "null";
  // The JSON of a large BigInt or of -0 depends on what the run has read, which differs in a replay.
  if (typeof value === "bigint" || typeof value === "boolean" || Number.isFinite(value)) return `${value}`;
  if (typeof value === "string" && value.length <= MAX_QUOTED_LENGTH) return JSON.stringify(value);
  if (typeof value !== "object" || value instanceof Number) return toStateJson(path, value);
  if (ancestors.includes(value)) throw new TypeError(`${path} contains itself; pass data that has no cycle`);
  ancestors.push(value);
  const text = encodeObject(value, path, ancestors);
  ancestors.pop();
  return text;
}

/** @type {(value: any, path: string, ancestors: object[]) => string} */
function encodeObject(value, path, ancestors) {
  if (value instanceof Uint8Array) return `[${value.join()}]`;
  const parts = [];
  if (Array.isArray(value) || value instanceof Set || value instanceof Map) {
    const items = Array.isArray(value) ? value : [...value];
    for (let index = 0; index < items.length; index++) {
      parts.push(Number.isFinite(items[index]) ? items[index] : encode(items[index], `${path}[${index}]`, ancestors));
    }
    return `[${items === value ? parts : parts.sort()}]`;
  }
  const names = Object.keys(value);
  if (typeof value.toJSON === "function" || (names.length === 0 && !isPlain(value))) {
    return encode(parseJson(toStateJson(path, value)), path, ancestors);
  }
  if (value instanceof Promise) throw new TypeError(`${path} is a Promise; await it first`);
  if (names.length > 1) names.sort();
  for (let index = 0; index < names.length; index++) {
    const name = names[index];
    if (value[name] === undefined) continue;
    parts.push(`${JSON.stringify(name)}:${encode(value[name], `${path}.${name}`, ancestors)}`);
  }
  return `{${parts.join()}}`;
}

/** @type {(value: object) => boolean} */
function isPlain(value) {
  const prototype = Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

/**
 * Copies a value that `encode` has accepted. An instance of a class can have private state, so it is shared.
 * @type {(value: any) => any}
 */
function copyArgument(value) {
  if (typeof value !== "object" || value === null) return value;
  const prototype = Object.getPrototypeOf(value);
  if (prototype === Array.prototype) return value.map(copyArgument);
  if (prototype === Set.prototype) return new Set([...value].map(copyArgument));
  if (prototype === Map.prototype) return new Map([...value].map(copyArgument));
  if (prototype === Date.prototype) return new Date(value);
  // A Buffer's own `slice` shares its memory.
  if (value instanceof Uint8Array) return Object.setPrototypeOf(new Uint8Array(value), prototype);
  if (!isPlain(value) || typeof value.toJSON === "function") return value;
  const copy = { ...value };
  for (const name in copy) {
    if (typeof copy[name] === "object") copy[name] = copyArgument(copy[name]);
  }
  return prototype === null ? Object.setPrototypeOf(copy, null) : copy;
}

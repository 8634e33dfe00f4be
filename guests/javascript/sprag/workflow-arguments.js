// A step's arguments: the form that replays compare, and the copies that its tries get.

import { parseJson, toStateJson } from "./json.js";

const encoder = new TextEncoder();

/** @type {(value: object) => boolean} */
const isPlain = (value) => [Object.prototype, null].includes(Object.getPrototypeOf(value));

/**
 * JSON with sorted keys. A Set is a sorted array, a Map a sorted array of pairs, and bytes are an array.
 * @type {(values: unknown[]) => Uint8Array}
 */
export function encodeArguments(values) {
  return encoder.encode(encode(values, "args", []));
}

/** @type {(value: any, path: string, ancestors: object[]) => string} */
function encode(value, path, ancestors) {
  if (value === undefined || value === null) return "null";
  // The JSON of a large BigInt or of -0 depends on what the run has read, which differs in a replay.
  if (typeof value === "bigint" || Number.isFinite(value)) return `${value}`;
  if (typeof value !== "object") return toStateJson(path, value);
  if (ancestors.includes(value)) throw new TypeError(`${path} contains itself; pass data that has no cycle`);
  const inner = [...ancestors, value];
  if (value instanceof Uint8Array) return `[${value.join()}]`;
  if (Array.isArray(value) || value instanceof Set || value instanceof Map) {
    const items = [...value].map((item, index) => encode(item, `${path}[${index}]`, inner));
    return `[${Array.isArray(value) ? items : items.sort()}]`;
  }
  if (value instanceof Number) return toStateJson(path, value);
  if (typeof value.toJSON === "function" || (!isPlain(value) && Object.keys(value).length === 0)) {
    return encode(parseJson(toStateJson(path, value)), path, inner);
  }
  if (value instanceof Promise) throw new TypeError(`${path} is a Promise; await it first`);
  const names = Object.keys(value).filter((name) => value[name] !== undefined);
  return `{${names.sort().map((name) => `${JSON.stringify(name)}:${encode(value[name], `${path}.${name}`, inner)}`)}}`;
}

/**
 * Copies a value that `encodeArguments` has accepted. An instance of a class can have private state, so it is shared.
 * @type {(value: any) => any}
 */
export function copyArgument(value) {
  if (typeof value !== "object" || value === null) return value;
  const prototype = Object.getPrototypeOf(value);
  if (prototype === Array.prototype) return value.map(copyArgument);
  if (prototype === Set.prototype) return new Set([...value].map(copyArgument));
  if (prototype === Map.prototype) return new Map([...value].map(copyArgument));
  if (prototype === Date.prototype) return new Date(value);
  if (prototype === Uint8Array.prototype) return value.slice();
  if (!isPlain(value) || typeof value.toJSON === "function") return value;
  return Object.setPrototypeOf(Object.fromEntries(Object.entries(value).map(copyArgument)), prototype);
}

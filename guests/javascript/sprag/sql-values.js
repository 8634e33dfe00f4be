// Converts between JavaScript values and the values of typed SQL statements.

import { dateMillis, toBytes, toInteger, toJson, toText, wrongType } from "./arguments.js";
import { JsonNumber } from "./exact-json.js";
import { parseJson } from "./json.js";

/** @typedef {{ tag: string, val?: any }} Variant */

/** A parameter that is sent as JSON although it is an array, a string or another scalar. */
export class Json {
  /** @param {unknown} value */
  constructor(value) {
    this.text = toJson("value", value);
  }
}

/** @type {(name: string, value: unknown, write: typeof toJson) => Variant} */
function toScalar(name, value, write) {
  if (value === null || value === undefined) return { tag: "null" };
  if (typeof value === "boolean") return { tag: "boolean", val: value };
  if (typeof value === "string") return { tag: "text", val: toText(name, value) };
  if (typeof value === "bigint" && BigInt.asIntN(64, value) !== value) return { tag: "decimal", val: String(value) };
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return { tag: "integer", val: toInteger(name, value) };
  if (typeof value === "number") return { tag: "float", val: value };
  if (value instanceof JsonNumber) return { tag: "decimal", val: value.text };
  if (value instanceof Date) return { tag: "timestamp", val: dateMillis(name, value) * 1000n };
  if (value instanceof ArrayBuffer || ArrayBuffer.isView(value)) return { tag: "bytes", val: toBytes(name, value) };
  if (value instanceof Json) return { tag: "json", val: value.text };
  if (typeof value === "object" && [Object.prototype, null].includes(Object.getPrototypeOf(value))) {
    return { tag: "json", val: write(name, value) };
  }
  throw wrongType(name, "a SQL value (pass a decimal as a string, and other data with sql.json)", value);
}

/** @type {(name: string, value: unknown, write?: typeof toJson) => Variant} */
export function toTyped(name, value, write = toJson) {
  if (!Array.isArray(value)) return { tag: "scalar", val: toScalar(name, value, write) };
  return { tag: "array", val: Array.from(value, (element, index) => toScalar(`${name}[${index}]`, element, write)) };
}

/** @type {(scalar: Variant) => unknown} */
function fromScalar({ tag, val }) {
  switch (tag) {
    case "null":
      return null;
    case "integer":
      return Number.isSafeInteger(Number(val)) ? Number(val) : val;
    case "timestamp":
      // BigInt division rounds towards zero, which is upwards before 1970.
      return new Date(Number(val / 1000n - (val % 1000n < 0n ? 1n : 0n)));
    case "json":
      return parseJson(val);
    default:
      return val;
  }
}

/** @type {(value: Variant) => any} */
export const fromTyped = ({ tag, val }) => (tag === "array" ? val.map(fromScalar) : fromScalar(val));

/** @type {Record<string, (element: any) => unknown>} The other cases of a JSON column need no conversion. */
const FROM_JSON = { timestamp: (micros) => new Date(Math.floor(micros / 1000)), json: parseJson };

/** @type {(column: Variant) => unknown[]} */
export function fromColumn({ tag, val }) {
  if (tag === "typed") return val.map(fromTyped);
  const elements = JSON.parse(val[1]);
  const convert = FROM_JSON[val[0]];
  return convert ? elements.map((/** @type {unknown} */ it) => (it === null ? null : convert(it))) : elements;
}

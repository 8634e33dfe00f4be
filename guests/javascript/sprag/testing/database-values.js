// Converts between the values of the SDK's `sql` and those of a unit test's real database.

import { createRequire } from "node:module";

import { importer } from "./database.js";

/** @import { Variant } from "./values.js" */

const TEXT_ARRAY = 1009;
/** @type {[tag: string, oids: number[], arrayOids: number[]][]} */
const TYPES = [
  ["boolean", [16], [1000]],
  ["bytes", [17], [1001]],
  ["integer", [20, 21, 23], [1016, 1005, 1007]],
  ["float", [700, 701], [1021, 1022]],
  ["json", [114, 3802], [199, 3807]],
  ["timestamp", [1114, 1184], [1115, 1185]],
  // The SDK also returns decimals, UUIDs and dates as strings.
  ["text", [], [TEXT_ARRAY, 1014, 1015, 1182, 1231, 2951]],
];

/** @type {(oid: number, text: string) => any} */
const parse = (oid, text) => createRequire(importer)("pg").types.getTypeParser(oid)(text);

/** @type {(value: Variant) => unknown} */
export function toDatabase({ tag, val }) {
  if (tag === "scalar") return toDatabase(val);
  if (tag === "array") return val.map(toDatabase);
  return tag === "timestamp" ? new Date(Number(val / 1000n)).toISOString() : val;
}

/** @type {(tag: string, text: string | null | undefined) => Variant} */
function toScalar(tag, text) {
  if (text === null || text === undefined) return { tag: "null" };
  if (tag === "boolean") return { tag, val: text === "t" };
  if (tag === "bytes") return { tag, val: new Uint8Array(parse(17, text)) };
  if (tag === "integer") return { tag, val: BigInt(text) };
  if (tag === "float") return { tag, val: Number(text) };
  if (tag === "timestamp") return { tag, val: BigInt(Number(parse(1184, text))) * 1000n };
  return { tag, val: text };
}

/** @type {(oid: number, text: string | undefined) => Variant} */
export function scalarFromDatabase(oid, text) {
  return toScalar(TYPES.find(([, oids]) => oids.includes(oid))?.[0] ?? "text", text);
}

/** @type {(oid: number, text: string | undefined) => Variant} */
export function typedFromDatabase(oid, text) {
  const element = TYPES.find(([, , oids]) => oids.includes(oid))?.[0];
  if (!element || !text) return { tag: "scalar", val: scalarFromDatabase(oid, text) };
  return { tag: "array", val: parse(TEXT_ARRAY, text).map((/** @type {string} */ item) => toScalar(element, item)) };
}

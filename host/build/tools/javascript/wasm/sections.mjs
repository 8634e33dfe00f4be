// Decodes a WebAssembly module, except for its functions' instructions.

import { Reader, UnsupportedFeature } from "./reader.mjs";

/**
 * @typedef {{ parameters: string[], results: string[], signature: string }} FunctionType
 * @typedef {"function" | "table" | "memory" | "global"} Kind
 * @typedef {{ literal: string } | { global: number } | { function: number }} Constant
 *
 * @typedef {object} Layout What instantiation needs, as JSON.
 * @property {FunctionType[]} types
 * @property {number[]} functions The type of each function, including the imported ones.
 * @property {{ module: string, name: string, kind: Kind, type: any }[]} imports
 * @property {{ name: string, kind: Kind, index: number }[]} exports
 * @property {{ element: string, initial: number, maximum?: number }[]} tables
 * @property {{ initial: number, maximum?: number }[]} memories
 * @property {{ value: string, mutable: boolean, initial: Constant }[]} globals
 * @property {{ table: number, offset?: Constant, items: Constant[] }[]} elements
 * @property {{ offset?: Constant, base64: string }[]} data
 * @property {number} [start]
 */

const HEADER_BYTES = 8;
/** @type {Kind[]} */
const KINDS = ["function", "table", "memory", "global"];

/** @type {(reader: Reader) => FunctionType} */
function readFunctionType(reader) {
  if (reader.byte() !== 0x60) throw new UnsupportedFeature("garbage collection");
  const parameters = reader.list(() => reader.valueType());
  const results = reader.list(() => reader.valueType());
  return { parameters, results, signature: `${parameters}:${results}` };
}

/** @type {(reader: Reader) => { initial: number, maximum?: number }} */
function readLimits(reader) {
  const flags = reader.byte();
  if (flags > 1) throw new UnsupportedFeature(flags & 2 ? "threads" : "64-bit addresses");
  return { initial: reader.unsigned(), maximum: flags ? reader.unsigned() : undefined };
}

/** @type {Record<Kind, (reader: Reader) => any>} */
const readType = {
  function: (reader) => reader.unsigned(),
  table: (reader) => ({ element: reader.valueType(), ...readLimits(reader) }),
  memory: readLimits,
  global: (reader) => ({ value: reader.valueType(), mutable: reader.byte() === 1 }),
};

/** @type {(reader: Reader) => { name: string, kind: Kind }} */
function readNameAndKind(reader) {
  const name = reader.slice().toString();
  const kind = KINDS[reader.byte()];
  if (!kind) throw new UnsupportedFeature("exception handling");
  return { name, kind };
}

/** @type {(reader: Reader) => Layout["imports"][0]} */
function readImport(reader) {
  const module = reader.slice().toString();
  const { name, kind } = readNameAndKind(reader);
  return { module, name, kind, type: readType[kind](reader) };
}

/** @type {(reader: Reader) => Constant} */
function readConstant(reader) {
  const opcode = reader.byte();
  const literal = reader.literal(opcode);
  let constant;
  if (literal !== undefined) constant = { literal };
  else if (opcode === 0x23) constant = { global: reader.unsigned() };
  else if (opcode === 0xd2) constant = { function: reader.unsigned() };
  if (!constant || reader.byte() !== 0x0b) throw new UnsupportedFeature("extended constant expressions");
  return constant;
}

/** @type {(reader: Reader) => Layout["elements"][0]} */
function readElements(reader) {
  const flags = reader.unsigned();
  const mode = ["active", "passive", "active with table", "declarative"][flags & 3];
  const table = mode === "active with table" ? reader.unsigned() : 0;
  const offset = mode.startsWith("active") ? readConstant(reader) : undefined;
  const hasExpressions = flags & 4;
  if (mode !== "active" && hasExpressions) reader.valueType();
  else if (mode !== "active") reader.byte();
  const items = reader.list(() => (hasExpressions ? readConstant(reader) : { function: reader.unsigned() }));
  return { table, offset, items: mode === "declarative" ? [] : items };
}

/** @type {(reader: Reader) => Layout["data"][0]} */
function readData(reader) {
  const mode = ["active", "passive", "active with memory"][reader.unsigned()];
  if (mode === "active with memory") reader.unsigned();
  return { offset: mode === "passive" ? undefined : readConstant(reader), base64: reader.slice().toString("base64") };
}

/** @type {(bytes: Buffer) => { layout: Layout, bodies: Buffer[] }} */
export function decodeSections(bytes) {
  const file = new Reader(bytes.subarray(HEADER_BYTES));
  /** @type {Map<number, Reader>} */
  const sections = new Map();
  while (!file.isAtEnd) sections.set(file.byte(), new Reader(file.slice()));
  /** @type {<T>(id: number, read: (reader: Reader) => T) => T[]} */
  const section = (id, read) => {
    const reader = sections.get(id);
    return reader ? reader.list(() => read(reader)) : [];
  };
  const imports = section(2, readImport);
  const imported = (/** @type {Kind} */ kind) => imports.filter((item) => item.kind === kind).map(({ type }) => type);
  const layout = {
    types: section(1, readFunctionType),
    imports,
    functions: [...imported("function"), ...section(3, readType.function)],
    tables: section(4, readType.table),
    memories: section(5, readType.memory),
    globals: section(6, (reader) => ({ ...readType.global(reader), initial: readConstant(reader) })),
    exports: section(7, (reader) => ({ ...readNameAndKind(reader), index: reader.unsigned() })),
    start: sections.get(8)?.unsigned(),
    elements: section(9, readElements),
    data: section(11, readData),
  };
  if (imported("memory").length + layout.memories.length > 1) throw new UnsupportedFeature("several memories");
  return { layout, bodies: section(10, (reader) => reader.slice()) };
}

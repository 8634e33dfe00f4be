// Instantiates a translated module.

import { LinkError } from "./errors.mjs";
import * as helperExports from "./helpers.mjs";
import { Global, Memory, Table } from "./storage.mjs";
import { fromRaw, importFunction } from "./values.mjs";

/**
 * @typedef {import("../sections.mjs").Layout} Layout
 * @typedef {{ layout: Layout, chunks: ((state: State, helpers: object) => () => void)[] }} Translation
 *
 * @typedef {object} State Translated code reaches it as `x`.
 * @property {Function[]} functions
 * @property {Global[]} globals
 * @property {Table[]} tables
 * @property {Memory} memory Absent if the module has none.
 * @property {unknown[][]} elements
 * @property {Uint8Array[]} data
 */

// A bundled namespace has getters, which are slow.
const helpers = { ...helperExports };

/** @type {(size: number, maximum: number | undefined, limits: Layout["memories"][0]) => boolean} */
const fits = (size, maximum, limits) => size >= limits.initial && (maximum ?? Infinity) <= (limits.maximum ?? Infinity);

/** @type {Record<string, (value: any, type: any, layout: Layout) => any>} Each returns false for a wrong value. */
const IMPORTERS = {
  function(value, type, { types }) {
    const raw = typeof value === "function" && importFunction(value, types[type]);
    return raw && raw.signature === types[type].signature && raw;
  },
  table: (value, type) =>
    value instanceof Table && value.element === type.element && fits(value.length, value.maximum, type) && value,
  memory: (value, type) => value instanceof Memory && fits(value.pages, value.maximum, type) && value,
  global(value, type) {
    if (value instanceof Global) return value.valueType === type.value && value.mutable === type.mutable && value;
    const isReference = type.value === "externref" || type.value === "anyfunc";
    const hasType = isReference || typeof value === (type.value === "i64" ? "bigint" : "number");
    return hasType && !type.mutable && new Global(type, value);
  },
};

/** @type {(layout: Layout, imports: any) => State} */
function createState(layout, imports) {
  /** @type {Record<string, any[]>} */
  const imported = { function: [], table: [], memory: [], global: [] };
  for (const { module, name, kind, type } of layout.imports) {
    if (!imports?.[module]) throw new TypeError(`the WebAssembly module's imports lack the object "${module}"`);
    const value = IMPORTERS[kind](imports[module][name], type, layout);
    if (!value) throw new LinkError(`the import "${name}" of "${module}" must be a ${kind} of the declared type`);
    imported[kind].push(value);
  }
  return {
    functions: imported.function,
    globals: imported.global,
    tables: [...imported.table, ...layout.tables.map((type) => new Table(type, null))],
    memory: layout.memories.length > 0 ? new Memory(layout.memories[0]) : imported.memory[0],
    elements: [],
    data: layout.data.map(({ base64 }) => /** @type {any} */ (Uint8Array).fromBase64(base64)),
  };
}

/** @type {(state: State, constant: import("../sections.mjs").Constant) => any} */
function evaluate(state, constant) {
  if ("function" in constant) return state.functions[constant.function];
  if ("global" in constant) return state.globals[constant.global].raw;
  const { literal } = constant;
  if (literal === "null") return null;
  return literal.endsWith("n") ? BigInt(literal.slice(0, -1)) : Number(literal);
}

/** @type {(layout: Layout, state: State) => void} */
function copySegments(layout, state) {
  state.elements = layout.elements.map(({ items }) => items.map((item) => evaluate(state, item)));
  layout.elements.forEach(({ table, offset, items }, index) => {
    if (offset) state.tables[table].copyFrom(state.elements[index].splice(0), evaluate(state, offset), 0, items.length);
  });
  layout.data.forEach(({ offset }, index) => {
    if (!offset) return;
    state.memory.copyFrom(state.data[index], evaluate(state, offset), 0, state.data[index].length);
    state.data[index] = new Uint8Array();
  });
}

/** @type {(translation: Translation, imports: unknown) => Record<string, any>} Returns the exports. */
export function instantiate({ layout, chunks }, imports) {
  const state = createState(layout, imports);
  const binders = chunks.map((chunk) => chunk(state, helpers));
  layout.functions.forEach((type, index) => Object.assign(state.functions[index], layout.types[type]));
  for (const type of layout.globals) {
    state.globals.push(new Global(type, fromRaw(type.value, evaluate(state, type.initial))));
  }
  for (const bind of binders) bind();
  copySegments(layout, state);
  if (layout.start !== undefined) state.functions[layout.start]();

  const exports = Object.create(null);
  const objects = { table: state.tables, memory: [state.memory], global: state.globals };
  for (const { name, kind, index } of layout.exports) {
    exports[name] = kind === "function" ? fromRaw("anyfunc", state.functions[index]) : objects[kind][index];
  }
  return Object.freeze(exports);
}

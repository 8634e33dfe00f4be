// Converts values and functions between JavaScript and translated code, which relies on their types.

/**
 * @typedef {import("../sections.mjs").FunctionType} FunctionType
 * @typedef {Function & FunctionType & { exported?: Function }} RawFunction
 */

/** @type {WeakMap<Function, RawFunction>} By exported function. */
const rawFunctions = new WeakMap();

/** @type {(type: string, value: any) => any} */
export function toRaw(type, value) {
  if (type === "i32") return value | 0;
  if (type === "externref") return value;
  if (type === "i64") return BigInt.asUintN(64, value);
  if (type === "f32") return Math.fround(value);
  if (type === "f64") return +value;
  if (value !== null && !rawFunctions.has(value)) throw new TypeError("expected an exported WebAssembly function");
  return rawFunctions.get(value) ?? null;
}

/** @type {(type: string, value: any) => any} */
export function fromRaw(type, value) {
  if (type === "i64") return BigInt.asIntN(64, value);
  if (type !== "anyfunc" || value === null) return value;
  value.exported ??= wrap(value, value, toRaw, fromRaw);
  rawFunctions.set(value.exported, value);
  return value.exported;
}

/** @type {(callee: Function, type: FunctionType, toCallee: typeof toRaw, toCaller: typeof toRaw) => Function} */
function wrap(callee, { parameters, results }, toCallee, toCaller) {
  return (/** @type {unknown[]} */ ...values) => {
    values.length = parameters.length;
    for (let index = 0; index < values.length; index++) values[index] = toCallee(parameters[index], values[index]);
    const result = Reflect.apply(callee, undefined, values);
    if (results.length === 0) return undefined;
    if (results.length === 1) return toCaller(results[0], result);
    const list = [...result];
    if (list.length !== results.length) throw new TypeError(`expected ${results.length} results, got ${list.length}`);
    return list.map((value, index) => toCaller(results[index], value));
  };
}

/** @type {(callee: Function, type: FunctionType) => RawFunction} Another instance's function keeps its own type. */
export const importFunction = (callee, type) =>
  rawFunctions.get(callee) ?? Object.assign(wrap(callee, type, fromRaw, toRaw), type);

// The contract's `compute` interface. The build adds it to every world.

const host = /** @type {any} */ (globalThis)[Symbol.for("sprag.host")];
const functions = host.imports["sprag:handler/compute"];

/** @type {() => Record<string, (...values: any[]) => any>} Call it for each use of the interface. */
export function compute() {
  host.requireCompute();
  return functions;
}

// Describes the local variables that a step's function captures, which the host compares after a change of `env`.
// `sprag build` exposes them (step-closures.mjs). A step without a description counts as affected by every setting.

/** These bound the cost of a step that captures a large value. */
const MAX_VALUES = 1000;
const MAX_LENGTH = 32 << 10;

const runtime = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
const host = Reflect.get(globalThis, Symbol.for("sprag.host"));

/**
 * Instances of `ignored` cannot depend on a variable.
 * @type {(code: Function, ignored: Function[]) => string | undefined}
 */
export function describeClosure(code, ignored) {
  const closure = runtime?.closure;
  if (closure?.code !== code || Object.keys(host.variables).length === 0) return undefined;
  runtime.closure = undefined;
  let remaining = MAX_VALUES;

  /** @type {(value: any) => unknown} */
  function toData(value) {
    if (--remaining < 0 || value?.length > MAX_LENGTH) throw new RangeError("the closure is too large");
    if (typeof value === "bigint" || typeof value === "symbol") return String(value);
    if (Object(value) !== value || value instanceof Date) return value;
    if (Array.isArray(value) || value instanceof Set || value instanceof Map) return Array.from(value, toData);
    const prototype = Object.getPrototypeOf(value);
    if (prototype === Object.prototype || prototype === null) {
      const data = Object.create(null);
      for (const name in value) {
        const member = Object.getOwnPropertyDescriptor(value, name);
        data[name] = toData(member?.get ?? member?.value);
      }
      return data;
    }
    if (ignored.some((type) => value instanceof type)) return null;
    if ([Error, RegExp, URL, URLSearchParams, Uint8Array].some((type) => value instanceof type)) return String(value);
    throw new TypeError("a function or an instance of a class can have hidden state");
  }

  try {
    const [captured, varying] = closure.read();
    const kind = varying.some(isPosition) ? "position" : "varying";
    const text = JSON.stringify({ kind: closure.repeats ? kind : "fixed", values: toData(captured) });
    return text.length > MAX_LENGTH ? undefined : text;
  } catch {
    // Also for a variable that is not initialised yet. The step itself is valid.
    return undefined;
  }
}

/** @type {(value: unknown) => boolean} */
const isPosition = (value) => typeof value === "number" || typeof value === "bigint" || value instanceof Date;

// Node's deep equality. The `assert` package's version is older: it finds any two URLs equal, and ignores an error's
// cause.

/** @type {(value: unknown) => value is object} */
const isObject = (value) => typeof value === "object" && value !== null;
/** @type {(value: object) => string} */
const tagOf = (value) => Object.prototype.toString.call(value);

/** @type {(value: any, isStrict: boolean) => (string | symbol)[]} */
const keysOf = (value, isStrict) =>
  Reflect.ownKeys(value).filter(
    (key) => (isStrict || typeof key === "string") && Object.prototype.propertyIsEnumerable.call(value, key),
  );

/**
 * The parts of a value that are not enumerable properties.
 * @type {(value: any) => unknown[]}
 */
function internalsOf(value) {
  if (Array.isArray(value)) return [value.length];
  if (value instanceof Date) return [value.getTime()];
  if (value instanceof RegExp) return [value.source, value.flags, value.lastIndex];
  if (value instanceof URL) return [value.href];
  if (value instanceof Error) return [value.name, value.message, value.cause, Reflect.get(value, "errors")];
  if (value instanceof ArrayBuffer) return [new Uint8Array(value)];
  if (value instanceof DataView) return [new Uint8Array(value.buffer, value.byteOffset, value.byteLength)];
  if (tagOf(value) === "[object KeyObject]") return [value.export()];
  return [Number, String, Boolean, BigInt, Symbol].some((box) => value instanceof box) ? [value.valueOf()] : [];
}

/** @type {(left: any, right: any, isEqual: (left: unknown, right: unknown) => boolean) => boolean} */
function haveSameMembers(left, right, isEqual) {
  const unmatched = [...right];
  for (const member of left) {
    const index = unmatched.findIndex((candidate) => isEqual(member, candidate));
    if (index < 0) return false;
    unmatched.splice(index, 1);
  }
  return unmatched.length === 0;
}

/**
 * `ancestors` holds the pairs that are being compared, and ends the recursion in a cycle.
 * @type {(left: any, right: any, isStrict: boolean, ancestors: unknown[][]) => boolean}
 */
function compare(left, right, isStrict, ancestors) {
  if (Object.is(left, right)) return true;
  if (!isObject(left) || !isObject(right)) return !isStrict && !isObject(left) && !isObject(right) && left == right;
  if (ancestors.some(([first, second]) => first === left && second === right)) return true;
  if (tagOf(left) !== tagOf(right) || left instanceof URL !== right instanceof URL) return false;
  if (isStrict && Object.getPrototypeOf(left) !== Object.getPrototypeOf(right)) return false;
  const path = [...ancestors, [left, right]];
  /** @type {(first: unknown, second: unknown) => boolean} */
  const isEqual = (first, second) => compare(first, second, isStrict, path);
  const [keys, otherKeys, internals] = [keysOf(left, isStrict), new Set(keysOf(right, isStrict)), internalsOf(right)];
  return (
    keys.length === otherKeys.size &&
    internalsOf(left).every((part, index) => isEqual(part, internals[index])) &&
    keys.every((key) => otherKeys.has(key) && isEqual(Reflect.get(left, key), Reflect.get(right, key))) &&
    (!(left instanceof Set || left instanceof Map) || haveSameMembers(left, right, isEqual))
  );
}

/** @type {(left: unknown, right: unknown) => boolean} */
export const isDeepEqual = (left, right) => compare(left, right, false, []);
/** @type {(left: unknown, right: unknown) => boolean} */
export const isDeepStrictEqual = (left, right) => compare(left, right, true, []);

// JSON that keeps its values: each one is read or written exactly, or refused.
// The handler SDK and the TypeScript client have identical copies of this file.

const NUMBER = /^-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?$/;
// A double holds every number of up to 15 digits with an exponent of up to two. A match inside a string only costs time.
// In a handler's engine, one combined pattern, or {16} for the repetition, takes about ten times as long.
const LONG_DIGITS = new RegExp(`${"[\\d.]".repeat(16)}[eE\\s,\\]}]`);
const LONG_EXPONENT = /\d[eE][-+\d]\d\d+[\s,\]}]/;
const NEGATIVE_ZERO = /-0[.0]*[\s,\]}]/;
const STRING = /"[^"\\]*(?:\\.[^"\\]*)*"/;
const ORDINARY_NUMBER = /(?!-0[.0]*(?![\d.]))-?[\d.]{1,15}(?![\d.eE])/;
// Captures each other number. A callback is slow in a handler's engine, so one match also skips many tokens.
const NEXT_NUMBER = new RegExp(
  `((?:[^"\\d-]+|${STRING.source}|${ORDINARY_NUMBER.source}){0,256})(-?\\d[\\d.eE+-]*)?`,
  "g",
);
// Node.js 20 has no JSON.rawJSON, so the text of a number replaces this string after JSON.stringify.
const PLACEHOLDER = "\0";
const QUOTED_PLACEHOLDER = '"\\u0000"';
// The time to create a BigInt grows with the square of its length.
const MAX_BIGINT_DIGITS = 1000;
// In a handler's engine, JSON.stringify reserves six characters for each one, so longer strings are quoted in parts.
export const MAX_QUOTED_LENGTH = 4096;
// From this length, checking an array's items takes less time and memory than passing each to a replacer.
const LONG_ARRAY = 16;
const MAX_PLAIN_DEPTH = 32;

/** A JSON number with all its digits. Arithmetic uses the nearest double. */
export class JsonNumber extends Number {
  /** @param {string | number | bigint} value */
  constructor(value) {
    const text = String(value);
    if (!NUMBER.test(text)) throw new TypeError("the argument of JsonNumber is not a JSON number");
    super(text);
    this.text = text;
    Object.freeze(this);
  }

  /** @param {number} [radix] */
  toString(radix = 10) {
    return radix === 10 ? this.text : super.toString(radix);
  }

  /** Keeps the digits in the built-in JSON.stringify too. */
  toJSON() {
    return Reflect.get(JSON, "rawJSON")?.(this.text) ?? this.text;
  }
}

/** @param {string} number */
function significantDigits(number) {
  const digits = number.replace(/[eE].*|[-.]/g, "").replace(/^0+/, "");
  let end = digits.length;
  while (digits[end - 1] === "0") end--;
  return digits.slice(0, end);
}

/** @type {(text: string) => number | bigint | JsonNumber} */
function readNumber(text) {
  const double = Number(text);
  if (double % 1 !== 0 && String(double) === text) return double;
  // Other languages write 0.00001 as 1e-05.
  const mantissa = text.slice(0, text.indexOf("e") + 1);
  if (mantissa !== "" && double.toExponential().startsWith(mantissa)) return double;
  if (!/[.eE]/.test(text)) {
    if (Number.isSafeInteger(double)) return double;
    return text.length <= MAX_BIGINT_DIGITS ? BigInt(text) : new JsonNumber(text);
  }
  if (!Number.isFinite(double)) return new JsonNumber(text);
  if (String(double) === text) return double;
  const digits = significantDigits(text);
  const shortest = significantDigits(String(double));
  // printf's %.17g writes an ordinary amount such as 0.1 as 0.10000000000000001.
  const isPadded =
    shortest.length <= 12 && digits.length === 17 && digits === significantDigits(double.toPrecision(17));
  return digits === shortest || isPadded ? double : new JsonNumber(text);
}

/** @param {string} text */
const removeSpaces = (text) => text.replaceAll(" ", "").replaceAll("\n", "");

/**
 * An integer beyond 2^53 becomes a BigInt, and any other number that a double would change becomes a JsonNumber.
 * @param {string} text
 * @param {(value: number | bigint) => void} [onRead] Receives each BigInt and negative zero.
 * @returns {any}
 */
export function parse(text, onRead) {
  const value = JSON.parse(text);
  // `includes` is much faster than a pattern in a handler's engine.
  const hasNegativeZero = text.includes("-0") && NEGATIVE_ZERO.test(text);
  const isUnusual = hasNegativeZero || LONG_DIGITS.test(text) || LONG_EXPONENT.test(text);
  if (!isUnusual && typeof value !== "number") return value;
  // Computed doubles have up to 17 digits. In a long text, one comparison takes less time than examining each.
  const canCompare = text.length > MAX_QUOTED_LENGTH && isPlainJson([value]);
  if (canCompare && removeSpaces(JSON.stringify(value)) === removeSpaces(text)) return value;

  /** @type {(bigint | JsonNumber)[]} */
  const exact = [];
  const marked = text.replace(NEXT_NUMBER, (match, skipped, token) => {
    if (token === undefined) return match;
    const number = readNumber(token);
    if (typeof number === "bigint" || Object.is(number, -0)) onRead?.(/** @type {number | bigint} */ (number));
    return typeof number === "number" ? match : `${skipped}"${exact.push(number) - 1}"`;
  });
  if (exact.length === 0) return value;

  // The two trees have one shape. Where the first has a number and the second a string, that is an index of `exact`.
  const root = [value];
  /** @type {any[]} Pairs of nodes. */
  const pending = [root, [JSON.parse(marked)]];
  while (pending.length > 0) {
    const marks = pending.pop();
    const target = pending.pop();
    const keys = Array.isArray(target) ? undefined : Object.keys(target);
    const { length } = keys ?? target;
    for (let index = 0; index < length; index++) {
      const key = keys ? keys[index] : index;
      const item = target[key];
      if (typeof item === "number" && typeof marks[key] === "string") target[key] = exact[Number(marks[key])];
      else if (typeof item === "object" && item !== null) pending.push(item, marks[key]);
    }
  }
  return root[0];
}

/** @type {(map: Map<unknown, unknown>, refuse: (problem: string) => never) => object} */
function mapToObject(map, refuse) {
  const object = Object.create(null);
  for (const [key, value] of map) {
    const isName = typeof key === "string" || typeof key === "bigint" || Number.isSafeInteger(key);
    if (!isName) refuse("a Map with a key that is neither a string nor an integer");
    if (String(key) in object) refuse("a Map with two keys that are the same string");
    object[String(key)] = value;
  }
  return object;
}

/** Whether JSON.stringify would write `{}` for an object that keeps its data elsewhere. @param {object} instance */
function hidesItsData(instance) {
  if (Object.keys(instance).length > 0) return false;
  // Stops before Object.prototype, which may be that of another realm.
  for (let type = Object.getPrototypeOf(instance); Object.getPrototypeOf(type); type = Object.getPrototypeOf(type)) {
    if (Reflect.ownKeys(type).some((key) => key !== "constructor")) return true;
  }
  return false;
}

/** Converts an object that is neither plain nor an array. @type {(item: any, refuse: (problem: string) => never) => unknown} */
function convertInstance(item, refuse) {
  if (item instanceof Map) return mapToObject(item, refuse);
  if (item instanceof Set) return [...item];
  if (item instanceof Number || item instanceof String || item instanceof Boolean) return item.valueOf();
  if (item instanceof Error) {
    // These members are not enumerable.
    const { name, message, cause, errors } = /** @type {AggregateError} */ (item);
    return Object.assign({ name, message, cause, errors }, item);
  }
  if (item instanceof Promise) refuse("a Promise; await it first");
  if (item instanceof ArrayBuffer || ArrayBuffer.isView(item)) refuse("bytes; convert them to Base64 or to an array");
  if (hidesItsData(item)) {
    const type = item[Symbol.toStringTag] ?? item.constructor?.name;
    refuse(`an instance of ${type}, which has no enumerable properties; convert it, or give it a toJSON method`);
  }
  return item;
}

/** @type {(text: string) => string} */
function quoteInParts(text) {
  let quoted = "";
  let start = 0;
  while (start < text.length) {
    let end = start + MAX_QUOTED_LENGTH;
    // The halves of a split surrogate pair would be escaped.
    if ((text.codePointAt(end - 1) ?? 0) > 0xffff) end++;
    quoted += JSON.stringify(text.slice(start, end)).slice(1, -1);
    start = end;
  }
  return `"${quoted}"`;
}

/**
 * Whether the built-in JSON functions write and read this array or object unchanged. False for long strings and for
 * deep nesting, which includes cycles.
 * @param {any} value
 * @param {Record<string, true>} [names] Gets the names of its members, at any depth.
 * @returns {boolean}
 */
export function isPlainJson(value, names, depth = 0) {
  if (depth > MAX_PLAIN_DEPTH || value.toJSON !== undefined) return false;
  const type = Object.getPrototypeOf(value);
  if (type !== Object.prototype && type !== Array.prototype) return false;
  const keys = type === Object.prototype ? Object.keys(value) : undefined;
  const { length } = keys ?? value;
  for (let index = 0; index < length; index++) {
    const item = value[keys ? keys[index] : index];
    if (names && keys) names[keys[index]] = true;
    if (typeof item === "number") {
      if (!(item === 0 ? 1 / item > 0 : item < 2 ** 53 && item > -(2 ** 53))) return false;
    } else if (typeof item === "string") {
      if (item.length > MAX_QUOTED_LENGTH) return false;
    } else if (typeof item === "object") {
      if (item !== null && !isPlainJson(item, names, depth + 1)) return false;
    } else if (typeof item !== "boolean") {
      return false;
    }
  }
  return true;
}

/**
 * Throws a TypeError where JSON.stringify would lose a value. Properties that are undefined or functions are omitted.
 * @param {string} name The value's name in errors.
 * @param {unknown} value
 * @param {(value: number | bigint) => boolean} keepsForm Whether a BigInt beyond 2^53 is written as a number instead of
 *   a string, and negative zero with its sign.
 * @param {boolean} [marksDoubles] Writes a double from 2^53 with an exponent, so that `parse` returns no BigInt for it.
 * @returns {string}
 */
export function stringify(name, value, keepsForm, marksDoubles = false) {
  /** @type {string[]} */
  const literals = [];
  /** @param {string} text */
  const literal = (text) => {
    literals.push(text);
    return PLACEHOLDER;
  };
  let currentKey = "";
  /** @type {(problem: string) => never} */
  const refuse = (problem) => {
    throw new TypeError(`${name} contains ${problem}${currentKey && ` (at ${JSON.stringify(currentKey)})`}`);
  };

  /** `this[key]` is the value before its toJSON. @type {(this: any, key: string, item: any) => unknown} */
  function replace(key, item) {
    const original = this[key];
    currentKey = key;
    if (typeof original === "object" && original !== item) {
      if (original instanceof JsonNumber) return literal(original.text);
      if (item === null && original instanceof Date) refuse("an invalid Date");
    } else if (typeof original === "bigint" && keepsForm(original)) {
      return literal(String(original));
    }
    if (typeof item === "object") {
      if (item === null) return item;
      if (Array.isArray(item)) {
        return item.length >= LONG_ARRAY && isPlainJson(item) ? literal(JSON.stringify(item)) : item;
      }
      const type = Object.getPrototypeOf(item);
      if (type === Object.prototype || type === null) return item;
      if (item instanceof JsonNumber) return literal(item.text);
      item = convertInstance(item, refuse);
    }
    switch (typeof item) {
      case "string":
        if (item.length > MAX_QUOTED_LENGTH) return literal(quoteInParts(item));
        return item === PLACEHOLDER ? literal(QUOTED_PLACEHOLDER) : item;
      case "number":
        if (!Number.isFinite(item)) refuse(`${item}, which JSON cannot hold`);
        if (marksDoubles && Math.abs(item) >= 2 ** 53) return literal(item.toExponential());
        return item === 0 && 1 / item < 0 && keepsForm(item) ? literal("-0") : item;
      case "bigint":
        return Number.isSafeInteger(Number(item)) || keepsForm(item) ? literal(String(item)) : String(item);
      case "symbol":
        return refuse("a symbol");
      case "function":
        if (Array.isArray(this)) refuse("a function in an array");
    }
    return item;
  }

  const text = JSON.stringify(value, replace);
  if (text === undefined) throw new TypeError(`${name} must be a JSON value; got ${typeof value}`);
  if (literals.length === 0) return text;
  let next = 0;
  return text.replaceAll(QUOTED_PLACEHOLDER, (token, offset) => {
    // The same characters can be the end of a longer string, or a key.
    const isValue = text[offset - 1] !== "\\" && text[offset + token.length] !== ":";
    return isValue ? literals[next++] : token;
  });
}

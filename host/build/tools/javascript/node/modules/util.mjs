// Node's own formatter, which the prelude has loaded, and the rest from the `util` package.

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import legacy from "util/util.js";

import { isDeepStrictEqual } from "../equality.mjs";
import { checkFunction } from "../errors.mjs";
import timers from "./timers-promises.mjs";

const { util } = Reflect.get(globalThis, Symbol.for("sprag.runtime"));
const { format, formatWithOptions, inspect, stripVTControlCharacters } = util;
const custom = Symbol.for("nodejs.util.promisify.custom");

/** @type {(original: any) => Function} */
function promisify(original) {
  checkFunction("original", original);
  if (original[custom]) return original[custom];
  if (original === setTimeout) return timers.setTimeout;
  if (original === setImmediate) return timers.setImmediate;
  /** @type {(this: unknown, ...values: unknown[]) => Promise<unknown>} */
  const promisified = function (...values) {
    return new Promise((resolve, reject) => {
      /** @type {(error: unknown, value: unknown) => void} */
      const callback = (error, value) => (error ? reject(error) : resolve(value));
      original.call(this, ...values, callback);
    });
  };
  Object.defineProperty(promisified, custom, { value: promisified, configurable: true });
  return Object.defineProperties(promisified, Object.getOwnPropertyDescriptors(original));
}

/** @type {(tag: string) => (value: unknown) => boolean} */
const hasTag = (tag) => (value) => Object.prototype.toString.call(value) === `[object ${tag}]`;

const types = {
  ...legacy.types,
  isDate: (/** @type {unknown} */ value) => value instanceof Date,
  isRegExp: (/** @type {unknown} */ value) => value instanceof RegExp,
  isNativeError: Reflect.get(Error, "isError"),
  isPromise: (/** @type {unknown} */ value) => value instanceof Promise,
  isKeyObject: hasTag("KeyObject"),
  isCryptoKey: (/** @type {unknown} */ value) => value instanceof CryptoKey,
};

export default {
  ...Object.fromEntries(Object.entries(legacy).filter(([name]) => /^(is[A-Z]|_extend|callbackify)/.test(name))),
  ...{ format, formatWithOptions, inspect, stripVTControlCharacters, types, TextEncoder, TextDecoder },
  promisify: Object.assign(promisify, { custom }),
  isBuffer: Buffer.isBuffer,
  /** @type {(constructor: any, parent: any) => void} */
  inherits(constructor, parent) {
    Object.setPrototypeOf(constructor.prototype, parent.prototype);
    Object.defineProperty(constructor, "super_", { value: parent, writable: true, configurable: true });
  },
  /** @type {(original: Function, message: string) => Function} */
  deprecate(original, message) {
    let hasWarned = false;
    const warn = () => {
      if (!hasWarned) console.warn(`DeprecationWarning: ${message}`);
      hasWarned = true;
    };
    return new Proxy(original, {
      apply: (...call) => (warn(), Reflect.apply(...call)),
      construct: (...call) => (warn(), Reflect.construct(...call)),
    });
  },
  // As on Node without NODE_DEBUG.
  debuglog: () => Object.assign(() => {}, { enabled: false }),
  toUSVString: (/** @type {unknown} */ value) => `${value}`.toWellFormed(),
  isDeepStrictEqual,
};

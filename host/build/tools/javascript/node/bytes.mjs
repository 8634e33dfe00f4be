// Argument handling that node:crypto and node:zlib share.

import { checkFunction, invalidType } from "./errors.mjs";

/** @type {(name: string, value: unknown, encoding?: any) => Uint8Array} */
export function toBytes(name, value, encoding) {
  if (typeof value === "string") return Buffer.from(value, Buffer.isEncoding(encoding) ? encoding : "utf8");
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  throw invalidType(name, "of type string or an instance of Buffer, TypedArray, or DataView", value);
}

/**
 * Derives a function's callback form. Node throws for invalid arguments and passes other errors to the callback.
 * @type {(compute: (...values: any[]) => unknown) => (...values: any[]) => void}
 */
export function withCallback(compute) {
  return (...values) => {
    const callback = values.pop();
    checkFunction("callback", callback);
    try {
      process.nextTick(callback, null, compute(...values));
    } catch (/** @type {any} */ error) {
      if (/^ERR_(INVALID_ARG|OUT_OF_RANGE|CRYPTO)/.test(error.code)) throw error;
      process.nextTick(callback, error);
    }
  };
}

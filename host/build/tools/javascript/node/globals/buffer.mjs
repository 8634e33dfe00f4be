// `Buffer`: the `buffer` package with Node's string conversions. The package's own lack base64url, treat invalid input
// differently, and are slow in an interpreter.

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { Buffer, SlowBuffer } from "buffer/index.js";

import { checkInteger, invalidType, nodeError } from "../errors.mjs";

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
/** @type {any} */
const Bytes = Uint8Array;

/** @type {(units: Uint8Array | Uint16Array) => string} */
function fromCodeUnits(units) {
  let text = "";
  for (let at = 0; at < units.length; at += 4096) {
    text += Reflect.apply(String.fromCharCode, undefined, units.subarray(at, at + 4096));
  }
  return text;
}

/** @type {(text: string, units: Uint8Array | Uint16Array) => Uint8Array} */
function toCodeUnits(text, units) {
  for (let at = 0; at < text.length; at++) units[at] = text.charCodeAt(at);
  return new Uint8Array(units.buffer);
}

/**
 * Node accepts both alphabets, skips other characters, and stops at the padding.
 * @type {(text: string) => Uint8Array}
 */
function fromBase64(text) {
  const digits = text
    .split("=", 1)[0]
    .replaceAll("-", "+")
    .replaceAll("_", "/")
    .replace(/[^A-Za-z0-9+/]/g, "");
  return Bytes.fromBase64(digits.length % 4 === 1 ? digits.slice(0, -1) : digits);
}

/** @type {(text: string) => Uint8Array} */
function fromHex(text) {
  const invalid = text.search(/[^0-9a-fA-F]/);
  return Bytes.fromHex(text.slice(0, (invalid < 0 ? text.length : invalid) & ~1));
}

/** @type {(text: string) => Uint8Array} */
const fromLatin1 = (text) => toCodeUnits(text, new Uint8Array(text.length));

/** @typedef {{ encode(text: string): Uint8Array, decode(bytes: any): string }} Codec */

/** @type {Record<string, Codec>} */
const CODECS = {
  utf8: { encode: (text) => encoder.encode(text), decode: (bytes) => decoder.decode(bytes) },
  hex: { encode: fromHex, decode: (bytes) => bytes.toHex() },
  base64: { encode: fromBase64, decode: (bytes) => bytes.toBase64() },
  base64url: { encode: fromBase64, decode: (bytes) => bytes.toBase64({ alphabet: "base64url", omitPadding: true }) },
  latin1: { encode: fromLatin1, decode: fromCodeUnits },
  ascii: {
    encode: fromLatin1,
    decode: (bytes) => fromCodeUnits(bytes.map((/** @type {number} */ byte) => byte & 127)),
  },
  ucs2: {
    encode: (text) => toCodeUnits(text, new Uint16Array(text.length)),
    decode: (bytes) => fromCodeUnits(new Uint16Array(bytes.slice(0, bytes.length & ~1).buffer)),
  },
};
const ENCODINGS = new Map(Object.entries(CODECS)).set("utf-8", CODECS.utf8).set("binary", CODECS.latin1);
for (const alias of ["ucs-2", "utf16le", "utf-16le"]) ENCODINGS.set(alias, CODECS.ucs2);

/** @type {(encoding?: unknown) => Codec} */
function codecOf(encoding = "utf8") {
  const codec = ENCODINGS.get(`${encoding}`.toLowerCase());
  if (codec) return codec;
  throw nodeError(TypeError, "ERR_UNKNOWN_ENCODING", `Unknown encoding: ${encoding}`);
}

/** @type {(text: string, encoding: unknown) => any} */
function encode(text, encoding) {
  const codec = typeof encoding === "string" && encoding ? codecOf(encoding) : CODECS.utf8;
  return Object.setPrototypeOf(codec.encode(text), Buffer.prototype);
}

/** @type {(codec: Codec, bytes: Uint8Array, start?: number, end?: number) => string} */
function decode(codec, bytes, start = 0, end = bytes.length) {
  const [from, to] = [start, end].map((at) => Math.min(Math.max(Math.trunc(at) || 0, 0), bytes.length));
  return to > from ? codec.decode(new Uint8Array(bytes.buffer, bytes.byteOffset + from, to - from)) : "";
}

/** @type {(codec: Codec, target: Uint8Array, text: string, offset?: number, length?: number) => number} */
function write(codec, target, text, offset = 0, length = Infinity) {
  if (typeof text !== "string") throw invalidType("string", "of type string", text);
  const bytes = codec.encode(text);
  let count = Math.min(bytes.length, length, target.length - offset);
  // A character is never written in part.
  if (codec === CODECS.utf8) while ((bytes[count] & 0xc0) === 0x80) count--;
  if (codec === CODECS.ucs2) count &= ~1;
  target.set(bytes.subarray(0, count), offset);
  return count;
}

const { from, byteLength, prototype } = Buffer;
const { fill, indexOf, lastIndexOf } = prototype;

Object.assign(Buffer, {
  /** @type {(value: any, encodingOrOffset?: unknown, length?: number) => Uint8Array} */
  from(value, encodingOrOffset, length) {
    if (typeof value === "string" || value instanceof String) return encode(`${value}`, encodingOrOffset);
    if (value !== null && typeof value === "object") return from(value, encodingOrOffset, length);
    throw invalidType("value", "of type string or an instance of Buffer, ArrayBuffer, or Array", value);
  },
  /** @type {(value: any, encoding?: string) => number} */
  byteLength(value, encoding) {
    if (typeof value !== "string") return byteLength(value);
    const codec = Buffer.isEncoding(encoding) ? codecOf(encoding) : CODECS.utf8;
    // For these, Node assumes valid input.
    if (codec === CODECS.hex) return value.length >>> 1;
    return codec.encode === fromBase64 ? (value.replace(/==?$/, "").length * 3) >>> 2 : codec.encode(value).length;
  },
  /** @type {(encoding: unknown) => boolean} */
  isEncoding: (encoding) => typeof encoding === "string" && ENCODINGS.has(encoding.toLowerCase()),
  /** @type {(view: Uint8Array, offset?: number, length?: number) => Uint8Array} */
  copyBytesFrom: (view, offset = 0, length = view.length) =>
    from(Uint8Array.prototype.slice.call(view, offset, offset + length).buffer),
});

/** @type {(search: Function) => Function} */
const searchWith = (search) =>
  /** @this {Uint8Array} */
  function (/** @type {any} */ value, /** @type {any} */ offset, /** @type {any} */ encoding) {
    if (typeof offset === "string") [offset, encoding] = [undefined, offset];
    const needle =
      typeof value === "string" ? encode(value, encoding) : value instanceof Uint8Array ? from(value) : value;
    if (needle?.length !== 0) return search.call(this, needle, offset, encoding);
    const start = Math.trunc(offset ?? (search === indexOf ? 0 : this.length)) || 0;
    return Math.min(Math.max(start < 0 ? start + this.length : start, 0), this.length);
  };

Object.assign(prototype, {
  /** @type {(this: Uint8Array, encoding?: string, start?: number, end?: number) => string} */
  toString(encoding, start, end) {
    return decode(codecOf(encoding), this, start, end);
  },
  /** @type {(this: Uint8Array, text: string, offset?: any, length?: any, encoding?: string) => number} */
  write(text, offset, length, encoding) {
    if (typeof offset === "string") [offset, encoding] = [0, offset];
    else if (typeof length === "string") [length, encoding] = [undefined, length];
    if (offset !== undefined) checkInteger("offset", offset, 0, this.length);
    if (length !== undefined) checkInteger("length", length, 0, this.length);
    return write(codecOf(encoding || "utf8"), this, text, offset, length);
  },
  /** @type {(this: Uint8Array, value: any, start?: any, end?: any, encoding?: string) => Uint8Array} */
  fill(value, start, end, encoding) {
    if (typeof start === "string") [start, encoding] = [0, start];
    else if (typeof end === "string") [end, encoding] = [undefined, end];
    return fill.call(this, typeof value === "string" && value ? encode(value, encoding) : value || 0, start, end);
  },
  indexOf: searchWith(indexOf),
  lastIndexOf: searchWith(lastIndexOf),
});
prototype.toLocaleString = prototype.toString;

// The package accepts only a Buffer where Node accepts any Uint8Array.
for (const name of ["equals", "copy"]) {
  const method = prototype[name];
  prototype[name] = function (/** @type {any} */ other, /** @type {unknown[]} */ ...rest) {
    const view = other instanceof Uint8Array ? from(other.buffer, other.byteOffset, other.length) : other;
    return method.call(this, view, ...rest);
  };
}

// Undocumented, but serialisers such as protobufjs and msgpackr call these whenever Buffer exists.
for (const [name, codec] of Object.entries(CODECS)) {
  prototype[`${name}Slice`] = function (/** @type {number[]} */ ...range) {
    return decode(codec, this, ...range);
  };
  prototype[`${name}Write`] = function (/** @type {string} */ text, /** @type {number[]} */ ...range) {
    return write(codec, this, text, ...range);
  };
}

Object.defineProperty(Buffer, "name", { value: "Buffer" });
Object.defineProperty(globalThis, "Buffer", { value: Buffer, writable: true, configurable: true });

export { Buffer, SlowBuffer };

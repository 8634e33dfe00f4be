// Hashes, key derivation and random values, on the `@noble/hashes` package.

import { Transform } from "node:stream";

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { blake2b, blake2s } from "@noble/hashes/blake2.js";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { hkdf } from "@noble/hashes/hkdf.js";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { hmac } from "@noble/hashes/hmac.js";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { md5, ripemd160, sha1 } from "@noble/hashes/legacy.js";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { pbkdf2 } from "@noble/hashes/pbkdf2.js";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { scrypt } from "@noble/hashes/scrypt.js";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { sha224, sha256, sha384, sha512, sha512_224, sha512_256 } from "@noble/hashes/sha2.js";
// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { sha3_224, sha3_256, sha3_384, sha3_512, shake128, shake256 } from "@noble/hashes/sha3.js";

import { toBytes, withCallback } from "../bytes.mjs";
import { checkInteger, invalidType, nodeError } from "../errors.mjs";
import { KeyObject, createAsymmetricKey, createSecretKey, keyBytes } from "../keys.mjs";

const MAX_INT32 = 2 ** 31 - 1;

const ALGORITHMS = {
  ...{ md5, ripemd160, rmd160: ripemd160, sha1, sha224, sha256, sha384, sha512, shake128, shake256 },
  ...{ "sha512-224": sha512_224, "sha512-256": sha512_256, blake2b512: blake2b, blake2s256: blake2s },
  ...{ "sha3-224": sha3_224, "sha3-256": sha3_256, "sha3-384": sha3_384, "sha3-512": sha3_512 },
};

/** @type {(name: string) => string} */
const normalize = (name) => name.toLowerCase().replace(/^rsa-|withrsaencryption$|[-/]/g, "");
const BY_NAME = new Map(Object.entries(ALGORITHMS).map(([name, algorithm]) => [normalize(name), algorithm]));

/** @type {(name: unknown) => any} */
function algorithmOf(name) {
  if (typeof name !== "string") throw invalidType("algorithm", "of type string", name);
  const algorithm = BY_NAME.get(normalize(name));
  if (algorithm) return algorithm;
  const message = `Invalid digest: ${name}. Handlers have ${Object.keys(ALGORITHMS).join(", ")}`;
  throw nodeError(TypeError, "ERR_CRYPTO_INVALID_DIGEST", message);
}

/** @type {(bytes: Uint8Array, encoding?: any) => Buffer | string} */
const output = (bytes, encoding) =>
  Buffer.isEncoding(encoding) ? Buffer.from(bytes).toString(encoding) : Buffer.from(bytes);

class Hash extends Transform {
  #state;
  /** @type {Uint8Array | undefined} */
  #streamed;

  /** @param {any} state */
  constructor(state) {
    super();
    this.#state = state;
  }

  #current() {
    if (this.#state) return this.#state;
    throw nodeError(Error, "ERR_CRYPTO_HASH_FINALIZED", "Digest already called");
  }

  /** @type {(data: unknown, encoding?: string) => this} */
  update(data, encoding) {
    this.#current().update(toBytes("data", data, encoding));
    return this;
  }

  /** @param {string} [encoding] */
  digest(encoding) {
    const state = this.#current();
    this.#state = undefined;
    return output(this.#streamed ?? state.digest(), encoding);
  }

  copy() {
    return new Hash(this.#current().clone());
  }

  /** @type {Transform["_transform"]} */
  _transform(chunk, _encoding, done) {
    this.update(chunk);
    done();
  }

  /** @type {Transform["_flush"]} */
  _flush(done) {
    this.#streamed = this.#state?.digest();
    done(null, this.#streamed && output(this.#streamed));
  }
}

class Hmac extends Hash {}

/** @type {(name: string, options?: { outputLength?: number }) => Hash} */
function createHash(name, options) {
  const algorithm = algorithmOf(name);
  const length = options?.outputLength ?? algorithm.outputLen;
  if (/^shake/i.test(name)) return new Hash(algorithm.create({ dkLen: length }));
  checkInteger("options.outputLength", length, algorithm.outputLen, algorithm.outputLen);
  return new Hash(algorithm.create());
}

/** @type {(password: unknown, salt: unknown, iterations: number, length: number, digest: string) => Buffer} */
function pbkdf2Sync(password, salt, iterations, length, digest) {
  const c = checkInteger("iterations", iterations, 1, MAX_INT32);
  const dkLen = checkInteger("keylen", length, 0, MAX_INT32);
  return Buffer.from(pbkdf2(algorithmOf(digest), toBytes("password", password), toBytes("salt", salt), { c, dkLen }));
}

/** @type {(digest: string, key: unknown, salt: unknown, info: unknown, length: number) => ArrayBuffer} */
function hkdfSync(digest, key, salt, info, length) {
  const algorithm = algorithmOf(digest);
  checkInteger("length", length, 0, 255 * algorithm.outputLen);
  return new Uint8Array(hkdf(algorithm, keyBytes(key), toBytes("salt", salt), toBytes("info", info), length)).buffer;
}

/** @typedef {import("node:crypto").ScryptOptions} ScryptOptions */

/** @type {(password: unknown, salt: unknown, length: number, options?: ScryptOptions) => Buffer} */
function scryptSync(password, salt, length, options = {}) {
  const N = options.N || options.cost || 16384;
  const r = options.r || options.blockSize || 8;
  const p = options.p || options.parallelization || 1;
  if (N < 2 || N & (N - 1) || 128 * r * (N + 2 + p) > (options.maxmem || 32 << 20)) {
    throw nodeError(RangeError, "ERR_CRYPTO_INVALID_SCRYPT_PARAMS", "Invalid scrypt params");
  }
  const dkLen = checkInteger("keylen", length, 0, MAX_INT32);
  return Buffer.from(scrypt(toBytes("password", password), toBytes("salt", salt), { N, r, p, dkLen }));
}

/** @type {<T>(target: T, offset?: number, size?: number) => T} */
function randomFillSync(target, offset = 0, size) {
  if (typeof target === "string") throw invalidType("buf", "an instance of ArrayBuffer or ArrayBufferView", target);
  const bytes = toBytes("buf", target);
  const unit = /** @type {any} */ (target).BYTES_PER_ELEMENT ?? 1;
  const start = checkInteger("offset", offset * unit, 0, bytes.length);
  const end = size === undefined ? bytes.length : start + checkInteger("size", size * unit, 0, bytes.length - start);
  // One call fills at most 64 KiB.
  for (let at = start; at < end; at += 65536) {
    crypto.getRandomValues(/** @type {Uint8Array<ArrayBuffer>} */ (bytes.subarray(at, Math.min(at + 65536, end))));
  }
  return target;
}

/** @type {(size: number) => Buffer} */
const randomBytes = (size) => randomFillSync(Buffer.alloc(checkInteger("size", size, 0, MAX_INT32)));

/** @type {(min: number, max?: number) => number} */
function randomInt(min, max) {
  if (max === undefined) [min, max] = [0, min];
  checkInteger("min", min, Number.MIN_SAFE_INTEGER, Number.MAX_SAFE_INTEGER);
  const range = checkInteger("max", max, min + 1, Math.min(min + 2 ** 48 - 1, Number.MAX_SAFE_INTEGER)) - min;
  for (;;) {
    // Values in the incomplete last interval would favour small results.
    const value = randomBytes(6).readUIntBE(0, 6);
    if (value < 2 ** 48 - (2 ** 48 % range)) return min + (value % range);
  }
}

/** @type {(left: unknown, right: unknown) => boolean} */
function timingSafeEqual(left, right) {
  const [first, second] = [left, right].map((value, index) => {
    if (typeof value !== "string") return toBytes(`buf${index + 1}`, value);
    throw invalidType(`buf${index + 1}`, "an instance of ArrayBuffer, Buffer, TypedArray, or DataView", value);
  });
  if (first.length !== second.length) {
    throw nodeError(RangeError, "ERR_CRYPTO_TIMING_SAFE_EQUAL_LENGTH", "Input buffers must have the same byte length");
  }
  let difference = 0;
  for (let at = 0; at < first.length; at++) difference |= first[at] ^ second[at];
  return difference === 0;
}

/** @type {(compute: (...values: any[]) => unknown) => (...values: any[]) => unknown} */
const withOptionalCallback =
  (compute) =>
  (...values) =>
    (typeof values.at(-1) === "function" ? withCallback(compute) : compute)(...values);

export default {
  ...{ Hash, Hmac, KeyObject, createHash, createSecretKey, timingSafeEqual },
  ...{ pbkdf2Sync, hkdfSync, scryptSync, randomFillSync },
  /** @type {(name: string, key: unknown, options?: { encoding?: string }) => Hmac} */
  createHmac: (name, key, options) => new Hmac(hmac.create(algorithmOf(name), keyBytes(key, options?.encoding))),
  /** @type {(name: string, data: unknown, encoding?: string) => Buffer | string} */
  hash: (name, data, encoding = "hex") => output(algorithmOf(name)(toBytes("data", data)), encoding),
  getHashes: () => Object.keys(ALGORITHMS).sort(),
  getCiphers: () => [],
  getCurves: () => [],
  getFips: () => 0,
  createPublicKey: (/** @type {unknown} */ key) => createAsymmetricKey("public", key),
  createPrivateKey: (/** @type {unknown} */ key) => createAsymmetricKey("private", key),
  pbkdf2: withCallback(pbkdf2Sync),
  hkdf: withCallback(hkdfSync),
  scrypt: withCallback(scryptSync),
  randomFill: withCallback(randomFillSync),
  randomBytes: withOptionalCallback(randomBytes),
  randomInt: withOptionalCallback(randomInt),
  randomUUID: () => crypto.randomUUID(),
  getRandomValues: (/** @type {Uint8Array<ArrayBuffer>} */ target) => crypto.getRandomValues(target),
  webcrypto: crypto,
  subtle: crypto.subtle,
};

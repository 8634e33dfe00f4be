// Key objects for node:crypto. Only secret keys can be used.

import { toBytes } from "./bytes.mjs";
import { nodeError } from "./errors.mjs";
import { unsupported } from "./unsupported.mjs";

export class KeyObject {
  #secret;

  /**
   * @param {"secret" | "public" | "private"} type
   * @param {Buffer} [secret]
   */
  constructor(type, secret) {
    Object.defineProperty(this, "type", { value: type });
    this.#secret = secret;
  }

  #bytes() {
    return this.#secret ?? unsupported("node:crypto with a public or private key")();
  }

  get symmetricKeySize() {
    return this.#secret?.length;
  }

  get asymmetricKeyType() {
    return void this.#bytes();
  }

  get asymmetricKeyDetails() {
    return void this.#bytes();
  }

  get [Symbol.toStringTag]() {
    return "KeyObject";
  }

  /** @param {{ format?: string }} [options] */
  export(options) {
    const bytes = this.#bytes();
    return options?.format === "jwk" ? { kty: "oct", k: bytes.toString("base64url") } : Buffer.from(bytes);
  }

  /** @param {KeyObject} other */
  equals(other) {
    return this.#bytes().equals(other.#bytes());
  }
}

/** @type {(key: unknown, encoding?: string) => Uint8Array} */
export const keyBytes = (key, encoding) => toBytes("key", key instanceof KeyObject ? key.export() : key, encoding);

/** @type {(key: unknown, encoding?: string) => KeyObject} */
export const createSecretKey = (key, encoding) => new KeyObject("secret", Buffer.from(toBytes("key", key, encoding)));

/**
 * Recognises an asymmetric key, and fails only when it is used. If this function threw, jsonwebtoken would take a
 * public key for an HMAC secret, and accept tokens from anyone who knows that key.
 * @type {(type: "public" | "private", key: any) => KeyObject}
 */
export function createAsymmetricKey(type, key) {
  const isText = typeof key === "string" || ArrayBuffer.isView(key) || key instanceof ArrayBuffer;
  if (isText && !Buffer.from(toBytes("key", key)).includes("-----BEGIN ")) {
    throw nodeError(Error, "ERR_OSSL_UNSUPPORTED", "the key is not in PEM format");
  }
  return new KeyObject(type);
}

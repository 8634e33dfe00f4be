// The engine's `crypto.subtle` only hashes, imports keys, signs and verifies. Its errors do not name the algorithm.

import { unsupportedError } from "../unsupported.mjs";

/** @type {any} */
const prototype = SubtleCrypto.prototype;

/** @type {(api: string) => Promise<never>} */
const reject = (api) =>
  Promise.reject(new DOMException(unsupportedError(`crypto.subtle.${api}`).message, "NotSupportedError"));

for (const name of [
  "generateKey",
  "exportKey",
  "encrypt",
  "decrypt",
  "deriveBits",
  "deriveKey",
  "wrapKey",
  "unwrapKey",
]) {
  prototype[name] ??= () => reject(name);
}

const importKey = prototype.importKey;
prototype.importKey = async function (/** @type {any[]} */ ...values) {
  try {
    return await importKey.apply(this, values);
  } catch (/** @type {any} */ error) {
    if (error?.name !== "NotSupportedError") throw error;
    const [format, , algorithm] = values;
    return reject(`importKey for ${algorithm?.name ?? algorithm} in ${format} format`);
  }
};

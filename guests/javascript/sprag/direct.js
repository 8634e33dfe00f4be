// Shorter forms of the host calls that most messages make. They take text where the contract has bytes.

/**
 * @typedef {object} Direct
 * @property {(text: Uint8Array) => boolean} isPlainJson Whether `JSON.parse` is known to keep the text's numbers.
 * @property {<T>(key: string, convert: (value: Uint8Array) => T) => T | undefined} getState `convert` must not keep
 *   its argument.
 * @property {(key: string, value: string | Uint8Array) => void} setState
 * @property {(message: object) => string} publish For a message without properties.
 * @property {(content: object) => string} reply For content without properties.
 */

/** @type {Direct | undefined} `sprag build` provides these. Elsewhere, the SDK uses the generated bindings. */
export const direct = Reflect.get(globalThis, Symbol.for("sprag.runtime"))?.direct;

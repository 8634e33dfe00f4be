// Errors for the APIs that handlers do not have. Each names the API and the alternative.

import { findEffect, refuseEffect } from "./effects.mjs";

const HTTP = "Use fetch or sprag/http.js (they need the http import), or the package's fetch-based client.";
export const SOCKETS = "There are no sockets. Use fetch with the service's HTTP API, or sprag/sql.js for SQL.";
const THREADS = "A handler has one thread. Do the work in the handler, or publish a message for it.";
const CIPHERS = "Use createCipheriv with AES in GCM, CBC or CTR mode, or a JavaScript package such as @noble/ciphers.";
const SIGNATURES =
  "For RSA and ECDSA signatures, use crypto.subtle or the jose package; for other curves, use @noble/curves.";

/** The first matching entry applies. */
const ALTERNATIVES = /** @type {[RegExp, string][]} */ ([
  [/^node:fs/, "Import the file so that it is bundled, or keep data in sprag/state.js or sprag/sql.js."],
  [/^node:(net|tls|dgram|dns)|^WebSocket/, SOCKETS],
  [/^node:http|^XMLHttpRequest|^EventSource/, HTTP],
  [/^node:child_process/, "Run the program as a service, and call it with fetch or a message."],
  [/^node:(worker_threads|cluster)|^(Worker|Atomics|SharedArrayBuffer|\w+Channel)$/, THREADS],
  [/^node:async_hooks/, "Pass the value as an argument, or use a module variable: each message has its own memory."],
  [/^node:readline/, "Split the text at its line breaks."],
  [/^node:module/, "Use import, or require with a literal name, so that the module is bundled."],
  [/^node:vm/, "Use new Function."],
  [/^node:zlib/, "Use gzip or deflate, or a JavaScript package such as brotli or fzstd."],
  [/^node:os|^process\.chdir/, "Put the value into the handler's env table, and read it from process.env."],
  [/^process\./, "A handler is not a process. Return to finish the run, or throw to fail it."],
  [/^(node:)?crypto.*(ipher|crypt\b|rapKey|AES)/, CIPHERS],
  [/^crypto\.subtle.*(derive|PBKDF2|HKDF)/, "Use pbkdf2, hkdf or scrypt from node:crypto, or @noble/curves for ECDH."],
  [
    /^crypto\.subtle\.(generate|export)Key/,
    "Pass an existing key, or bytes from crypto.getRandomValues, to importKey.",
  ],
  [/^crypto\.subtle/, "Use HMAC, RSASSA-PKCS1-v1_5 or ECDSA, or a JavaScript package such as @noble/curves."],
  [/^node:crypto/, SIGNATURES],
  [
    /^(DOMParser|document)$/,
    `Use linkedom, or select the package's Node build with "sprag.nodeBuilds" in package.json.`,
  ],
  [/^WebAssembly/, "Import the .wasm file, so that the build translates it, or use a plain JavaScript package."],
]);

/** Creating an instance would do I/O or start a thread. */
export const EFFECT_CLASSES = ["WebSocket", "XMLHttpRequest", "EventSource", "Worker"];

export const MISSING_GLOBALS = [
  ...["WebAssembly", "SharedArrayBuffer", "Atomics", "BroadcastChannel", "DOMParser", "document"],
  ...EFFECT_CLASSES,
];

/** @type {(api: string, type?: ErrorConstructor) => Error} */
export function unsupportedError(api, type = Error) {
  const alternative = ALTERNATIVES.find(([pattern]) => pattern.test(api))?.[1] ?? "Use a package for browsers instead.";
  return Object.assign(new type(`${api} is not available in handlers. ${alternative}`), {
    code: "ERR_SPRAG_UNSUPPORTED",
  });
}

/**
 * The error for a call. If the call would do I/O, the host learns of it.
 * @type {(api: string, values: unknown[], type?: ErrorConstructor) => Error}
 */
export function refuseCall(api, values, type) {
  const error = unsupportedError(api, type);
  const effect = findEffect(api, values);
  return effect ? refuseEffect(effect, error) : error;
}

/**
 * Returns a function that throws when it is called or constructed. A class may extend it.
 * @type {(api: string, type?: ErrorConstructor) => (...values: unknown[]) => never}
 */
export function unsupported(api, type) {
  return function (...values) {
    throw refuseCall(api, values, type);
  };
}

/**
 * Adds the constants and functions of Node's module that `exports` lacks.
 * @type {(name: string, exports: any, shape: { functions: string[], constants: object }) => object}
 */
export function complete(name, exports, { functions, constants }) {
  for (const [key, value] of Object.entries(constants)) if (!(key in exports)) exports[key] = value;
  for (const path of functions) {
    const [first, second] = path.split(".");
    const owner = second ? (exports[first] ??= {}) : exports;
    if ((second ?? first) in owner) continue;
    const api = `node:${name}.${path}`;
    const returnsPromise = /^node:(fs|dns).promises\.[a-z]/.test(api);
    const reject = (/** @type {unknown[]} */ ...values) => Promise.reject(refuseCall(api, values));
    owner[second ?? first] = returnsPromise ? reject : unsupported(api);
  }
  return exports;
}

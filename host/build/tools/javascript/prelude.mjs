// Runs inside the component before the handler's code, and brings the engine's behaviour closer to Node's.

/* global SPRAG_UTIL_SOURCE, spragSourceLines */

import { failOnUnhandledRejection, hasPendingPromises } from "./rejections.mjs";

/**
 * Node's own formatter. It is evaluated from source because it inspects native async functions, which bundling removes.
 * @type {() => { format(...values: unknown[]): string }}
 */
function loadUtil() {
  // It reads these built-ins while it loads. The engine lacks some, and formatting does not depend on them.
  /** @type {[any, string, unknown][]} */
  const placeholders = [
    [globalThis, "Atomics", {}],
    [globalThis, "WeakRef", class {}],
    [globalThis, "FinalizationRegistry", class {}],
    [String.prototype, "normalize", String.prototype.toString],
  ];
  const missing = placeholders.filter(([owner, name]) => !(name in owner));
  for (const [owner, name, placeholder] of missing) owner[name] = placeholder;
  const module = { exports: /** @type {any} */ ({}) };
  // @ts-expect-error: the driver defines this constant.
  new Function("module", "exports", SPRAG_UTIL_SOURCE)(module, module.exports);
  for (const [owner, name] of missing) delete owner[name];
  return module.exports;
}

const util = loadUtil();

/** @type {((message: object) => void)[]} */
const warmUps = [];

// The SDK and the bindings look for these.
Reflect.set(globalThis, Symbol.for("sprag.runtime"), {
  format: util.format,
  run: failOnUnhandledRejection,
  warmUps,
  /** @param {object} message */
  runWarmUp(message) {
    // With a pending promise a run is asynchronous, and would finish during the first real message.
    if (!hasPendingPromises()) for (const warmUp of warmUps) warmUp(message);
  },
});

for (const level of /** @type {const} */ (["log", "debug", "info", "warn", "error"])) {
  const write = console[level].bind(console);
  console[level] = (...values) => write(util.format(...values));
}

/** @type {{ files: string[], lines: ([number, number] | 0)[] }} */
// @ts-expect-error: the driver appends this function to the bundle.
const { files, lines } = spragSourceLines();

/** @type {(frame: string) => string} */
function formatFrame(frame) {
  const [, name, line] = /^(.*)@.*bundle\.js:(\d+):\d+$/.exec(frame) ?? [];
  const source = lines[Number(line) - 1];
  return source ? `\n    at ${name || "<anonymous>"} (${files[source[0]]}:${source[1]})` : "";
}

/** @type {(error: object, stack: string) => string} */
function formatStack(error, stack) {
  return Error.prototype.toString.call(error) + stack.split("\n").map(formatFrame).join("");
}

const nativeStack = Object.getOwnPropertyDescriptor(Error.prototype, "stack");
Object.defineProperty(Error.prototype, "stack", {
  ...nativeStack,
  get() {
    return formatStack(this, nativeStack?.get?.call(this));
  },
});

// Libraries call this for their own error classes, and it bypasses the accessor above.
const nativeCapture = Error.captureStackTrace;
Error.captureStackTrace = (error, caller) => {
  const captured = { stack: "" };
  nativeCapture(captured, caller);
  // Formatted on demand: the error's constructor may not have set its name and message yet.
  Object.defineProperty(error, "stack", {
    configurable: true,
    get: () => formatStack(error, captured.stack),
    set: (value) => {
      Object.defineProperty(error, "stack", { value, writable: true });
    },
  });
};

// Without Intl the engine ignores a locale and its options, and would return a wrong time or amount.
for (const [prototype, name] of /** @type {[any, string][]} */ ([
  [Date.prototype, "toLocaleString"],
  [Date.prototype, "toLocaleDateString"],
  [Date.prototype, "toLocaleTimeString"],
  [Number.prototype, "toLocaleString"],
  [BigInt.prototype, "toLocaleString"],
])) {
  const native = prototype[name];
  prototype[name] = function (/** @type {unknown[]} */ ...options) {
    if (options.every((option) => option === undefined)) return native.call(this);
    throw new TypeError(`${name} with a locale or options needs Intl, which handlers do not have`);
  };
}

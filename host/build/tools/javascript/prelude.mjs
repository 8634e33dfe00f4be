// Runs inside the component before the handler's code, and brings the engine's behaviour closer to Node's.

/* global SPRAG_UTIL_SOURCE, spragSourceLines */

import "./abi-message.mjs";
import "./dates.mjs";
import { direct } from "./abi-calls.mjs";
import { engine, hasTasks, queueTask } from "./event-loop.mjs";
import { runHandler } from "./pending-work.mjs";
import { findSource } from "./source-lines.mjs";

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));

// These captures are most of a promise's cost. Only the stack traces of async functions use them.
engine.disableAsyncStacks();

// With its own thresholds, the engine would reach the default memory limit before it collected any garbage.
engine.setCollectionThreshold(8 << 20);

/**
 * Node's own formatter. It is evaluated from source because bundling it would add polyfills to every handler.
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

/** @type {((message: object) => unknown)[]} */
const warmUps = [];

// The SDK and the bindings look for these.
Reflect.set(globalThis, Symbol.for("sprag.runtime"), {
  format: util.format,
  util,
  run: runHandler,
  direct,
  refuse,
  describePlace,
  warmUps,
  hasTasks,
  queueTask,
  findSource: (/** @type {number} */ line) => findSource(sourceLines, line),
});

for (const level of /** @type {const} */ (["log", "debug", "info", "warn", "error"])) {
  const write = console[level].bind(console);
  console[level] = (...values) => {
    if (!host.isTryingTimers) write(util.format(...values));
  };
}

// @ts-expect-error: the driver appends this function to the bundle.
const sourceLines = spragSourceLines();

/** @type {(frame: string) => string} */
function formatFrame(frame) {
  const [, name, line] = /^(.*)@.*bundle\.js:(\d+):\d+$/.exec(frame) ?? [];
  const source = findSource(sourceLines, Number(line));
  return source ? `\n    at ${name || "<anonymous>"} (${source})` : "";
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

/** @type {(error: Error) => string} Names the innermost line of the error's stack that is not a package's. */
function describePlace(error) {
  const places = [...String(error.stack).matchAll(/^ {4}at .*? \((.+)\)$/gm)].map(([, place]) => place);
  const place = places.find((candidate) => !candidate.includes("node_modules/")) ?? places[0];
  return place ? ` (at ${place})` : "";
}

/**
 * Reports an effect that a handler cannot have, unless top-level code attempts it. That includes a late `import()`.
 * Returns the text for the error.
 * @type {(name: string, text: string) => string}
 */
function refuse(name, text) {
  const report = host.imports["sprag:handler/context"]?.refuse;
  const error = new Error();
  // These are esbuild's helpers that evaluate a module.
  const isImporting = /^__(require|init)\d*@/m.test(nativeStack?.get?.call(error));
  if (!report || host.isLoading || host.isRepeatingTopLevel || isImporting) return text;
  const located = text.replace(/\.$/, "") + describePlace(error);
  report(name, located);
  return located;
}

engine.markBundle(formatFrame);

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

// Without Intl the engine ignores locales, and would return a wrong time, amount or order. The polyfills in intl/
// replace the methods that the handler's code names.
for (const [prototype, name] of /** @type {[any, string][]} */ ([
  [Date.prototype, "toLocaleString"],
  [Date.prototype, "toLocaleDateString"],
  [Date.prototype, "toLocaleTimeString"],
  [Number.prototype, "toLocaleString"],
  [BigInt.prototype, "toLocaleString"],
  [String.prototype, "localeCompare"],
  [String.prototype, "toLocaleLowerCase"],
  [String.prototype, "toLocaleUpperCase"],
])) {
  prototype[name] = () => {
    throw new TypeError(`${name} needs Intl, which the build adds only if the handler's code calls .${name}() by name`);
  };
}

for (const name of /** @type {const} */ (["toString", "toTimeString"])) {
  const native = Date.prototype[name];
  Date.prototype[name] = function () {
    return native.call(this).replace("(UTC)", "(Coordinated Universal Time)");
  };
}

// Comparators such as `a > b ? 1 : -1` never return 0, so the order of ties depends on the order of the arguments.
// Node.js passes the later element first, and this engine the earlier one.
for (const name of /** @type {const} */ (["sort", "toSorted"])) {
  const native = /** @type {Function} */ (Array.prototype[name]);
  /** @type {(this: unknown, compare?: (a: unknown, b: unknown) => number) => unknown} */
  const value = function (compare) {
    if (typeof compare !== "function") return native.call(this, compare);
    return native.call(this, (/** @type {unknown} */ a, /** @type {unknown} */ b) => -compare(b, a));
  };
  Object.defineProperty(Array.prototype, name, { value });
}

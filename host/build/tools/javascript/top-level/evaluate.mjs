// Takes the handler's snapshot, and decides what to do about top-level code that needs entropy, a clock or the host.

import { readFile, writeFile } from "node:fs/promises";

import { SDK_DIRECTORY } from "../resolution.mjs";
import { checkExports, evaluateBundle } from "../snapshot.mjs";
import { warmUp } from "../warm-up.mjs";
import { deferFrom } from "./defer.mjs";

/**
 * @typedef {object} Call
 * @property {import("./guards.mjs").Kind} kind
 * @property {string} api
 * @property {string} caller The file and line that made the call.
 * @property {string} [origin] The author's line that led to it, if there is one.
 * @property {number} statement The bundle's line in the outermost frame.
 */

const PACKAGE = /(^|\/)node_modules\//;
const PACKAGE_NAME = /.*node_modules\/([^/]+)/;
const SDK = new RegExp(String.raw`(^|/)${SDK_DIRECTORY}/\w+\.js:`);
/** esbuild's helpers that evaluate a module. The frames below one of them only import that module. */
const MODULE_LOADER = /^__(require|init)\d*@/;

/**
 * Calls of loading packages whose results never reach a handler, so they need neither a warning nor deferral: core-js
 * names private properties, it and bignumber.js test the engine, and lodash limits how often it renames functions.
 * @type {Record<string, RegExp | undefined>}
 */
const HARMLESS = {
  entropy: /\/(bignumber\.js\/|core-js(-pure)?\/internals\/(uid|object-prototype-accessors-forced)\.js:)/,
  clock: /\/(core-js(-pure)?|lodash[\w.-]*)\//,
};

/** @type {(report: import("../snapshot.mjs").Report, locate: (text: string) => string) => Call[]} */
function toCalls({ kind, api, stack }, locate) {
  const loader = stack.findIndex((frame) => MODULE_LOADER.test(frame));
  const positions = stack.slice(0, loader < 0 ? undefined : loader).map((frame) => frame.replace(/.*@/, ""));
  // Frames in Sprag's own scripts have no source line.
  const frames = positions.map(locate).filter((frame, index) => frame !== positions[index]);
  const caller = frames.find((frame) => !SDK.test(frame)) ?? frames[0] ?? (kind === "host" && "the handler");
  const origin = frames.find((frame) => !SDK.test(frame) && !PACKAGE.test(frame));
  if (!caller) return [];
  // Another package may call into a harmless one for a random value that it keeps.
  const isOwnUse = kind === "clock" || new Set(frames.map((frame) => PACKAGE_NAME.exec(frame)?.[1])).size === 1;
  if (!origin && isOwnUse && HARMLESS[kind]?.test(caller)) return [];
  return [{ kind, api, caller, origin, statement: Number(stack.at(-1)?.split(":").at(-1)) }];
}

/** @type {(call: Call) => string} */
function describe({ api, caller, origin }) {
  const through = origin && origin !== caller ? ` through ${caller}` : "";
  return `${origin ?? caller}: top-level code calls ${api}${through}`;
}

/** @type {(call: Call) => boolean} */
const isAuthors = ({ caller, origin }) => caller === origin;

/** @type {(call: Call) => boolean} */
const isFatal = (call) => call.kind === "host" || (call.kind === "entropy" && isAuthors(call));

/** @type {(call: Call) => boolean} */
const needsDeferral = ({ kind }) => kind === "entropy" || kind === "timer";

/** @type {(calls: Call[], text: (call: Call) => string) => string[]} */
const distinct = (calls, text) => [...new Map(calls.map((call) => [call.origin ?? call.caller, text(call)])).values()];

/** @type {(call: Call) => string} */
const explainRefusal = (call) =>
  `${describe(call)}. Top-level code runs once, during the build, where this call is not available. ` +
  "Move the call into the handler.";

/** @type {(engine: string, locate: (text: string) => string) => Promise<Call[]>} */
async function evaluate(engine, locate) {
  const { reports, failure } = await evaluateBundle(engine);
  const calls = reports.flatMap((report) => toCalls(report, locate));
  const refused = calls.filter(isFatal);
  if (refused.length > 0) throw new Error(distinct(refused, explainRefusal).join("\n"));
  try {
    if (failure) throw new Error(locate(failure));
    checkExports(new Uint8Array(await readFile("snapshot.wasm")));
  } catch (cause) {
    // Code that waits for a timer or a response never finishes loading.
    const waits = calls.filter((call) => call.kind === "timer" || call.kind === "request");
    throw new Error([...distinct(waits, explainRefusal), /** @type {Error} */ (cause).message].join("\n"), { cause });
  }
  return calls;
}

/**
 * Writes snapshot.wasm for bundle.js. A package that seeds a generator while it loads would give every message the
 * same values, so the snapshot ends before that statement, and each instance runs the rest with the host's entropy.
 * @type {(engine: string, locate: (text: string) => string) => Promise<void>}
 */
export async function snapshotHandler(engine, locate) {
  const bundle = await readFile("bundle.js", "utf8");
  let calls = await evaluate(engine, locate);
  let deferred;
  for (let first, line = Infinity; (first = calls.find(needsDeferral)); deferred = first) {
    // The outermost frame of a promise callback is not the statement that started it, which may come earlier.
    if (line === 1) throw new Error(explainRefusal(first));
    line = first.statement < line ? first.statement : 1;
    await writeFile("bundle.js", deferFrom(bundle, line));
    calls = await evaluate(engine, locate);
  }
  if (deferred) {
    const advice = deferred.origin ? "Move the call into the handler" : "Import this package after the others";
    console.error(
      `warning: ${describe(deferred)}. So that messages do not share the result, the top-level code from there on ` +
        `runs again for each message, which takes time. ${advice} to keep that part short.`,
    );
  }
  for (const warning of distinct(calls, explainFrozenCall)) console.error(`warning: ${warning}`);
  await writeFile("snapshot.wasm", warmUp(new Uint8Array(await readFile("snapshot.wasm"))));
}

/** @type {(call: Call) => string} */
function explainFrozenCall(call) {
  if (call.kind !== "clock") return explainRefusal(call);
  const advice = call.origin
    ? "Move the call into the handler."
    : "If the package derives ids or seeds from it, load it in the handler with `await import()`.";
  return `${describe(call)}, so every message sees the time of the build there. ${advice}`;
}

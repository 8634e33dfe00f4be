// Takes the handler's snapshot, and decides what to do about top-level code that needs environment variables,
// entropy, a clock or the host.

import { readFile, writeFile } from "node:fs/promises";

import { SDK_DIRECTORY } from "../resolution.mjs";
import { checkExports, evaluateBundle } from "../snapshot.mjs";
import { warmUp } from "../warm-up.mjs";
import { createCallRules } from "./calls.mjs";
import { deferFrom } from "./defer.mjs";
import { initializerScript } from "./initialize.mjs";

/** @typedef {import("./calls.mjs").Call} Call */

const { toCalls, describe, explainRepetition } = createCallRules(SDK_DIRECTORY);

/** @type {(call: Call) => boolean} */
const isAuthors = ({ caller, origin }) => caller === origin;

/** @type {(call: Call) => boolean} */
const isFatal = (call) => call.kind === "host" || (call.kind === "entropy" && isAuthors(call));

/** @type {(call: Call) => boolean} */
const needsDeferral = ({ kind }) => kind === "entropy" || kind === "timer" || kind === "environment";

/** @type {(calls: Call[], text: (call: Call) => string) => string[]} */
const distinct = (calls, text) => [...new Map(calls.map((call) => [call.origin ?? call.caller, text(call)])).values()];

/** @type {(call: Call) => string} */
const explainRefusal = (call) =>
  `${describe(call)}. Top-level code runs once, during the build, where this call is not available. ` +
  "Move the call into the handler.";

/** @type {(failure: string) => string} */
function explainFailureWithoutVariables(failure) {
  const cause = /^\S+:\d+ .*/m.exec(failure)?.[0] ?? failure.replace(/.*\n/, "").replace(/\s+/g, " ");
  return `top-level code fails without environment variables; \`sprag check\` runs it with them: ${cause}`;
}

/** @type {(engine: string, locate: (text: string) => string) => Promise<Call[]>} */
async function evaluate(engine, locate) {
  const { reports, failure } = await evaluateBundle(engine);
  const calls = reports.flatMap((report) => toCalls(report, locate));
  const firstRead = calls.findIndex((call) => call.kind === "environment");
  const refused = calls.slice(0, firstRead < 0 ? undefined : firstRead).filter(isFatal);
  if (refused.length > 0) throw new Error(distinct(refused, explainRefusal).join("\n"));
  if (firstRead >= 0) {
    // With its variables, the code may take another path.
    if (failure) console.error(`warning: ${explainFailureWithoutVariables(locate(failure))}`);
    return calls;
  }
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
 * It also ends before the first read of a variable, from where the host continues once, when it loads the handler.
 * Returns what that load has to add.
 * @type {(engine: string, locate: (text: string) => string) => Promise<"nothing" | "variables" | "code">}
 */
export async function snapshotHandler(engine, locate) {
  const bundle = await readFile("bundle.js", "utf8");
  const hasEnvironment = bundle.includes(".noteEnvironmentRead(");
  /** @type {(code: string, runsAtLoad: boolean) => Promise<void>} */
  const write = (code, runsAtLoad) =>
    writeFile("bundle.js", hasEnvironment ? code + initializerScript(bundle, runsAtLoad) : code);
  await write(bundle, false);
  const allCalls = await evaluate(engine, locate);
  let calls = allCalls;
  let runsAtLoad = false;
  let deferred;
  for (let first, line = Infinity; (first = calls.find(needsDeferral)); deferred = first) {
    // The outermost frame of a promise callback is not the statement that started it, which may come earlier.
    if (line === 1) throw new Error(explainRefusal(first));
    line = first.statement < line ? first.statement : 1;
    runsAtLoad = first.kind === "environment";
    await write(deferFrom(bundle, line, runsAtLoad), runsAtLoad);
    calls = await evaluate(engine, locate);
  }
  if (runsAtLoad) {
    // The load will probably make the same calls.
    calls = allCalls.filter((call) => call.kind !== "environment");
    deferred = calls.find(needsDeferral);
    if (deferred) calls = calls.slice(0, calls.indexOf(deferred));
  }
  if (deferred) console.error(`warning: ${explainRepetition(deferred)}`);
  for (const warning of distinct(calls, explainFrozenCall)) console.error(`warning: ${warning}`);
  await writeFile("snapshot.wasm", warmUp(new Uint8Array(await readFile("snapshot.wasm"))));
  if (runsAtLoad) return "code";
  return hasEnvironment ? "variables" : "nothing";
}

/** @type {(call: Call) => string} */
function explainFrozenCall(call) {
  if (call.kind !== "clock") return explainRefusal(call);
  const advice = call.origin
    ? "Move the call into the handler."
    : "If the package derives ids or seeds from it, load it in the handler with `await import()`.";
  return `${describe(call)}, so every message sees the time of the build there. ${advice}`;
}

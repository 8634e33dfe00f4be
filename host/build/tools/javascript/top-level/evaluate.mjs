// Takes the handler's snapshot, and decides what to do about top-level code that needs environment variables,
// entropy, a clock or the host.

import { SDK_DIRECTORY } from "../resolution.mjs";
import { checkExports, evaluateBundle } from "../snapshot.mjs";
import { warmUp } from "../warm-up.mjs";
import { createCallRules } from "./calls.mjs";
import { deferFrom } from "./defer.mjs";
import { initializerScript } from "./initialize.mjs";
import { instrument } from "./instrument.mjs";

/** @typedef {import("./calls.mjs").Call} Call */
/** @typedef {import("../snapshot.mjs").Engine} Engine */
/** @typedef {import("../snapshot.mjs").Instance} Instance */

const { toCalls, describe, explainRepetition } = createCallRules(SDK_DIRECTORY);

/** @type {(call: Call) => boolean} */
const needsRepetition = ({ kind }) => kind === "entropy" || kind === "timer";

/** @type {(call: Call) => boolean} */
const needsLoad = ({ kind }) => kind === "environment" || kind === "compute";

/** @type {(call: Call) => boolean} */
const needsDeferral = (call) => needsRepetition(call) || needsLoad(call);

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

/** @type {(call: Call) => string} */
const explainUncheckedCode = (call) =>
  `${describe(call)}, so the build cannot check the code from there on; \`sprag check\` runs it. ` +
  "Every message sees the values that it computes, including the time.";

/** @typedef {{ instance: Instance, calls: Call[], warnings: string[], failure?: string }} Evaluation */

/** @type {(code: string, engine: Engine, locate: (text: string) => string) => Evaluation} */
function evaluate(code, engine, locate) {
  const { instance, reports, failure } = evaluateBundle(engine, code);
  const warnings = reports.filter(({ kind }) => kind === "warning").map(({ api }) => api);
  const calls = reports.filter(({ kind }) => kind !== "warning").flatMap((report) => toCalls(report, locate));
  return { instance, calls, warnings, failure: failure && locate(failure) };
}

/** @type {(evaluation: Evaluation) => void} Throws unless the host may be able to load the handler. */
function check({ instance, calls, failure }) {
  const firstForLoad = calls.findIndex(needsLoad);
  const refused = calls.slice(0, firstForLoad < 0 ? undefined : firstForLoad).filter((call) => call.kind === "host");
  if (refused.length > 0) throw new Error(distinct(refused, explainRefusal).join("\n"));
  // With its variables and computed values, the code may take another path.
  if (firstForLoad >= 0) return;
  try {
    if (failure) throw new Error(failure);
    checkExports(instance);
  } catch (cause) {
    // Code that waits for a timer or a response never finishes loading.
    const waits = calls.filter((call) => call.kind === "timer" || call.kind === "request");
    throw new Error([...distinct(waits, explainRefusal), /** @type {Error} */ (cause).message].join("\n"), { cause });
  }
}

/**
 * The snapshot ends before the first statement that reads a variable, draws random values, starts a timer or calls
 * `compute`. The host continues from there when it loads the handler, and `needs` is what that load has to add.
 * @param {string} bundle
 * @param {Engine} engine
 * @param {(text: string) => string} locate
 * @returns {{ snapshot: Uint8Array, needs: "nothing" | "variables" | "code" }}
 */
export function snapshotHandler(bundle, engine, locate) {
  const hasEnvironment = bundle.includes(".noteEnvironmentRead(");
  let whole = evaluate(hasEnvironment ? bundle + initializerScript(bundle, false) : bundle, engine, locate);
  // After a failure, the build does not know what the remaining code needs.
  if (whole.failure || whole.calls.some(needsRepetition)) {
    bundle = instrument(bundle);
    const maySurvive = /node_modules\/|not available in handlers/.test(whole.failure ?? "");
    if (maySurvive) whole = evaluate(bundle + initializerScript(bundle, false), engine, locate);
  }
  check(whole);
  for (const warning of listWarnings(whole)) console.error(`warning: ${warning}`);
  let line = Infinity;
  let { instance } = whole;
  let first = whole.calls.find(needsDeferral);
  while (first) {
    // The outermost frame of a promise callback is not the statement that started it, which may come earlier.
    if (line === 1) throw new Error(explainRefusal(first));
    line = first.statement < line ? first.statement : 1;
    const part = evaluate(deferFrom(bundle, line) + initializerScript(bundle, true), engine, locate);
    check(part);
    instance = part.instance;
    first = part.calls.find(needsDeferral);
  }
  return { snapshot: warmUp(instance), needs: line < Infinity ? "code" : hasEnvironment ? "variables" : "nothing" };
}

/** @type {(evaluation: Evaluation) => string[]} */
function listWarnings({ calls, warnings, failure }) {
  const repeated = calls.filter(needsRepetition);
  const repeatedStatements = new Set(repeated.map((call) => call.statement));
  const frozen = calls.filter((call) => !needsDeferral(call) && !repeatedStatements.has(call.statement));
  // This call always throws during the build. The host's load reports any other error.
  const computation = calls.find((call) => call.kind === "compute");
  const explainFailure = computation ? () => explainUncheckedCode(computation) : explainFailureWithoutVariables;
  return [
    ...new Set(warnings),
    ...distinct(repeated, (call) => explainRepetition(call)),
    ...distinct(frozen, explainFrozenCall),
    ...(failure ? [explainFailure(failure)] : []),
  ];
}

/** @type {(call: Call) => string} */
function explainFrozenCall(call) {
  if (call.kind !== "clock") return explainRefusal(call);
  const advice = call.origin
    ? "Move the call into the handler."
    : "If the package derives ids or seeds from it, load it in the handler with `await import()`.";
  return `${describe(call)}, so every message sees the time of the build there. ${advice}`;
}

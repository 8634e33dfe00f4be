// Fills `process.env` when the host loads the handler, and runs the top-level code that the build has left for then.
// The runtime's initialization.rs describes the message.
//
// Random values and timers must not enter the memory from which all messages start. An attempt that has got any is
// discarded, and the next one leaves more code to each message: first the statements that the tracker has found, then
// everything from the first of them on, and finally all deferred code.

import { SDK_DIRECTORY } from "../resolution.mjs";
import { createCallRules } from "./calls.mjs";
import { DEFERRED_CODE } from "./defer.mjs";
import { createTracker } from "./tracker.mjs";

/** @typedef {import("./calls.mjs").Call} Call */
/** @typedef {import("./defer.mjs").DeferredCode} DeferredCode */
/**
 * @typedef {{ warnings: string[], skippedIds?: number[], checksum?: number, pauseLine?: number, fallback?: Plan }} Plan
 */

/**
 * Runs inside the engine, from its source text, so it can use nothing else in this module.
 * @param {any} global
 * @param {ReturnType<typeof createCallRules>} rules
 * @param {typeof createTracker} newTracker
 * @param {number} lastLine Of the bundle, before the build has appended to it.
 * @param {DeferredCode} [deferred]
 */
function installInitializer(global, rules, newTracker, lastLine, deferred) {
  const MAX_TASKS = 1000;
  const host = global[Symbol.for("sprag.host")];
  const NativePromise = global.Promise;
  // The prelude defines it, and may itself be deferred.
  const runtime = () => global[Symbol.for("sprag.runtime")];
  const lineOf = (/** @type {string} */ frame) => Number(frame.split(":").at(-1));
  const locate = (/** @type {string} */ position) => runtime()?.findSource(lineOf(position)) ?? position;

  /** @type {Plan} */
  const repeatEverything = {
    pauseLine: 0,
    warnings: ["top-level code leaves work pending, so it runs again for each message, which takes time"],
  };

  /**
   * Reports each use of entropy or a timer, and resolves to whether the code and its tasks have finished.
   * @type {(run: () => Promise<void>, onCall: (call?: Call) => void) => Promise<boolean>}
   */
  const runGuarded = (run, onCall) =>
    new NativePromise((/** @type {Function} */ resolve, /** @type {(error: unknown) => void} */ reject) => {
      host.resumeLoading((/** @type {import("./guards.mjs").Report} */ report) => {
        const stack = report.stack.filter((frame) => lineOf(frame) <= lastLine);
        const [call] = rules.toCalls({ ...report, stack }, locate);
        if (report.kind === "host") {
          reject(`${rules.describe(call)}, which needs a message. Move the call into the handler.`);
        } else if (report.kind === "timer" || call?.kind === "entropy") {
          onCall(call);
        }
      });
      let isDone = false;
      let tasks = 0;
      const check = () => {
        if (!runtime().hasTasks()) resolve(isDone);
        else if (++tasks > MAX_TASKS) resolve(false);
        else runtime().queueTask(check);
      };
      run().then(() => (isDone = true), reject);
      if (runtime()) runtime().queueTask(check);
      else resolve(false);
    });

  /** @type {(calls: Call[], skippedIds: number[] | undefined) => Plan} */
  function createPlan(calls, skippedIds) {
    if (calls.length === 0) return repeatEverything;
    const warnings = [rules.explainRepetition(calls[0], true)];
    // The outermost frame of a promise callback is not the statement that started it, which may come earlier.
    const pause = { warnings, pauseLine: calls[0].statement, fallback: { warnings, pauseLine: 0 } };
    if (!skippedIds) return pause;
    return { warnings: [...new Set(calls.map((call) => rules.explainRepetition(call)))], skippedIds, fallback: pause };
  }

  /** @type {(code: DeferredCode, plan: Plan) => Promise<Plan | undefined>} Returns the next plan if this one fails. */
  async function attempt(code, plan) {
    const tracker = newTracker(plan.skippedIds ?? [], code.skipped);
    /** @type {Call[]} */
    const calls = [];
    const onCall = (/** @type {Call | undefined} */ call) => {
      tracker.repeatCurrentStatement();
      if (call) calls.push(call);
    };
    code.setTracker(tracker);
    const hasFinished = await runGuarded(() => code.run(plan.pauseLine ?? Infinity), onCall).catch((error) => {
      // The first attempt did not throw, so this code needs one of the skipped statements.
      if (plan.skippedIds) return false;
      throw error;
    });
    code.setTracker(undefined);
    const repeatedIds = hasFinished && tracker.isComplete ? tracker.repeatedIds : undefined;
    const hasSameValues = !plan.skippedIds || tracker.checksum === plan.checksum;
    if (repeatedIds?.length === 0 && calls.length === 0 && hasSameValues) return undefined;
    return plan.fallback ?? { ...createPlan(calls, repeatedIds), checksum: tracker.checksum };
  }

  /** @type {(request: { variables: Record<string, string>, retry: string | null }) => Promise<object>} */
  async function initialize({ variables, retry }) {
    for (const [name, value] of Object.entries(variables)) {
      // An assignment during the build comes later in the program's order.
      if (!Object.hasOwn(host.variables, name)) host.variables[name] = value;
    }
    /** @type {Plan} */
    const plan = retry ? JSON.parse(retry) : { warnings: [] };
    for (const warning of plan.warnings) console.warn(warning);
    if (deferred && plan.pauseLine !== 0) {
      host.refuseImports();
      const next = await attempt(deferred, plan);
      if (next) return { tag: "err", val: { tag: "transient", val: { text: JSON.stringify(next) } } };
      host.allowImports();
      host.finishLoading();
      await host.warmUp();
    }
    host.engine.forgetFirstCall();
    return { tag: "done" };
  }

  /** @type {(error: unknown) => object} */
  function fail(error) {
    const text = error instanceof Error ? String(error.stack) : runtime().format(error);
    return { tag: "err", val: { tag: "failed", val: { kind: "", text } } };
  }

  host.wrapHandle = (/** @type {Function} */ handle) => (/** @type {any} */ message) => {
    if (message.eventType !== "$sprag/initialize" || host.imports["sprag:handler/context"].attempt() !== 0) {
      return handle(message);
    }
    return initialize(JSON.parse(new TextDecoder().decode((message.decode?.() ?? message).body))).catch(fail);
  };
}

/**
 * The code to append to a bundle. `runsAtLoad` needs a bundle that `deferFrom` has split.
 * @type {(bundle: string, runsAtLoad: boolean) => string}
 */
export function initializerScript(bundle, runsAtLoad) {
  const rules = `(${createCallRules})(${JSON.stringify(SDK_DIRECTORY)})`;
  // `Function` keeps the bundle's own variables from hiding globals.
  const source = `(${installInitializer})(globalThis, ${rules}, ${createTracker}, ${bundle.split("\n").length}, code)`;
  const code = runsAtLoad ? DEFERRED_CODE : "";
  return `\n;var spragTracker; globalThis.Function("code", ${JSON.stringify(source)})(${code});\n`;
}

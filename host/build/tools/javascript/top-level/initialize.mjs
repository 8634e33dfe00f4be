// Fills `process.env` when the host loads the handler, and runs the top-level code that the build has left for then.
// The runtime's initialization.rs describes the message. Only a bundle that uses `process` includes this code.

import { SDK_DIRECTORY } from "../resolution.mjs";
import { createCallRules } from "./calls.mjs";

/** @typedef {{ pauseLine: number, warning: string }} Retry */

/**
 * Runs inside the engine, from its source text, so it can use nothing else in this module.
 * @param {any} global
 * @param {ReturnType<typeof createCallRules>} rules
 * @param {number} lastLine Of the bundle, before the build has appended to it.
 * @param {(pauseLine: number) => Promise<void>} [runDeferred] Stops before the statement that has this line.
 */
function installInitializer(global, rules, lastLine, runDeferred) {
  const MAX_TASKS = 1000;
  const host = global[Symbol.for("sprag.host")];
  const NativePromise = global.Promise;
  // The prelude defines it, and may itself be deferred.
  const runtime = () => global[Symbol.for("sprag.runtime")];
  const lineOf = (/** @type {string} */ frame) => Number(frame.split(":").at(-1));
  const locate = (/** @type {string} */ position) => runtime()?.findSource(lineOf(position)) ?? position;

  /** @type {Retry} */
  const unfinished = {
    pauseLine: 0,
    warning: "top-level code leaves work pending, so it runs again for each message, which takes time",
  };

  /**
   * Resolves to a retry if the memory has got something that messages must not share: entropy, or pending work.
   * @type {(run: () => Promise<void>) => Promise<Retry | undefined>}
   */
  const runGuarded = (run) =>
    new NativePromise((/** @type {Function} */ resolve, /** @type {Function} */ reject) => {
      host.resumeLoading((/** @type {import("./guards.mjs").Report} */ report) => {
        const stack = report.stack.filter((frame) => lineOf(frame) <= lastLine);
        const [call] = rules.toCalls({ ...report, stack }, locate);
        if (!call) {
          if (report.kind === "timer") resolve(unfinished);
        } else if (call.kind === "host") {
          reject(`${rules.describe(call)}, which needs a message. Move the call into the handler.`);
        } else if (call.kind !== "request") {
          resolve({ pauseLine: call.statement, warning: rules.explainRepetition(call) });
        }
      });
      let isDone = false;
      let tasks = 0;
      const check = () => {
        if (!runtime().hasTasks()) resolve(isDone ? undefined : unfinished);
        else if (++tasks > MAX_TASKS) resolve(unfinished);
        else runtime().queueTask(check);
      };
      run().then(
        () => (isDone = true),
        (error) => reject(error),
      );
      if (runtime()) runtime().queueTask(check);
      else resolve(unfinished);
    });

  /** @type {(request: { variables: Record<string, string>, retry: string | null }) => Promise<object>} */
  async function initialize({ variables, retry }) {
    for (const [name, value] of Object.entries(variables)) {
      // An assignment during the build comes later in the program's order.
      if (!Object.hasOwn(host.variables, name)) host.variables[name] = value;
    }
    if (!/^(Etc\/)?UTC$/.test(variables.TZ ?? "UTC")) console.warn("TZ has no effect: handlers run in UTC");
    /** @type {Retry | undefined} */
    const previous = retry ? JSON.parse(retry) : undefined;
    if (previous) console.warn(previous.warning);
    if (runDeferred && previous?.pauseLine !== 0) {
      host.refuseImports();
      const next = await runGuarded(() => runDeferred(previous?.pauseLine ?? Infinity));
      if (next) {
        // The outermost frame of a promise callback is not the statement that started it, which may come earlier.
        const text = JSON.stringify(previous ? { ...next, pauseLine: 0 } : next);
        return { tag: "err", val: { tag: "transient", val: { text } } };
      }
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
    return initialize(JSON.parse(new TextDecoder().decode(message.body))).catch(fail);
  };
}

/**
 * The code to append to a bundle. `runsAtLoad` needs a bundle that `deferFrom` has split.
 * @type {(bundle: string, runsAtLoad: boolean) => string}
 */
export function initializerScript(bundle, runsAtLoad) {
  const rules = `(${createCallRules})(${JSON.stringify(SDK_DIRECTORY)})`;
  // `Function` keeps the bundle's own variables from hiding globals.
  const source = `(${installInitializer})(globalThis, ${rules}, ${bundle.split("\n").length}, run)`;
  return `\n;globalThis.Function("run", ${JSON.stringify(source)})(${runsAtLoad ? "spragContinue" : ""});\n`;
}

// Evaluates a bundle in a prepared engine. Node.js runs the engine, whose memory then becomes the handler's snapshot.

import { readFile } from "node:fs/promises";
import { setFlagsFromString } from "node:v8";

import { REPORT_MARKER, tuneBindings } from "./bindings.mjs";
import { MissingImport, createImports } from "./wasi.mjs";
import { translations } from "./wasm/extension.mjs";

/** @typedef {{ kind: import("./top-level/guards.mjs").Kind, api: string, stack: string[] }} Report */
/** @typedef {{ module: WebAssembly.Module, initializer: Uint8Array, environment: Record<string, string> }} Engine */
/** @typedef {{ exports: any, system: import("./wasi.mjs").System }} Instance */

const STDERR = 2;

// Optimising the engine's code takes seconds, so V8 may do it only for a function that has run for about that long.
setFlagsFromString("--wasm-tiering-budget=2000000000");
setFlagsFromString("--wasm-lazy-validation");

/**
 * `unusedImports` are the interfaces that the engine has and the handler's world lacks, without their versions.
 * @type {(directory: string, unusedImports: string[]) => Promise<Engine>}
 */
export async function loadEngine(directory, unusedImports) {
  return {
    module: new WebAssembly.Module(await readFile(`${directory}/engine.wasm`)),
    initializer: Buffer.from(tuneBindings(await readFile(`${directory}/bindings.js`, "utf8"), unusedImports)),
    environment: JSON.parse(await readFile(`${directory}/environment.json`, "utf8")),
  };
}

/** @type {(engine: Engine, bundle: string) => { instance: Instance, reports: Report[], failure?: string }} */
export function evaluateBundle({ module, initializer, environment }, bundle) {
  /** @type {Uint8Array[]} */
  const errorOutput = [];
  /** @type {Instance["system"]} */
  const system = {
    environment,
    input: "--initializer-script-path /initializer.js bundle.js",
    files: { ...Object.fromEntries(translations), "initializer.js": initializer, "bundle.js": Buffer.from(bundle) },
    write: (descriptor, bytes) => void (descriptor === STDERR ? errorOutput.push(bytes) : process.stderr.write(bytes)),
    now: () => BigInt(Date.now()) * 1_000_000n,
  };
  const imports = createImports(() => exports.memory, system);
  const exports = /** @type {any} */ (new WebAssembly.Instance(module, imports).exports);
  let trap;
  try {
    exports._initialize();
    exports["componentize.wizer"]();
  } catch (error) {
    trap = error;
  }
  const stderr = Buffer.concat(errorOutput).toString();
  const report = new RegExp(`^.*${REPORT_MARKER}(.*)\n`, "gm");
  const reports = [...stderr.matchAll(report)].map(([, json]) => JSON.parse(json));
  const instance = { exports, system };
  if (!trap) return { instance, reports };
  // After an exception, the engine's trap adds nothing. Without one, it names the cause.
  const cause = stderr.replace(report, "").trim() || trap;
  const advice =
    trap instanceof MissingImport
      ? "\nIt runs during the build, without entropy or a host. Move calls that need them into the handler."
      : "";
  return { instance, reports, failure: `the handler's top-level code failed:\n${cause}${advice}` };
}

/**
 * The engine reports a missing export only when it is asked afterwards.
 * @param {Instance} instance
 */
export function checkExports({ exports, system }) {
  // The engine's own text names only its internal functions.
  system.write = () => {};
  if (exports.check_init() !== 0) {
    throw new Error("the handler must export describe and handle: export const { describe, handle } = ...");
  }
}

// Evaluates bundle.js in a prepared engine, and saves the engine with its memory as snapshot.wasm.

import { spawnSync } from "node:child_process";
import { readFile, writeFile } from "node:fs/promises";

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import wizer from "@bytecodealliance/wizer";

import { REPORT_MARKER, tuneBindings } from "./bindings.mjs";

/** @typedef {{ kind: import("./top-level/guards.mjs").Kind, api: string, stack: string[] }} Report */

/**
 * Both files are in the current directory. Wizer caches the engine's native code.
 * @type {(engineDirectory: string) => Promise<{ reports: Report[], failure?: string }>}
 */
export async function evaluateBundle(engineDirectory) {
  await writeFile("initializer.js", tuneBindings(await readFile(`${engineDirectory}/bindings.js`, "utf8")));
  const options = ["--allow-wasi", "--inherit-env=true", "--wasm-bulk-memory=true", "--init-func=componentize.wizer"];
  const files = ["--mapdir=/::.", "-o=snapshot.wasm", `${engineDirectory}/engine.wasm`];
  const { error, status, signal, stderr } = spawnSync(wizer, [...options, ...files], {
    env: JSON.parse(await readFile(`${engineDirectory}/environment.json`, "utf8")),
    input: "--initializer-script-path /initializer.js bundle.js",
    stdio: ["pipe", process.stderr, "pipe"],
    encoding: "utf8",
    maxBuffer: Infinity,
  });
  if (error) throw error;
  const report = new RegExp(`^.*${REPORT_MARKER}(.*)\n`, "gm");
  const reports = [...stderr.matchAll(report)].map(([, json]) => JSON.parse(json));
  if (status === 0) return { reports };
  const output = stderr.replace(report, "");
  // After an exception, the engine's own backtrace adds nothing. Without one, it names the cause.
  const [exception] = output.split("Error: the `componentize.wizer` function trapped");
  const advice = output.includes("arbitrary imports")
    ? "\nIt runs during the build, without entropy or a host. Move calls that need them into the handler."
    : "";
  return { reports, failure: `the handler's top-level code failed:\n${exception.trim() || output || signal}${advice}` };
}

/**
 * The engine reports a missing export only when it is asked afterwards.
 * @type {(snapshot: Uint8Array<ArrayBuffer>) => void}
 */
export function checkExports(snapshot) {
  const failure = new Error("the handler must export describe and handle: export const { describe, handle } = ...");
  // The check calls an import only to print an exception.
  const fail = () => {
    throw failure;
  };
  const imports = new Proxy({}, { get: () => new Proxy({}, { get: () => fail }) });
  const { exports } = new WebAssembly.Instance(new WebAssembly.Module(snapshot), imports);
  if (/** @type {() => number} */ (exports.check_init)() !== 0) fail();
}

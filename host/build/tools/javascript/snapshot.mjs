// Evaluates bundle.js in a prepared engine, and saves the engine with its memory as snapshot.wasm.

import { spawnSync } from "node:child_process";
import { readFile, writeFile } from "node:fs/promises";

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import wizer from "@bytecodealliance/wizer";

import { tuneBindings } from "./bindings.mjs";

/**
 * Both files are in the current directory. Wizer caches the engine's native code.
 * @type {(engineDirectory: string) => Promise<Uint8Array<ArrayBuffer>>}
 */
export async function takeSnapshot(engineDirectory) {
  await writeFile("initializer.js", tuneBindings(await readFile(`${engineDirectory}/bindings.js`, "utf8")));
  const options = ["--allow-wasi", "--inherit-env=true", "--wasm-bulk-memory=true", "--init-func=componentize.wizer"];
  const files = ["--mapdir=/::.", "-o=snapshot.wasm", `${engineDirectory}/engine.wasm`];
  const { error, status, signal, stderr } = spawnSync(wizer, [...options, ...files], {
    env: JSON.parse(await readFile(`${engineDirectory}/environment.json`, "utf8")),
    input: "--initializer-script-path /initializer.js bundle.js",
    stdio: ["pipe", "inherit", "pipe"],
    encoding: "utf8",
  });
  if (error) throw error;
  if (status !== 0) {
    // After an exception, the engine's own backtrace adds nothing. Without one, it names the cause.
    const [exception] = stderr.split("Error: the `componentize.wizer` function trapped");
    throw new Error(`the handler's top-level code failed:\n${exception.trim() || stderr || signal}`);
  }
  return new Uint8Array(await readFile("snapshot.wasm"));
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

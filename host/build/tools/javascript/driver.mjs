// Builds handlers' snapshots. It reads one request per line, as JSON, and ends with its standard input.
//
// The results are files in the request's directory: snapshot.wasm, inputs.txt, source-lines.json and initialization.txt.
// After a build's messages, the standard error gets the line "built DIRECTORY" or "failed DIRECTORY".

import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";

import { resetBuildState } from "./build-state.mjs";
import { bundle } from "./bundle.mjs";
import { loadEngine } from "./snapshot.mjs";
import { findSource } from "./source-lines.mjs";
import { snapshotHandler } from "./top-level/evaluate.mjs";

/**
 * @typedef {object} Request
 * @property {string} directory
 * @property {string} entry
 * @property {string} sdk The directory of the handler's SDK, or empty if the build does not know it.
 * @property {string} engine The directory that engine.mjs has prepared.
 * @property {string[]} unusedImports
 */

/** @type {{ key: string, engine: import("./snapshot.mjs").Engine } | undefined} */
let loaded;

/** @param {Request} request */
async function build({ directory, entry, sdk, engine, unusedImports }) {
  resetBuildState();
  const { code, inputs, table } = await bundle(entry, join(directory, "bundle.js"), sdk);
  await writeFile(join(directory, "inputs.txt"), inputs.join("\n"));
  const key = JSON.stringify([engine, unusedImports]);
  if (loaded?.key !== key) loaded = { key, engine: await loadEngine(engine, unusedImports) };
  /** @type {(text: string) => string} Replaces positions in the bundle with the author's. */
  const locate = (text) =>
    text.replace(/[./]*bundle\.js:(\d+)(?::\d+)?/g, (position, line) => findSource(table, Number(line)) ?? position);
  const { snapshot, needs } = snapshotHandler(code, loaded.engine, locate);
  await writeFile(join(directory, "snapshot.wasm"), snapshot);
  await writeFile(join(directory, "initialization.txt"), needs);
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  try {
    await build(request);
    console.error(`\nbuilt ${request.directory}`);
  } catch (/** @type {any} */ error) {
    console.error(`${error.message ?? error}\nfailed ${request.directory}`);
  }
}

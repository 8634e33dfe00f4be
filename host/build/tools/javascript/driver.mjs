// The two stages of a handler's build, which write into the current directory. The bundle decides which engine it needs.
//
// node driver.mjs bundle ENTRY SDK
//   Writes bundle.js, inputs.txt, imports.txt and source-table.json. SDK is the directory of the handler's SDK, or empty
//   if the build does not know it.
// node driver.mjs snapshot ENGINE
//   Writes snapshot.wasm and initialization.txt.

import { readFile, writeFile } from "node:fs/promises";
import { resolve } from "node:path";

import { findSource } from "./source-lines.mjs";

/** @type {(entry: string, sdk: string) => Promise<void>} */
async function writeBundle(entry, sdk) {
  const { bundle } = await import("./bundle.mjs");
  const [inputs, table] = await bundle(entry, resolve("bundle.js"), sdk);
  const needsCompute = (await readFile("bundle.js", "utf8")).includes('"sprag:handler/compute"');
  await writeFile("inputs.txt", inputs.join("\n"));
  await writeFile("imports.txt", needsCompute ? "compute" : "");
  await writeFile("source-table.json", JSON.stringify(table));
}

/** @type {(engine: string) => Promise<void>} */
async function writeSnapshot(engine) {
  const { snapshotHandler } = await import("./top-level/evaluate.mjs");
  const table = JSON.parse(await readFile("source-table.json", "utf8"));
  /** @type {(text: string) => string} Replaces positions in the bundle with the author's. */
  const locate = (text) =>
    text.replace(/[./]*bundle\.js:(\d+)(?::\d+)?/g, (position, line) => findSource(table, Number(line)) ?? position);
  await writeFile("initialization.txt", await snapshotHandler(engine, locate));
}

const [stage, ...values] = process.argv.slice(2);
try {
  await Reflect.apply(stage === "bundle" ? writeBundle : writeSnapshot, undefined, values);
} catch (/** @type {any} */ error) {
  console.error(error.message ?? error);
  process.exit(1);
}

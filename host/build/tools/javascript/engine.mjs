// node engine.mjs WIT WORLD [http]: prepares the JavaScript engine for a world, in the current directory.
//
// These are the steps of componentize-js that do not depend on the handler, and they take nearly all of its time.

import { readFile, writeFile } from "node:fs/promises";

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { componentNew, preview1AdapterReactorPath } from "@bytecodealliance/jco";

const PREVIEW_1 = "wasi_snapshot_preview1";

/** @typedef {{ params: string[], paramptr: boolean, ret?: string, retptr: boolean, retsize: number }} Signature */

/**
 * The engine reads the world's functions from its environment.
 * @type {(exports: [string, Signature][], imports: [string, string, number][]) => Record<string, string>}
 */
function environment(exports, imports) {
  return Object.fromEntries([
    ...Object.entries({ DEBUG: "", SOURCE_NAME: "handler", FEATURE_CLOCKS: "1" }),
    ["EXPORT_CNT", `${exports.length}`],
    ...exports.flatMap(([name, { params, paramptr, ret = "", retptr, retsize }], index) => [
      [`EXPORT${index}_NAME`, name],
      [`EXPORT${index}_ARGS`, `${paramptr ? "*" : ""}${params}`],
      [`EXPORT${index}_RET`, `${retptr ? "*" : ""}${ret}`],
      [`EXPORT${index}_RETSIZE`, `${retsize}`],
    ]),
    ["IMPORT_CNT", `${imports.length}`],
    ...imports.flatMap(([, name, count], index) => [
      [`IMPORT${index}_NAME`, name],
      [`IMPORT${index}_ARGCNT`, `${count}`],
    ]),
  ]);
}

/**
 * Renames an import of the module `owner`, or else an export. Both names must have the same length.
 * @type {(module: Uint8Array, from: string, to: string, owner?: string) => Uint8Array}
 */
function rename(module, from, to, owner = "") {
  const bytes = Buffer.from(module);
  const prefix = owner + String.fromCharCode(from.length);
  const position = bytes.indexOf(prefix + from);
  if (position < 0) throw new Error(`the engine has no ${from}`);
  bytes.write(to, position + prefix.length);
  return bytes;
}

/**
 * The engine grows a string's buffer 8 to 16 times, up to 2^27 characters, and only then doubles it. A WebAssembly
 * memory counts the unused part too, so `JSON.stringify` of a 1 MB string would need 128 MiB. This lowers that bound,
 * `AggressiveLimit` in SpiderMonkey's StringBuilder.h, to 2^16.
 * @param {Buffer} module
 */
function limitStringGrowth(module) {
  // `i32.const LIMIT + 1; i32.lt_u; br_if`
  const original = Buffer.from("41818080c000490d", "hex");
  const replacement = Buffer.from("418180848000490d", "hex");
  let count = 0;
  for (let position = module.indexOf(original); position >= 0; position = module.indexOf(original, position)) {
    replacement.copy(module, position);
    count++;
  }
  // Twice for each of the two character sizes.
  if (count !== 4) throw new Error(`the engine has its string growth limit ${count} times, not 4; update engine.mjs`);
}

const [wit, world, ...optionalFeatures] = process.argv.slice(2);
const target = [["stdio", "random", "clocks", ...optionalFeatures], undefined, wit, world];
const library = new URL("../node_modules/@bytecodealliance/componentize-js/lib/", import.meta.url);
const { splicer } = await import(`${library}spidermonkey-embedding-splicer.js`);

const engine = await readFile(new URL("starlingmonkey_embedding.wasm", library));
limitStringGrowth(engine);
const { wasm, jsBindings, exports, imports } = splicer.spliceBindings(engine, ...target, false);
await writeFile("engine.wasm", wasm);
await writeFile("bindings.js", jsBindings);
await writeFile("environment.json", JSON.stringify(environment(exports, imports)));

// Each build gives the component a memory in which the engine has started, so the component must not start it again.
const started = rename(wasm, "_initialize", "initialized");
// The engine's OpenSSL calls `random_get` for RSA and ECDSA. componentize-js would replace that import with a trap.
const stubbed = splicer.stubWasi(rename(started, "random_get", "RANDOM_GET", PREVIEW_1), ...target);
const module = rename(stubbed, "RANDOM_GET", "random_get", PREVIEW_1);
const adapters = [[PREVIEW_1, await readFile(preview1AdapterReactorPath())]];
await writeFile("component.wasm", await componentNew(module, adapters, false));

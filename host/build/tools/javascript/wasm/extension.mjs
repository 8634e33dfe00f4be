// Gives handlers `WebAssembly`, which the engine lacks, by translating their modules during the build.
//
// A translation can be many megabytes, so it stays outside the bundle, in files that the engine imports.

import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { fileURLToPath } from "node:url";

import { mapPerBuild } from "../build-state.mjs";
import { wasmImports } from "./imports.mjs";
import { UnsupportedFeature } from "./reader.mjs";
import { translate } from "./translate.mjs";

const HERE = dirname(fileURLToPath(import.meta.url));
const API = join(HERE, "runtime/api.mjs");
/** Each version of the tools has its own directory. */
const CACHE = join(HERE, "cache");
const NAMESPACE = "sprag-wasm";
/** A string or data URL that starts with WebAssembly's magic number and version. */
export const BASE64_MODULE = /(?<=["'`,])AGFzbQEAAA[A-Za-z0-9+/]*=*(?=["'`])/g;

let projectDirectory = "";
/** @type {Map<string, Buffer>} By name, the files that the engine can import. */
export const translations = mapPerBuild();
/** @type {Map<string, string>} By digest, JavaScript that declares the module's `outcome`. */
const outcomes = mapPerBuild();
/** @type {Map<string, string>} By specifier, the polyfill that registers a base64 module. */
const embedded = mapPerBuild();

/** @type {(bytes: Buffer) => string} */
export const digest = (bytes) => createHash("sha256").update(bytes).digest("hex").slice(0, 32);

/** @type {(bytes: Buffer<ArrayBuffer>, key: string) => string} Returns the main file's specifier. */
function addTranslation(bytes, key) {
  const name = `sprag:wasm-${key}`;
  const cached = join(CACHE, `${key}.json`);
  if (!existsSync(cached)) {
    // The translator relies on this validation.
    new WebAssembly.Module(bytes);
    mkdirSync(CACHE, { recursive: true });
    writeFileSync(`${cached}.${process.pid}`, JSON.stringify(translate(bytes, name)));
    renameSync(`${cached}.${process.pid}`, cached);
  }
  for (const [file, code] of Object.entries(JSON.parse(readFileSync(cached, "utf8")))) {
    translations.set(file, Buffer.from(code));
  }
  return `${name}.js`;
}

/** @type {(bytes: Buffer<ArrayBuffer>, key: string, path: string) => string} */
function declareOutcome(bytes, key, path) {
  try {
    return `import outcome from "${addTranslation(bytes, key)}";`;
  } catch (error) {
    if (!(error instanceof UnsupportedFeature || error instanceof WebAssembly.CompileError)) throw error;
    const problem =
      `the WebAssembly module in ${relative(projectDirectory, path)} cannot run in a handler: ${error.message}. ` +
      "Use a build for WebAssembly 2.0 without SIMD, or a plain JavaScript package.";
    // The handler may never use it.
    console.error(`warning: ${problem}`);
    return `const outcome = ${JSON.stringify(problem)};`;
  }
}

/**
 * JavaScript whose default export is the `WebAssembly.Module`. Compiling the bytes in `base64` gives it too.
 * @type {(bytes: Buffer<ArrayBuffer>, path: string, base64?: string) => string}
 */
export function moduleSource(bytes, path, base64) {
  const key = digest(bytes);
  if (!outcomes.has(key)) outcomes.set(key, declareOutcome(bytes, key, path));
  return `import { defineModule } from ${JSON.stringify(API)}; ${outcomes.get(key)}
    export default defineModule(outcome, ${JSON.stringify(base64)});`;
}

/** @type {(bundle: string) => string[]} */
function polyfills(bundle) {
  if (!bundle.includes("spragHidden.WebAssembly")) return [];
  // esbuild starts each file's code with a comment that holds its path.
  for (const file of bundle.split(/^\/\/ (?=\S)/m)) {
    // Code that tests for WebAssembly finds none. Its fallback is faster than a translation would be.
    if (file.includes("typeof globalThis.WebAssembly")) continue;
    for (const [text] of file.matchAll(BASE64_MODULE)) {
      const bytes = Buffer.from(text, "base64");
      const path = join(projectDirectory, file.slice(0, file.indexOf("\n")));
      embedded.set(`${NAMESPACE}:${digest(bytes)}`, moduleSource(bytes, path, bytes.toString("base64")));
    }
  }
  return outcomes.size > 0 ? [API, ...embedded.keys()] : [];
}

const plugin = {
  name: "wasm",
  /** @param {any} build */
  setup(build) {
    projectDirectory = build.initialOptions.absWorkingDir;
    build.onResolve({ filter: /^sprag-wasm:/ }, (/** @type {any} */ { path }) => ({ path, namespace: NAMESPACE }));
    build.onLoad({ filter: /^/, namespace: NAMESPACE }, (/** @type {any} */ { path }) => ({
      contents: embedded.get(path),
      resolveDir: HERE,
    }));
  },
};

export const wasm = { plugins: [plugin, wasmImports((path) => moduleSource(readFileSync(path), path))], polyfills };

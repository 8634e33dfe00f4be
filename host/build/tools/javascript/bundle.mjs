// Bundles a handler and its packages into one module, because the engine in the component cannot load files.

import { readFile, writeFile } from "node:fs/promises";
import { SourceMap } from "node:module";
import { dirname, relative, resolve } from "node:path";
import { fileURLToPath } from "node:url";

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { build, formatMessages, stop } from "esbuild";

import { ARRAY_LOOP_HELPER, rewriteArrayLoops } from "./array-loops.mjs";
import fetchExtension from "./fetch/extension.mjs";
import { intl } from "./intl/extension.mjs";
import { jsxPlugin } from "./jsx-plugin.mjs";
import { removeNameHelper } from "./names.mjs";
import { node } from "./node/extension.mjs";
import { keepNodeEnv } from "./node/globals-plugin.mjs";
import { rejectSecondSdk, sdkPlugin } from "./one-sdk.mjs";
import { prismaPlugin } from "./prisma/plugin.mjs";
import { promisePlugin } from "./promise-plugin.mjs";
import { RESOLUTION, SDK_DIRECTORY, buildWithMissingExports, resolutionPlugin } from "./resolution.mjs";
import { NO_SOURCE, encodeForHost, encodeSource } from "./source-lines.mjs";
import { checkTsconfig } from "./tsconfig.mjs";
import { wasm } from "./wasm/extension.mjs";
import { zodPlugin } from "./zod/plugin.mjs";

const TOOLS = dirname(fileURLToPath(import.meta.url));
/** Contains the scripts and every package that is installed for them. */
const TOOLBOX = resolve(TOOLS, "../..");
/** Matches the name of a module that a plugin generates. */
const GENERATED = /^sprag-[\w-]+:/;
const SDK_FILE = String.raw`${SDK_DIRECTORY}/((pg|workflow)/)?[\w-]+\.js$`;
const LIBRARY_FILE = new RegExp(`(^|/)(node_modules/|${SDK_FILE})`);
const MISSING_SDK_EXPORT = new RegExp(String.raw`^No matching export in "(.*/)?${SDK_DIRECTORY}/\w+\.js"`);
const WORKFLOW_POLYFILLS = ["./workflow-scheduler.mjs", "./workflow-entropy.mjs"];

/**
 * An addition to the engine. A directory with a package.json and a lock file gets its own node_modules.
 * @typedef {object} Extension
 * @property {object[]} [plugins] esbuild plugins.
 * @property {(code: string) => string[] | Promise<string[]>} [polyfills] Given the bundled code, returns the modules
 *   to evaluate before the handler. The bundle is rebuilt until no extension names a new one.
 */

/** @type {Extension[]} */
const EXTENSIONS = [
  // Polyfills are evaluated in this order. The scheduler needs the engine's own timers, which `node` may replace.
  { polyfills: (code) => (code.includes('"sprag:handler/workflow@') ? WORKFLOW_POLYFILLS : []) },
  { polyfills: (code) => (/\bstructuredClone\b/.test(code) ? ["./cloned-messages.mjs"] : []) },
  { plugins: [promisePlugin, jsxPlugin(keepNodeEnv), prismaPlugin, zodPlugin] },
  intl,
  node,
  wasm,
  fetchExtension,
];

/**
 * Returns the bundle, its input files, and the table from its lines to the author's.
 * @type {(entry: string, outfile: string, sdk: string) => Promise<{ code: string, inputs: string[], table: SourceLines }>}
 */
export async function bundle(entry, outfile, sdk) {
  const directory = dirname(entry);
  const util = await readFile(resolve(TOOLS, "../node_modules/node-inspect-extracted/dist/inspect.js"), "utf8");
  const banner = `var Promise = globalThis.Promise, SPRAG_UTIL_SOURCE = ${JSON.stringify(util)};\n${ARRAY_LOOP_HELPER}`;
  const options = {
    absWorkingDir: directory,
    outfile,
    bundle: true,
    format: "esm",
    target: "es2023",
    keepNames: true,
    external: ["sprag:*", "wasi:*"],
    banner: { js: banner },
    plugins: [sdkPlugin(sdk), ...EXTENSIONS.flatMap((extension) => extension.plugins ?? []), resolutionPlugin],
    logLevel: "silent",
    metafile: true,
    sourcemap: "external",
    sourcesContent: false,
    write: false,
    ...RESOLUTION,
  };
  const { outputFiles, metafile, warnings } = await buildWithPolyfills(entry, options).catch(explain);
  const map = new SourceMap(JSON.parse(outputFiles[0].text));
  const mapped = rewriteArrayLoops(outputFiles[1].text, map);
  const table = sourceLines(mapped, map, dirname(outfile), directory);
  const code = `${removeNameHelper(mapped)}\nfunction spragSourceLines() { return ${JSON.stringify(table)}; }\n`;
  await writeFile(resolve(outfile, "../source-lines.json"), encodeForHost(table, LIBRARY_FILE));
  const files = Object.keys(metafile.inputs).filter((input) => !GENERATED.test(input));
  const inputs = files.map((file) => resolve(directory, file.replace(/(?<=\.wasm)\?\w+$/, "")));
  rejectSecondSdk(inputs);
  inputs.push(...(await checkTsconfig(inputs, warnings, directory)));
  return { code, inputs, table };
}

/** @type {(entry: string, options: Record<string, any>) => Promise<any>} */
async function buildWithPolyfills(entry, options) {
  const polyfills = EXTENSIONS.map(() => new Set());
  const list = () => polyfills.flatMap((modules) => [...modules]);
  for (;;) {
    const included = list();
    const imports = ["./prelude.mjs", ...included].map((module) => `import ${JSON.stringify(module)};`).join("");
    const stdin = { contents: `${imports} export * from ${JSON.stringify(entry)};`, resolveDir: TOOLS };
    const result = await buildWithMissingExports(build, { ...options, stdin });
    const code = result.outputFiles[1].text.slice(options.banner.js.length);
    for (const [index, extension] of EXTENSIONS.entries()) {
      for (const module of (await extension.polyfills?.(code)) ?? []) polyfills[index].add(module);
    }
    if (list().length === included.length) return result;
  }
}

/** @type {(failure: any) => Promise<never>} */
async function explain(failure) {
  if (!failure.errors) {
    // If esbuild's process has died, the next build must start another.
    await stop();
    throw failure;
  }
  for (const error of failure.errors) {
    if (MISSING_SDK_EXPORT.test(error.text)) {
      error.notes.push({ text: "If a newer SDK has this export, run `sprag build --update-sdk`." });
    }
    // esbuild's own advice names options that `sprag build` does not have.
    if (/^Could not resolve "[^.]/.test(error.text)) {
      error.notes = [{ text: "Add the package to the dependencies in package.json." }];
    }
  }
  throw new Error((await formatMessages(failure.errors, { kind: "error" })).join(""));
}

/** @typedef {import("./source-lines.mjs").SourceLines} SourceLines */

/** @type {(code: string, map: SourceMap, mapDirectory: string, directory: string) => SourceLines} */
function sourceLines(code, map, mapDirectory, directory) {
  const { payload } = map;
  /** @type {string[]} */
  const files = payload.sources.map((/** @type {string} */ source) => {
    const path = resolve(mapDirectory, source);
    return GENERATED.test(source) || path.startsWith(`${TOOLBOX}/javascript-`) ? "" : relative(directory, path);
  });
  const indexes = new Map(files.map((_, index) => [payload.sources[index], index]));
  const lines = code.split("\n").map((text, line) => {
    const entry = map.findEntry(line, Math.max(0, text.search(/\S/)));
    if (!("generatedLine" in entry) || entry.generatedLine !== line) return NO_SOURCE;
    // A mapping may have no source.
    const file = indexes.get(entry.originalSource);
    return file !== undefined && files[file] ? encodeSource(file, entry.originalLine + 1) : NO_SOURCE;
  });
  return { files, lines: lines.join("") };
}

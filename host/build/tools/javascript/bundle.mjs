// Bundles a handler and its packages into one module, because the engine in the component cannot load files.

import { readFile, writeFile } from "node:fs/promises";
import { SourceMap, isBuiltin } from "node:module";
import { dirname, relative, resolve } from "node:path";
import { fileURLToPath } from "node:url";

// @ts-expect-error: the package is installed with the build tools, not in this repository.
import { build, formatMessages } from "esbuild";

const TOOLS = dirname(fileURLToPath(import.meta.url));

/**
 * Writes the bundle. Returns its input files, and a function that replaces bundle positions in a text with the author's.
 * @type {(entry: string, outfile: string, withPrelude: boolean) => Promise<[string[], (text: string) => string]>}
 */
export async function bundle(entry, outfile, withPrelude) {
  const directory = dirname(entry);
  const options = {
    entryPoints: [entry],
    absWorkingDir: directory,
    outfile,
    bundle: true,
    format: "esm",
    platform: "neutral",
    mainFields: ["module", "main"],
    target: "es2023",
    external: ["sprag:*", "wasi:*"],
    logLevel: "silent",
    metafile: true,
    sourcemap: "external",
    write: false,
  };
  const { outputFiles, metafile } = await (withPrelude ? buildWithPrelude(options) : build(options)).catch(explain);
  const [map, code] = outputFiles;
  const table = sourceLines(code.text, map.text, dirname(outfile), directory);
  await writeFile(outfile, `${code.text}\nfunction spragSourceLines() { return ${JSON.stringify(table)}; }\n`);
  /** @type {(position: string, line: string) => string} */
  const locate = (position, line) => {
    const source = table.lines[Number(line) - 1];
    return source ? `${table.files[source[0]]}:${source[1]}` : position;
  };
  const inputs = Object.keys(metafile.inputs).map((file) => resolve(directory, file));
  return [inputs, (text) => text.replace(/[./]*bundle\.js:(\d+)(?::\d+)?/g, locate)];
}

/** @type {(base: { entryPoints: string[] }) => Promise<any>} */
async function buildWithPrelude({ entryPoints: [entry], ...base }) {
  const util = await readFile(resolve(TOOLS, "../node_modules/node-inspect-extracted/dist/inspect.js"), "utf8");
  const options = {
    ...base,
    // The engine has web APIs, so a package's browser build is the one that works.
    platform: "browser",
    mainFields: ["browser", "module", "main"],
    conditions: ["worker", "module"],
    stdin: { contents: `import "./prelude.mjs"; export * from ${JSON.stringify(entry)};`, resolveDir: TOOLS },
    define: { SPRAG_UTIL_SOURCE: JSON.stringify(util) },
    banner: { js: "var Promise = globalThis.Promise;" },
  };
  try {
    return await build({ ...options, supported: { "async-await": false } });
  } catch (error) {
    if (!String(error).includes("Top-level await")) throw error;
    console.error("warning: with top-level await, a failure in an async function that nobody awaits goes unnoticed");
    return build(options);
  }
}

/** @type {(failure: any) => Promise<never>} */
async function explain(failure) {
  if (!failure.errors) throw failure;
  for (const error of failure.errors) {
    const name = /^Could not resolve "([^.].*)"/.exec(error.text)?.[1];
    if (name === undefined) continue;
    // esbuild's own advice names options that `sprag build` does not have.
    const text = isBuiltin(name)
      ? "Handlers have no Node.js modules. Use a web API (crypto, fetch, URL, TextEncoder) or a package for browsers."
      : "Add the package to the dependencies in package.json.";
    error.notes = [{ text }];
  }
  throw new Error((await formatMessages(failure.errors, { kind: "error" })).join(""));
}

/** @typedef {{ files: string[], lines: (0 | number[])[] }} SourceLines */

/**
 * For each line of the bundle, the author's file and line; 0 for generated code and the prelude.
 * @type {(code: string, mapText: string, mapDirectory: string, directory: string) => SourceLines}
 */
function sourceLines(code, mapText, mapDirectory, directory) {
  const payload = JSON.parse(mapText);
  const map = new SourceMap(payload);
  /** @type {string[]} */
  const paths = payload.sources.map((/** @type {string} */ source) => resolve(mapDirectory, source));
  const lines = code.split("\n").map((text, line) => {
    const entry = map.findEntry(line, Math.max(0, text.search(/\S/)));
    if (!("generatedLine" in entry) || entry.generatedLine !== line) return 0;
    const file = payload.sources.indexOf(entry.originalSource);
    return paths[file].startsWith(TOOLS) ? 0 : [file, entry.originalLine + 1];
  });
  return { files: paths.map((path) => (path.startsWith(TOOLS) ? "" : relative(directory, path))), lines };
}

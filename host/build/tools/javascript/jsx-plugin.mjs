// Compiles JSX for the automatic runtime, as Next.js and Vite do, so that a file need not import React. The options in
// tsconfig.json take precedence, except for `"jsx": "preserve"`, which leaves the choice to the bundler.

import { readFile } from "node:fs/promises";
import { dirname, extname } from "node:path";

import { mapPerBuild } from "./build-state.mjs";

const FACTORY_PRAGMA = /@jsx\s/;

/**
 * Compiles an element with the tsconfig.json that applies to this file, which only esbuild can find and merge.
 * @type {(esbuild: any, path: string, jsx: string) => Promise<string>}
 */
async function compileSample(esbuild, path, jsx) {
  const setup = (/** @type {any} */ build) =>
    build.onLoad({ filter: /^/ }, () => ({ contents: "f(<a />)", loader: "tsx" }));
  const options = { entryPoints: [path], jsx, write: false, logLevel: "silent", plugins: [{ name: "sample", setup }] };
  return (await esbuild.build(options)).outputFiles[0].text;
}

/**
 * Whether the project has a factory of its own, or no package that provides the automatic runtime.
 * @type {(build: any, path: string) => Promise<boolean>}
 */
async function usesFactory(build, path) {
  const configured = await compileSample(build.esbuild, path, "transform");
  if (configured.includes("import ")) return false;
  if (!configured.includes("React.createElement")) return true;
  const runtime = /from "(.*)"/.exec(await compileSample(build.esbuild, path, "automatic"))?.[1];
  if (runtime === undefined) return true;
  return (await build.resolve(runtime, { kind: "import-statement", resolveDir: dirname(path) })).errors.length > 0;
}

/** @type {Map<string, Promise<boolean>>} By directory. */
const factoryUse = mapPerBuild();

/** @param {(path: string, source: string) => string} prepare Applies other plugins' edits to a loaded file. */
export const jsxPlugin = (prepare = (_, source) => source) => ({
  name: "jsx",
  /** @param {any} build */
  setup(build) {
    build.initialOptions.jsx = "automatic";
    build.onLoad({ filter: /\.[jt]sx$/, namespace: "file" }, async (/** @type {{ path: string }} */ { path }) => {
      const source = await readFile(path, "utf8");
      if (source.includes("@jsxRuntime") || source.includes("@jsxImportSource")) return undefined;
      if (!factoryUse.has(dirname(path))) factoryUse.set(dirname(path), usesFactory(build, path));
      if (!(await factoryUse.get(dirname(path))) && !FACTORY_PRAGMA.test(source)) return undefined;
      return { contents: `${prepare(path, source)}\n// @jsxRuntime classic\n`, loader: extname(path).slice(1) };
    });
  },
});

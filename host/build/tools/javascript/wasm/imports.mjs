// Bundles imports of .wasm files, for the build and for unit tests.
//
// The default export is a `WebAssembly.Module`, as on Cloudflare Workers and Vercel. Named imports are the exports of
// an instance, as in wasm-bindgen's output for bundlers.

import { readFileSync } from "node:fs";

const INSTANCE = "?instance";
const NAMED_IMPORT = /(?:\*(?:\s*as\s+[\w$]+)?|\{(?!\s*default\b)[^{}]*\})\s*from\s*["']([^"']+\.wasm)["']/g;

/** @type {(path: string) => string} */
function instanceSource(path) {
  const module = new WebAssembly.Module(readFileSync(path));
  const sources = [...new Set(WebAssembly.Module.imports(module).map((item) => JSON.stringify(item.module)))];
  const names = WebAssembly.Module.exports(module).map((item) => JSON.stringify(item.name));
  return [
    `import compiled from ${JSON.stringify(`${path}?module`)};`,
    ...sources.map((source, index) => `import * as imports${index} from ${source};`),
    `const imports = { ${sources.map((source, index) => `${source}: imports${index}`)} };`,
    "const instance = new WebAssembly.Instance(compiled, imports);",
    ...names.map((name, index) => `const e${index} = instance.exports[${name}]; export { e${index} as ${name} };`),
  ].join("\n");
}

/**
 * `moduleSource` returns JavaScript whose default export is the file's `WebAssembly.Module`.
 * @type {(moduleSource: (path: string) => string) => object}
 */
export const wasmImports = (moduleSource) => ({
  name: "wasm-imports",
  /** @param {any} build */
  setup(build) {
    build.onResolve({ filter: /\.wasm(\?module)?$/, namespace: "file" }, async (/** @type {any} */ request) => {
      const { path, importer, kind, resolveDir, pluginData } = request;
      if (pluginData) return undefined;
      const found = await build.resolve(path.replace(/\?module$/, ""), {
        importer,
        kind,
        resolveDir,
        pluginData: true,
      });
      if (!found.path.endsWith(".wasm")) return undefined;
      const isNamed = [...readFileSync(importer, "utf8").matchAll(NAMED_IMPORT)].some((match) => match[1] === path);
      return { path: found.path, suffix: isNamed ? INSTANCE : undefined };
    });
    build.onLoad({ filter: /\.wasm$/, namespace: "file" }, (/** @type {any} */ request) => {
      // An attribute such as `with { type: "bytes" }` selects one of esbuild's own loaders.
      if (request.with.type) return undefined;
      return { contents: request.suffix === INSTANCE ? instanceSource(request.path) : moduleSource(request.path) };
    });
  },
});

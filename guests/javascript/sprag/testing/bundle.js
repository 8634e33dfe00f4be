// Bundles a test with the handler that it imports, so that the handler gets the same files of its packages as in
// `sprag build`. Node.js would choose their Node.js builds, which open sockets instead of calling `fetch`, and cannot
// load much of what a bundler can. The packages that only the test uses stay outside the bundle and load as usual.

import { existsSync, readFileSync, realpathSync, statSync } from "node:fs";
import { isBuiltin } from "node:module";
import { dirname, extname, join, resolve } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

import { loadEsbuild } from "./esbuild.js";
import { jsxPlugin } from "./jsx-plugin.js";
import {
  RESOLUTION,
  buildWithMissingExports,
  parseSdkImport,
  pgPlugin,
  resolutionPlugin,
  sdkFile,
} from "./resolution.js";
import { wasmImports } from "./wasm-imports.js";

/** Starts a specifier that Node.js must resolve, from the file that had it before bundling. */
export const EXTERNAL = "sprag-external:";

const SDK = fileURLToPath(new URL("../", import.meta.url));
const ENTRIES = ["handler.js", "handler.mjs", "handler.ts", "index.js"];
const SCRIPT = /\.m?[jt]sx?$/;
const HOST_INTERFACE = /^(sprag|wasi):/;

const OPTIONS = { ...RESOLUTION, bundle: true, format: "esm", metafile: true, write: false, logLevel: "silent" };

const pgDriver = pgPlugin(() => [join(SDK, "pg/index.js")]);
const wasmFiles = wasmImports(
  (path) => `export default new WebAssembly.Module(require("node:fs").readFileSync(${JSON.stringify(path)}));`,
);

const isFile = (/** @type {string} */ path) => statSync(path, { throwIfNoEntry: false })?.isFile();
const isPackage = (/** @type {string} */ path) => path.includes("/node_modules/");
const isSdk = (/** @type {string} */ path) => path.startsWith(SDK);

/** @type {(path: string) => string | undefined} */
const fileOrTypeScript = (path) => [path, path.replace(/\.(m?)js$/, ".$1ts")].find(isFile);

/**
 * The file of this SDK that an import of any SDK stands for.
 * @type {(specifier: string, directory: string) => string | undefined}
 */
export function resolveSdkImport(specifier, directory) {
  const imported = parseSdkImport(specifier, directory);
  return imported && sdkFile(SDK, imported.module);
}

/** @type {(directory: string) => boolean} */
const isProject = (directory) => ["sprag/index.js", "wit/world.wit"].some((file) => existsSync(join(directory, file)));

/**
 * The entry module of the project that contains the file, or else of the project under test.
 * @type {(file: string) => { project: string, entry?: string }}
 */
function findHandler(file) {
  let project = dirname(file);
  while (project !== "/" && !isProject(project)) project = dirname(project);
  if (project === "/") project = SDK.endsWith("/sprag/") ? dirname(SDK) : process.cwd();
  const manifest = join(project, "package.json");
  const main = existsSync(manifest) && JSON.parse(readFileSync(manifest, "utf8")).main;
  const entries = (main ? [main] : ENTRIES).map((name) => fileOrTypeScript(resolve(project, name)));
  return { project, entry: entries.find(Boolean) };
}

/**
 * Whether Node.js and the build agree on all of a module's imports. Such a handler is tested without esbuild.
 * @type {(file: string, seen?: Set<string>) => boolean}
 */
function hasOnlyPlainImports(file, seen = new Set()) {
  if (isSdk(realpathSync(file)) || seen.has(file)) return true;
  seen.add(file);
  const imports = readFileSync(file, "utf8").matchAll(/\b(?:from|import|require)\s*\(?\s*["'`]([^"'`\n]+)["'`]/g);
  return [...imports].every(([, specifier]) => {
    if (HOST_INTERFACE.test(specifier) || specifier.startsWith("node:")) return true;
    if (resolveSdkImport(specifier, dirname(file))) return true;
    const target = /^\..*\.m?js$/.test(specifier) && fileOrTypeScript(resolve(dirname(file), specifier));
    // Only a TypeScript project runs its tests with a TypeScript loader.
    return target && (/js$/.test(target) || /ts$/.test(file)) && hasOnlyPlainImports(target, seen);
  });
}

/**
 * Leaves to Node.js the SDK, whose state the test host shares, Node's own modules, and the imports that `isTool` names.
 * @type {(isTool: (importer: string, target?: string) => boolean) => object}
 */
const externals = (isTool) => ({
  name: "externals",
  setup(/** @type {any} */ build) {
    build.onResolve({ filter: /./ }, async (/** @type {any} */ request) => {
      const { path, importer, kind, resolveDir, pluginData } = request;
      if (pluginData || kind === "entry-point") return undefined;
      if (HOST_INTERFACE.test(path) || path.startsWith("node:")) return { path, external: true };
      const sdkModule = resolveSdkImport(path, resolveDir);
      if (sdkModule || isSdk(path)) return { path: sdkModule ?? path, external: true };
      if (isPackage(importer) && !isBuiltin(path)) return undefined;
      const resolved = await build.resolve(path, { importer, kind, resolveDir, pluginData: true });
      const target = resolved.errors.length === 0 ? resolved.path : undefined;
      if (target && isSdk(target)) return { path: target, external: true };
      if (isBuiltin(path) && !target) return { path, external: true };
      if (!isTool(importer, target)) return undefined;
      const specifier = EXTERNAL + JSON.stringify([path, pathToFileURL(importer)]);
      return { path: kind.startsWith("require") ? path : specifier, external: true };
    });
  },
});

/**
 * Keeps the location of each of the test's helper files, which would otherwise be that of the bundle.
 * @type {(isHelper: (file: string) => boolean) => object}
 */
const locations = (isHelper) => ({
  name: "locations",
  setup(/** @type {any} */ build) {
    build.onLoad({ filter: /\.[cm]?[jt]s$/, namespace: "file" }, (/** @type {{ path: string }} */ { path }) => {
      if (!isHelper(path)) return undefined;
      const meta = JSON.stringify({ url: pathToFileURL(path), filename: path, dirname: dirname(path) });
      let contents = readFileSync(path, "utf8").replace(/\bimport\.meta(?=\.(url|filename|dirname)\b)/g, meta);
      if (/\bmodule\.exports\b/.test(contents)) {
        contents = `var { filename: __filename, dirname: __dirname } = ${meta}; ${contents}`;
      }
      return { contents, loader: extname(path).endsWith("ts") ? "ts" : "js" };
    });
  },
});

/** Matches from the end of `typeof process` if the test protects a read of a variable. The build has the same rule. */
const GUARDS_ENV =
  /^(?:\s*===?\s*["']undefined["']\)(?:(?!process\??\.)[^])*|(?:(?!process\??\.)[^;])*)process\??\.env\b/;
const GUARD_DISTANCE = 500;

/** @type {(test: string, offset: number, source: string) => string} */
function hideProcess(test, offset, source) {
  const end = offset + test.length;
  return GUARDS_ENV.test(source.slice(end, end + GUARD_DISTANCE)) ? test : "typeof void(0)";
}

/** As in a component, a package that tests for `process` must take its portable code path, not the one with sockets. */
const withoutProcess = {
  name: "without-process",
  setup(/** @type {any} */ build) {
    build.onLoad({ filter: /\/node_modules\/.*\.[cm]?js$/, namespace: "file" }, (/** @type {any} */ { path }) => ({
      contents: readFileSync(path, "utf8").replace(/\btypeof process(?![\w$.[(?])/g, hideProcess),
    }));
  },
};

/**
 * Returns the files that the build bundles, and those that the author's own files import.
 * @type {(esbuild: any, project: string, entry: string) => Promise<{ files: Set<string>, imported: Set<string> }>}
 */
async function listHandlerFiles(esbuild, project, entry) {
  const plugins = [pgDriver, externals(() => false), jsxPlugin(), wasmFiles, resolutionPlugin];
  const options = { ...OPTIONS, absWorkingDir: project, entryPoints: [entry], plugins };
  const { metafile } = await buildWithMissingExports(esbuild.build, options);
  const [files, imported] = [new Set(), new Set([entry])];
  for (const [name, { imports }] of Object.entries(metafile.inputs)) {
    const file = resolve(project, name);
    files.add(file);
    if (!isPackage(file)) for (const { path } of imports) imported.add(resolve(project, path));
  }
  return { files, imported };
}

/** @type {Map<string, ReturnType<typeof listHandlerFiles>>} */
const handlers = new Map();

/**
 * Returns the source to load for this URL, or undefined if Node.js can load the file itself.
 * @type {(url: string, nodeOptions: string[]) => Promise<string | undefined>}
 */
export async function bundleWithHandler(url, nodeOptions) {
  const file = url.startsWith("file:") ? fileURLToPath(url) : "";
  if (!SCRIPT.test(file) || isPackage(file) || isSdk(file)) return undefined;
  const { project, entry } = findHandler(file);
  if (!entry || hasOnlyPlainImports(entry)) return undefined;
  const esbuild = loadEsbuild(project, nodeOptions);
  const listing = handlers.get(entry) ?? listHandlerFiles(esbuild, project, entry);
  handlers.set(entry, listing);
  const { files, imported } = await listing;

  const isTestCode = (/** @type {string} */ path) => !files.has(path) && !isPackage(path);
  /**
   * A package that both the test and the handler import must be one module, or `instanceof` and mocks would fail.
   * @type {(importer: string, target?: string) => boolean}
   */
  const isTool = (importer, target) =>
    isTestCode(importer) && (!target?.startsWith("/") || (isPackage(target) && !imported.has(target)));
  const { metafile, outputFiles } = await esbuild.build({
    ...OPTIONS,
    absWorkingDir: project,
    entryPoints: [file],
    outfile: `${file}.bundle.js`,
    target: `node${process.versions.node}`,
    keepNames: true,
    sourcemap: "inline",
    sourcesContent: false,
    // Browser builds expect this global, which the engine has and Node.js 20 lacks.
    // The second entry stops esbuild from substituting "development".
    define: { self: "globalThis", "process.env.NODE_ENV": "process.env.NODE_ENV" },
    banner: { js: `const require = (await import("node:module")).createRequire(import.meta.url);` },
    plugins: [
      pgDriver,
      externals(isTool),
      jsxPlugin(),
      wasmFiles,
      resolutionPlugin,
      withoutProcess,
      locations((path) => path !== file && isTestCode(path)),
    ],
  });
  const usesHandler = Object.keys(metafile.inputs).some((name) => files.has(resolve(project, name)));
  return usesHandler ? outputFiles[0].text : undefined;
}

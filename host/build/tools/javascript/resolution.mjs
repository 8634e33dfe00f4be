// How a handler's imports are resolved. Node's built-in modules are in node/modules-plugin.mjs.

import { existsSync, readFileSync, realpathSync, statSync } from "node:fs";
import { createRequire, isBuiltin } from "node:module";
import { basename, dirname, extname, isAbsolute, join, resolve } from "node:path";

import { mapPerBuild } from "./build-state.mjs";

/** The engine has web APIs and no sockets, so a package's browser build is usually the one that works. */
export const RESOLUTION = {
  platform: "browser",
  mainFields: ["browser", "module", "main"],
  conditions: ["worker", "module"],
};

/**
 * Packages that get their Node build, in addition to those in the project's `sprag.nodeBuilds`. The browser build of
 * pino ignores `redact` and the destination, that of yaml returns no Buffer, and the others need a DOM.
 */
const NODE_BUILDS = ["pino", "yaml", "@azure/core-xml", "qrcode", "turndown"];

const NAMESPACE = "sprag-missing";

/** @type {(code: string, message: string) => { contents: string }} */
const failingModule = (code, message) => ({
  contents: `module.exports = {}; throw Object.assign(new Error(${JSON.stringify(message)}), { code: "${code}" });`,
});

/**
 * As on Node, a package's `require` of an uninstalled package fails only if it runs. Query builders and loggers have
 * one for each driver that they support.
 * @type {(build: any, request: any) => Promise<object | undefined>}
 */
async function deferMissingPackage(build, { path, importer, kind, resolveDir }) {
  const isDeferred = kind === "require-call" || kind === "dynamic-import";
  if (!isDeferred || !importer.includes("/node_modules/") || isBuiltin(path)) return undefined;
  const { errors } = await build.resolve(path, { importer, kind, resolveDir, pluginData: NAMESPACE });
  return errors.length > 0 ? { path, namespace: NAMESPACE } : undefined;
}

/**
 * The `sprag.nodeBuilds` of the nearest package.json.
 * @type {(directory: string) => string[]}
 */
function configuredNodeBuilds(directory) {
  const file = join(directory, "package.json");
  if (!existsSync(file)) return dirname(directory) === directory ? [] : configuredNodeBuilds(dirname(directory));
  const names = JSON.parse(readFileSync(file, "utf8").trim()).sprag?.nodeBuilds ?? [];
  if (Array.isArray(names) && names.every((name) => typeof name === "string")) return names;
  throw new Error(`${file}: sprag.nodeBuilds must be a list of package names, such as ["stripe"]`);
}

/**
 * Resolves as Node's `require` does, for one of the named packages and for the packages that it imports.
 * @type {(names: string[], request: { path: string, importer: string }) => object | undefined}
 */
function resolveNodeBuild(names, { path, importer }) {
  const isNamed = names.some(
    (name) => `${path}/`.startsWith(`${name}/`) || importer.includes(`/node_modules/${name}/`),
  );
  if (!isNamed || isBuiltin(path) || !isAbsolute(importer)) return undefined;
  try {
    return { path: createRequire(importer).resolve(path) };
  } catch (/** @type {any} */ error) {
    // esbuild resolves a package that has only ES modules, and reports a missing one.
    if (["MODULE_NOT_FOUND", "ERR_PACKAGE_PATH_NOT_EXPORTED"].includes(error.code)) return undefined;
    throw error;
  }
}

/**
 * There is no DOM, so `x.browser.js` cannot replace `x.js` if it needs one. The AWS SDK's XML parser is such a file.
 * @type {(file: { path: string }) => object | undefined}
 */
function avoidDom({ path }) {
  const original = path.replace(/[.-]browser(?=\.\w+$)/, "");
  const needsDom = existsSync(original) && /\bnew DOMParser\b/.test(readFileSync(path, "utf8"));
  return needsDom ? { contents: readFileSync(original, "utf8") } : undefined;
}

/**
 * For an import with a computed path, esbuild bundles every file that could match. As on Node.js, a file of an unknown
 * type fails only if it is loaded.
 * @type {(file: { path: string, with?: { type?: string } }) => object | undefined}
 */
function deferUnknownFileType(file) {
  if (file.with?.type || /^\.([cm]?[jt]sx?|json|txt|css)$/.test(extname(file.path))) return undefined;
  // A `browser` field can disable a file by a name without its extension, such as ./util.inspect.
  if (!existsSync(file.path)) return undefined;
  const message = `Cannot import ${basename(file.path)}: unknown file type. Convert it to JavaScript, JSON or .txt.`;
  return failingModule("ERR_UNKNOWN_FILE_EXTENSION", message);
}

const MISSING_EXPORT = /^No matching export in "((.*node_modules\/((?:@[^/]+\/)?[^/]+))\/.*)" for import "([\w$]+)"$/;

/** @type {Map<string, Map<string, string[]>>} By file and name, the refusals of missing exports. */
const missingExports = mapPerBuild();

/** @type {(errorText: string, directory: string) => boolean} Returns whether the error names a new one. */
function addMissingExport(errorText, directory) {
  const [, file, root, name, exported] = MISSING_EXPORT.exec(errorText) ?? [];
  if (!file || exported === "default") return false;
  const manifest = resolve(directory, root, "package.json");
  if (!existsSync(manifest) || !/"(browser|worker)"\s*:/.test(readFileSync(manifest, "utf8"))) return false;
  const messages = missingExports.get(resolve(directory, file)) ?? new Map();
  if (messages.has(exported)) return false;
  const message =
    `the browser build of ${name} does not export ${exported}. ` +
    "If the handler needs it, add the package to sprag.nodeBuilds in package.json.";
  console.error(`warning: ${message}`);
  missingExports.set(resolve(directory, file), messages.set(exported, [`package:${name}`, message]));
  return true;
}

/** @type {(file: { path: string }) => object | undefined} */
function appendMissingExports({ path }) {
  const additions = [...(missingExports.get(path) ?? [])].map(([name, refusal]) => {
    const report = `globalThis[Symbol.for("sprag.runtime")]?.refuse?.(...${JSON.stringify(refusal)});`;
    const fail = `function () { ${report} throw new Error(${JSON.stringify(refusal[1])}); }`;
    const members = `{ get: (fail, key) => fail[key] ?? (typeof key === "string" ? fail : undefined) }`;
    return `\nconst missing_${name} = new Proxy(${fail}, ${members}); export { missing_${name} as ${name} };`;
  });
  return additions.length > 0 ? { contents: readFileSync(path, "utf8") + additions.join("") } : undefined;
}

/**
 * Runs a build that has `resolutionPlugin`. Shared code may import names that only a package's Node.js build has, so
 * the build is repeated with exports that throw when they are used.
 * @type {(build: (options: any) => Promise<any>, options: Record<string, any>) => Promise<any>}
 */
export async function buildWithMissingExports(build, options) {
  try {
    return await build(options);
  } catch (/** @type {any} */ failure) {
    /** @type {{ text: string }[]} */
    const errors = failure.errors ?? [];
    const added = errors.filter(({ text }) => addMissingExport(text, options.absWorkingDir));
    if (added.length === 0) throw failure;
    return buildWithMissingExports(build, options);
  }
}

/** A pattern for the end of an SDK's directory: a handler's own copy, the npm package, or a repository's shared one. */
export const SDK_DIRECTORY = "(?:sprag|sprag-handler|sprag-sdk/javascript)";
const SDK_PACKAGE = /^sprag-handler(?:\/(.*))?$/;
const SDK_PATH = new RegExp(String.raw`^(\.\.?/(?:.*/)?${SDK_DIRECTORY})(?:/(.*))?$`);

const isFile = (/** @type {string} */ path) => statSync(path, { throwIfNoEntry: false })?.isFile();

/** @type {(directory: string) => boolean} */
export function isSdkDirectory(directory) {
  const index = join(directory, "index.js");
  return existsSync(index) && /^import .* from 'sprag:handler\/outgoing@/m.test(readFileSync(index, "utf8"));
}

/**
 * Recognises an import of an SDK. `copy` is its directory, unless it is imported by its package name.
 * @type {(specifier: string, directory: string) => { module: string, copy?: string } | undefined}
 */
export function parseSdkImport(specifier, directory) {
  const byName = SDK_PACKAGE.exec(specifier);
  if (byName) return { module: byName[1] ?? "" };
  const byPath = SDK_PATH.exec(specifier);
  if (!byPath || !isSdkDirectory(join(directory, byPath[1]))) return undefined;
  return { module: byPath[2] ?? "", copy: realpathSync(join(directory, byPath[1])) };
}

/**
 * The file of a module in the handler's SDK. All imports of any SDK lead there, because a second instance would have
 * its own error classes and state.
 * @type {(sdk: string, module: string) => string}
 */
export function sdkFile(sdk, module) {
  const path = join(sdk, module);
  return [path, `${path}.js`, join(path, "index.js")].find(isFile) ?? path;
}

const PG_FILES =
  /\/node_modules\/(pg-pool\/index|pgpass\/.*|pg\/lib\/(index|client|connection|sasl|(crypto|native)\/.*))\.js$/;

/** @type {(path: string) => string} */
function adaptPgFile(path) {
  /** @type {(name: string, argument: string) => string} */
  const exported = (name, argument) => `\n;module.exports = require("sprag-pg").${name}(${argument});`;
  if (path.endsWith("/pg-pool/index.js")) return readFileSync(path, "utf8") + exported("adaptPool", "module.exports");
  if (path.endsWith("/lib/client.js")) return readFileSync(path, "utf8") + exported("adaptClient", "module.exports");
  if (path.endsWith("/pg/lib/index.js")) return readFileSync(path, "utf8") + exported("addWarmUp", "module.exports");
  if (path.endsWith("/connection.js")) return exported("createConnectionClass", 'require("pg-protocol").DatabaseError');
  if (path.includes("/pg/lib/native/")) return failingModule("MODULE_NOT_FOUND", "handlers have no pg-native").contents;
  // The remaining files authenticate a connection.
  return "module.exports = {};";
}

const PRISMA_ADAPTER = /\/node_modules\/@prisma\/adapter-pg\/dist\/index\.m?js$/;

/** @type {(path: string) => string} */
function adaptPrismaFile(path) {
  const findClass = path.endsWith(".mjs")
    ? 'import { PrismaPg as spragPrismaPg } from "./index.mjs";'
    : "const spragPrismaPg = module.exports.PrismaPg;";
  return `${readFileSync(path, "utf8")}\n;${findClass} require("sprag-pg").adaptPrisma(spragPrismaPg);`;
}

/**
 * Makes the `pg` package use the run's transaction. `findModules` returns the SDK's driver and any modules to evaluate
 * before it, or nothing to leave the package unchanged.
 * @type {(findModules: () => string[]) => { name: string, setup(build: any): void }}
 */
export const pgPlugin = (findModules) => ({
  name: "pg",
  setup(build) {
    build.onLoad({ filter: PG_FILES, namespace: "file" }, (/** @type {{ path: string }} */ { path }) =>
      findModules().length > 0 ? { contents: adaptPgFile(path) } : undefined,
    );
    build.onLoad({ filter: PRISMA_ADAPTER, namespace: "file" }, (/** @type {{ path: string }} */ { path }) =>
      findModules().length > 0 ? { contents: adaptPrismaFile(path) } : undefined,
    );
    // In a unit test, Node.js loads the SDK, and only an ES module can import it.
    build.onResolve({ filter: /^sprag-pg$/ }, () => ({ path: "driver", namespace: "sprag-pg" }));
    build.onLoad({ filter: /^/, namespace: "sprag-pg" }, () => {
      const [driver, ...others] = findModules().map((path) => JSON.stringify(path));
      const imports = others.map((path) => `import ${path};`).join("");
      const contents = `${imports} export * from ${driver};`;
      return { contents, resolveDir: "/" };
    });
  },
});

export const resolutionPlugin = {
  name: "resolution",
  /** @param {any} build */
  setup(build) {
    const nodeBuilds = [...NODE_BUILDS, ...configuredNodeBuilds(build.initialOptions.absWorkingDir)];
    // Next.js supplies this marker package, and the one on npm throws anywhere else.
    build.onResolve({ filter: /^server-only$/ }, () => ({ path: "server-only", namespace: "sprag-empty" }));
    build.onLoad({ filter: /^/, namespace: "sprag-empty" }, () => ({ contents: "" }));
    build.onResolve({ filter: /^[@\w][^:]*$/ }, (/** @type {any} */ request) =>
      request.pluginData ? undefined : (resolveNodeBuild(nodeBuilds, request) ?? deferMissingPackage(build, request)),
    );
    build.onLoad({ filter: /^/, namespace: NAMESPACE }, (/** @type {{ path: string }} */ { path }) =>
      failingModule("MODULE_NOT_FOUND", `Cannot find module '${path}'. Add it to the dependencies in package.json.`),
    );
    build.onLoad({ filter: /\/node_modules\/.*[.-]browser\.[cm]?js$/, namespace: "file" }, avoidDom);
    build.onLoad({ filter: /\.node$/, namespace: "file" }, (/** @type {{ path: string }} */ { path }) => {
      const name = path.split("/node_modules/").at(-1);
      return failingModule("ERR_DLOPEN_FAILED", `${name} is native code. Use a plain JavaScript package in a handler.`);
    });
    build.onLoad({ filter: /\.\w+$/, namespace: "file" }, deferUnknownFileType);
    if (missingExports.size > 0) build.onLoad({ filter: /\/node_modules\//, namespace: "file" }, appendMissingExports);
  },
};

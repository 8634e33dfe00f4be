// Lets a handler share a module with code that needs a native addon, Redis or Bun. Those packages would fail while
// they load, or while the module creates its clients, even if the handler never used them.

import { existsSync, readFileSync } from "node:fs";
import { isBuiltin } from "node:module";
import { basename, dirname, join, relative } from "node:path";
import { fileURLToPath } from "node:url";

import { mapPerBuild } from "../build-state.mjs";
import { isOptional } from "./modules-plugin.mjs";

const HERE = dirname(fileURLToPath(import.meta.url));
const NAMESPACE = "sprag-addon";
const PLACEHOLDERS = `require(${JSON.stringify(join(HERE, "placeholders.mjs"))})`;

const NATIVE = "The package needs a native addon. Use a plain JavaScript package, or call a service with fetch.";
const REDIS = "There are no sockets. Keep data in sprag/state.js or sprag/sql.js.";
const BUN = "Use a web API or a Node.js module instead of Bun's.";
const QUEUES = "There are no sockets. Use publish() to enqueue a job.";

const PINO_TRANSPORT = `module.exports = () => {
  console.warn("pino's transports need threads, so this logger writes to the host's log instead");
  return process.stdout;
};`;

/** A package with one of these dependencies has an addon. */
const ADDON_TOOL = /^(bindings|nan|node-addon-api|node-gyp-build.*|prebuild-install|(@mapbox\/)?node-pre-gyp)$/;

/** @type {(directory: string, name: string) => string | undefined} */
function findPackage(directory, name) {
  const candidate = join(directory, "node_modules", name);
  if (existsSync(join(candidate, "package.json"))) return candidate;
  return dirname(directory) === directory ? undefined : findPackage(dirname(directory), name);
}

/** @type {Map<string, boolean>} */
const addonPackages = mapPerBuild();

/** @type {(directory: string) => boolean} */
function hasAddon(directory) {
  if (!addonPackages.has(directory)) {
    const { napi, binary, dependencies } = JSON.parse(readFileSync(join(directory, "package.json"), "utf8").trim());
    const hasTool = Object.keys(dependencies ?? {}).some((name) => ADDON_TOOL.test(name));
    const hasBuildFile = ["binding.gyp", "src/binding.gyp"].some((file) => existsSync(join(directory, file)));
    addonPackages.set(directory, Boolean(napi || binary || hasTool || hasBuildFile));
  }
  return addonPackages.get(directory) === true;
}

/**
 * Many such packages have a fallback in JavaScript, so the placeholder is used only if loading fails.
 * @type {(build: any, request: any) => Promise<object | undefined>}
 */
async function resolveAddon(build, request) {
  const { path, importer, kind, resolveDir } = request;
  // `import()` runs when the package is needed, and its caller may handle the rejection.
  if (request.pluginData || kind === "dynamic-import" || isBuiltin(path)) return undefined;
  const placeholder = (/** @type {string} */ cause) =>
    `module.exports = ${PLACEHOLDERS}.placeholder(${JSON.stringify(path)}, "${NATIVE}", ${cause});`;
  // The first cannot be bundled. The second is the browser build of a NAPI-RS package, which needs threads.
  if (/(node-pre-gyp|-wasm32-wasi)$/.test(path)) {
    const contents = `throw new Error(${JSON.stringify(`${path} is not available in handlers. ${NATIVE}`)});`;
    return { namespace: NAMESPACE, path, pluginData: `module.exports = {}; ${contents}` };
  }
  const directory = findPackage(resolveDir, path.split("/", path.startsWith("@") ? 2 : 1).join("/"));
  if (!directory || !hasAddon(directory)) return undefined;
  if (kind === "require-call" && (await isOptional(build.esbuild, request))) return undefined;
  const found = await build.resolve(path, { importer, kind: "require-call", resolveDir, pluginData: NAMESPACE });
  if (found.namespace !== "file" || !existsSync(found.path)) return undefined;
  // The wrapper is CommonJS, and would change the meaning of a default export.
  if (/^export\b.*\bdefault\b/m.test(readFileSync(found.path, "utf8"))) return undefined;
  const load = `module.exports = require(${JSON.stringify(found.path)});`;
  return {
    namespace: NAMESPACE,
    path: relative(build.initialOptions.absWorkingDir, found.path),
    pluginData: `try { ${load} } catch (cause) { ${placeholder("cause")} }`,
  };
}

/**
 * esbuild treats a computed path as a glob, and fails if its directory is missing. This leaves it to the run instead.
 * @type {(file: { path: string }) => object | undefined}
 */
function hideComputedAddonPaths({ path }) {
  const directory = /^.*\/node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0];
  if (!directory || !existsSync(join(directory, "package.json")) || !hasAddon(directory)) return undefined;
  const source = readFileSync(path, "utf8");
  const contents = source.replace(/\brequire(\(["'`]\.[^\n;]*?(?:\$\{|\+)[^\n;]*?\.node["'`]\))/g, "require(String$1)");
  return contents === source ? undefined : { contents };
}

/** @type {(api: string, reason: string) => string} */
const client = (api, reason) => `${PLACEHOLDERS}.placeholderClient("${api}", "${reason}")`;

export const placeholdersPlugin = {
  name: "placeholders",
  /** @param {any} build */
  setup(build) {
    build.onResolve({ filter: /^bun(:|$)/ }, (/** @type {any} */ { path }) => ({
      namespace: NAMESPACE,
      path,
      pluginData: `module.exports = ${PLACEHOLDERS}.placeholder(${JSON.stringify(path)}, "${BUN}");`,
    }));
    build.onResolve({ filter: /^[@\w][^:]*$/, namespace: "file" }, (/** @type {any} */ request) =>
      resolveAddon(build, request),
    );
    build.onLoad({ filter: /^/, namespace: NAMESPACE }, (/** @type {any} */ { pluginData }) => ({
      contents: pluginData,
      resolveDir: HERE,
    }));
    build.onLoad({ filter: /\/node_modules\/.*\.c?js$/, namespace: "file" }, hideComputedAddonPaths);

    build.onLoad({ filter: /\/pino\/lib\/transport\.js$/ }, () => ({ contents: PINO_TRANSPORT }));

    // These classes connect in their constructors. The rest of each package, such as its errors, is kept.
    build.onLoad({ filter: /\/ioredis\/built\/(Redis|cluster\/index)\.js$/ }, (/** @type {any} */ { path }) => ({
      contents: `export default ${client(path.endsWith("Redis.js") ? "ioredis.Redis" : "ioredis.Cluster", REDIS)};`,
    }));
    const queues = /\/bullmq\/dist\/\w+\/classes\/(queue|queue-events|queue-events-producer|flow-producer|worker)\.js$/;
    build.onLoad({ filter: queues }, (/** @type {any} */ { path }) => {
      const name = basename(path, ".js").replace(/(?:^|-)(\w)/g, (_, letter) => letter.toUpperCase());
      return { contents: `export const ${name} = ${client(`bullmq.${name}`, QUEUES)};` };
    });
  },
};

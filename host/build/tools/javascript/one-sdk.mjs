// Resolves imports of the SDK, including those of its `pg` driver, and keeps a second instance out of a bundle.

import { existsSync, readFileSync, readdirSync, realpathSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

import { isSdkDirectory, parseSdkImport, pgPlugin, sdkFile } from "./resolution.mjs";

/** The engine's bindings have this version. They also serve code that imports another patch version. */
const CONTRACT_VERSION = "0.1.7";
const HOST_INTERFACE = /^(sprag:handler\/[\w-]+)@0\.1\.\d+$/;
/**
 * The SDK of release 0.6.0 imports these modules, which its projects of edition 2027 lack. Their default exports must
 * be undefined. Remove this once the build refuses that SDK.
 */
const EDITION_2026_ENTRY = /^\.\.?\/edition2026\/\w+\/index\.js$/;

/** @type {(directory: string) => boolean} Whether the world of the project around this directory imports SQL. */
function importsSql(directory) {
  const wit = join(directory, "wit");
  if (!existsSync(wit)) return dirname(directory) !== directory && importsSql(dirname(directory));
  const files = readdirSync(wit).filter((name) => name.endsWith(".wit"));
  const pattern = /^[^/\n]*\bsprag:handler\/sql\b/m;
  return files.some((name) => pattern.test(readFileSync(join(wit, name), "utf8")));
}

/**
 * A handler may import `pg` without using it, so the build continues if there can be no driver.
 * @type {(sdk: string | undefined, directory: string) => string[]}
 */
function findPgModules(sdk, directory) {
  if (!sdk) {
    console.error("warning: pg cannot connect in a handler that does not import the SDK");
    return [];
  }
  if (!importsSql(directory)) {
    console.error(
      `warning: pg cannot connect unless wit/world.wit has \`import sprag:handler/sql@${CONTRACT_VERSION};\``,
    );
    return [];
  }
  return [join(sdk, "pg/index.js"), fileURLToPath(new URL("./pg-event-loop.mjs", import.meta.url))];
}

/**
 * Resolves every import of an SDK in this directory. If it is empty, the first copy that is imported by path is used.
 * @type {(directory: string) => object}
 */
export function sdkPlugin(directory) {
  let sdk = directory ? realpathSync(directory) : undefined;
  /** @type {string[] | undefined} */
  let pgModules;
  return {
    name: "one-sdk",
    setup(/** @type {any} */ build) {
      pgPlugin(() => (pgModules ??= findPgModules(sdk, build.initialOptions.absWorkingDir))).setup(build);
      build.onResolve({ filter: HOST_INTERFACE }, (/** @type {any} */ { path }) => ({
        path: path.replace(HOST_INTERFACE, `$1@${CONTRACT_VERSION}`),
        external: true,
      }));
      build.onResolve({ filter: EDITION_2026_ENTRY }, (/** @type {any} */ { path, resolveDir }) =>
        isSdkDirectory(join(resolveDir, path, "../../..")) ? { path: "module", namespace: "sprag-omitted" } : undefined,
      );
      build.onLoad({ filter: /^/, namespace: "sprag-omitted" }, () => ({ contents: "export default undefined;" }));
      build.onResolve({ filter: /sprag/ }, (/** @type {any} */ { path, resolveDir }) => {
        const imported = parseSdkImport(path, resolveDir);
        sdk ??= imported?.copy;
        if (!imported || !sdk || imported.copy === sdk) return undefined;
        return { path: sdkFile(sdk, imported.module) };
      });
    },
  };
}

/**
 * Catches the imports that the plugin does not recognise, such as a TypeScript path alias.
 * @type {(files: string[]) => void}
 */
export function rejectSecondSdk(files) {
  const indexes = files.filter((file) => basename(file) === "index.js");
  const copies = indexes.map((file) => dirname(file)).filter(isSdkDirectory);
  if (copies.length > 1 && copies.some((copy) => copy.endsWith("/sprag-sdk/javascript"))) {
    throw new Error(`the handler imports several copies of the SDK: ${copies.join(", ")}. Import "sprag-handler".`);
  }
}

// Keeps a second instance of the SDK out of a bundle.

import { realpathSync } from "node:fs";
import { basename, dirname } from "node:path";

import { isSdkDirectory, parseSdkImport, sdkFile } from "./resolution.mjs";

/**
 * Resolves every import of an SDK in this directory. If it is empty, the first copy that is imported by path is used.
 * @type {(directory: string) => object}
 */
export function sdkPlugin(directory) {
  let sdk = directory ? realpathSync(directory) : undefined;
  return {
    name: "one-sdk",
    setup(/** @type {any} */ build) {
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

// Node.js module hooks. They resolve the host's interfaces to their fakes, and the handler's imports as the build does.

import { dirname } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

import { EXTERNAL, bundleWithHandler, resolveSdkImport } from "./bundle.js";

/** @type {{ interfaces: Map<string, string>, nodeOptions: string[] }} */
let settings;

/** @type {import("node:module").InitializeHook} */
export const initialize = (data) => {
  settings = data;
};

/** @type {import("node:module").ResolveHook} */
export const resolve = (specifier, context, next) => {
  if (specifier.startsWith(EXTERNAL)) {
    const [original, parentURL] = JSON.parse(specifier.slice(EXTERNAL.length));
    return next(original, { ...context, parentURL });
  }
  const importer = context.parentURL?.startsWith("file:") && fileURLToPath(context.parentURL);
  const sdkModule = importer && resolveSdkImport(specifier, dirname(importer));
  if (sdkModule) return next(pathToFileURL(sdkModule).href, context);
  const url = settings.interfaces.get(specifier.split("@")[0]);
  return url ? { url, format: "module", shortCircuit: true } : next(specifier, context);
};

/** @type {import("node:module").LoadHook} */
export const load = async (url, context, next) => {
  const source = await bundleWithHandler(url, settings.nodeOptions);
  return source === undefined ? next(url, context) : { source, format: "module", shortCircuit: true };
};

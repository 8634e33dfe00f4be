// Node.js module hooks that resolve the host's interfaces to their fakes.

/** @type {Map<string, string>} */
let urls;

/** @type {import("node:module").InitializeHook} */
export const initialize = (data) => {
  urls = data;
};

/** @type {import("node:module").ResolveHook} */
export const resolve = (specifier, context, next) => {
  const url = urls.get(specifier.split("@")[0]);
  return url ? { url, format: "module", shortCircuit: true } : next(specifier, context);
};

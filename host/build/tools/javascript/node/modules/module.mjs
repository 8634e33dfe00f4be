import { unsupported, unsupportedError } from "../unsupported.mjs";

/** @type {(name: string) => never} */
function load(name) {
  throw unsupportedError(`node:module.createRequire(...)("${name}")`);
}

// Packages create the function while they load, and often never call it.
export default {
  createRequire: () => Object.assign(load, { resolve: unsupported("node:module.createRequire(...).resolve") }),
};

// The `WebAssembly` object. It knows only the modules that the build has translated.

import { defineHidden } from "../../node/globals/hidden.mjs";
import { CompileError, LinkError, RuntimeError } from "./errors.mjs";
import { instantiate } from "./instance.mjs";
import { Global, Memory, Table } from "./storage.mjs";

/**
 * @typedef {import("./instance.mjs").Translation} Translation
 * @typedef {Translation | string} Outcome A translation, or the reason why there is none.
 */

const UNKNOWN =
  "a handler cannot compile WebAssembly while it runs. Import the .wasm file, so that the build translates it.";

/** @type {Map<string, Outcome>} */
const byBase64 = new Map();
/** @type {WeakMap<object, Outcome>} */
const byModule = new WeakMap();

/** @type {(source: any) => Outcome} */
function findOutcome(source) {
  /** @type {any} */
  const bytes = new Uint8Array(source.buffer ?? source, source.byteOffset, source.byteLength);
  return byBase64.get(bytes.toBase64()) ?? UNKNOWN;
}

/** @type {(outcome: Outcome | undefined) => Translation} */
function requireTranslation(outcome) {
  if (outcome === undefined) throw new TypeError("expected a WebAssembly.Module");
  if (typeof outcome === "string") throw new CompileError(outcome);
  return outcome;
}

class Module {
  /** @param {BufferSource} source */
  constructor(source) {
    byModule.set(this, requireTranslation(findOutcome(source)));
  }

  /** @param {Module} module */
  static imports(module) {
    const { imports } = requireTranslation(byModule.get(module)).layout;
    return imports.map(({ module, name, kind }) => ({ module, name, kind }));
  }

  /** @param {Module} module */
  static exports(module) {
    return requireTranslation(byModule.get(module)).layout.exports.map(({ name, kind }) => ({ name, kind }));
  }
}

class Instance {
  /**
   * @param {Module} module
   * @param {object} [imports]
   */
  constructor(module, imports) {
    this.exports = instantiate(requireTranslation(byModule.get(module)), imports);
  }
}

const api = {
  ...{ Module, Instance, Memory, Table, Global, CompileError, LinkError, RuntimeError },
  validate: (/** @type {BufferSource} */ source) => typeof findOutcome(source) !== "string",
  compile: async (/** @type {BufferSource} */ source) => new Module(source),
  /** @type {(source: any, imports?: object) => Promise<object>} */
  async instantiate(source, imports) {
    if (source instanceof Module) return new Instance(source, imports);
    const module = new Module(source);
    return { module, instance: new Instance(module, imports) };
  },
};

defineHidden("WebAssembly", () => api);

/** @type {(outcome: Outcome, base64?: string) => Module} Compiling the bytes in `base64` gives the same module. */
export function defineModule(outcome, base64) {
  if (base64 !== undefined) byBase64.set(base64, outcome);
  const module = Object.create(Module.prototype);
  byModule.set(module, outcome);
  return module;
}

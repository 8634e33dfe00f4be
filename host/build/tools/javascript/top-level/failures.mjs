// Lets top-level code continue when a package cannot load, or a module variable needs an API that handlers lack. A job
// often shares its modules with such code without using it. Reading one of the failed statement's variables throws.

/**
 * The errors that a statement survives. `dependent` ones come from the variable of another failed statement.
 * @typedef {"all" | "unsupported" | "dependent" | "none"} Tolerance
 */

/**
 * Runs inside the engine, from its source text, so it can use nothing else in this module.
 * @param {any} host
 */
export function createFailures(host) {
  const UNSUPPORTED = "ERR_SPRAG_UNSUPPORTED";
  const FRAME = /^ {4}at .*\((.+)\)$/m;
  const OWN_FRAME = /^ {4}at .*\((?!.*node_modules\/)(.+)\)$/m;
  const PACKAGE_FRAME = /^ {4}at .*node_modules\/((?:@[^/]+\/)?[^/]+)/gm;
  /** @type {Map<string, unknown>} The original error, by variable. */
  const causes = new Map();
  const dependentErrors = new WeakSet();
  const warnings = new Set();
  let depth = 0;

  /** @param {string} text Each import of a failed CommonJS module repeats its error. */
  function warn(text) {
    if (!warnings.has(text)) host.warn(text);
    warnings.add(text);
  }

  /** @type {(error: any, frame?: RegExp) => string} */
  function summarize(error, frame = FRAME) {
    const position = frame.exec(error?.stack)?.[1];
    return `${position ?? "top-level code"}: ${String(error).split("\n")[0]}`;
  }

  /** @type {(cause: any) => string | undefined} The refused effect, or the outermost package that has failed. */
  function findEffect(cause) {
    const name = [...String(cause?.stack).matchAll(PACKAGE_FRAME)].at(-1)?.[1];
    return cause?.spragEffect ?? (name && `package:${name}`);
  }

  return {
    /** @type {(run: () => unknown, names: string[], tolerance: Tolerance) => unknown} */
    run(run, names, tolerance) {
      depth++;
      try {
        return run();
      } catch (/** @type {any} */ error) {
        const isDependent = dependentErrors.has(error);
        const survives = { all: true, unsupported: error?.code === UNSUPPORTED, dependent: isDependent, none: false };
        // The enclosing statement may catch the error, to load a fallback.
        if (depth > 1 || !survives[tolerance]) throw error;
        for (const name of names) causes.set(name, isDependent ? error.cause : error);
        if (!isDependent) warn(`${summarize(error)} (only code that depends on this statement will fail)`);
        else if (tolerance === "dependent") warn(`${summarize(error, OWN_FRAME)} (this statement is skipped)`);
      } finally {
        depth--;
      }
    },

    /** @param {string} name A variable without a value. */
    check(name) {
      if (!causes.has(name)) return;
      const cause = causes.get(name);
      const message = `${name.replace(/^import_/, "")} could not be loaded in a handler: ${summarize(cause)}`;
      const error = Object.assign(new Error(message, { cause }), { code: UNSUPPORTED });
      dependentErrors.add(error);
      const effect = findEffect(cause);
      if (effect) Reflect.get(globalThis, Symbol.for("sprag.runtime")).refuse(effect, message);
      throw error;
    },
  };
}

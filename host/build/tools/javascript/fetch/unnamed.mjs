// For a bundle that does not mention `fetch`. Code that finds it anyway, as through `eval`, must not get the engine's.

/** @returns {never} */
function spragUnnamedFetch() {
  const text = "the build adds fetch only if the handler's code refers to it by name";
  throw new TypeError(Reflect.get(globalThis, Symbol.for("sprag.runtime")).refuse("eval", text));
}

globalThis.fetch = spragUnnamedFetch;

// For a bundle that does not mention `fetch`. Code that finds it anyway, as through `eval`, must not get the engine's.

/** @returns {never} */
function spragUnnamedFetch() {
  throw new TypeError("the build adds fetch only if the handler's code refers to it by name");
}

globalThis.fetch = spragUnnamedFetch;

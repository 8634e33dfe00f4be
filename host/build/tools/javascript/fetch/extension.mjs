// Chooses the `fetch` of a bundle.

/** The assertions skip these words in paths, lists of names, most error messages, and the assignment in unnamed.mjs. */
const USE = /\b(fetch|(?<!")Request|(?<!")Response)\b(?![ /-][a-z])(?! = spragUnnamedFetch)/;

export default {
  /** @param {string} code */
  polyfills(code) {
    // An older copy of the SDK, and its test host, expect a `fetch` that returns redirects and fails as `exception`.
    if (!code.includes("classifyHttpError")) return ["./fetch/engine-fetch.mjs"];
    return [USE.test(code) ? "./fetch/global.mjs" : "./fetch/unnamed.mjs"];
  },
};

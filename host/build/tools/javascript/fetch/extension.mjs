// Chooses the `fetch` of a bundle, and the corrections of related classes.

/** The assertions skip these words in paths, lists of names, most error messages, and the assignment in unnamed.mjs. */
const USE = /\b(fetch|(?<!")Request|(?<!")Response)\b(?![ /-][a-z])(?! = spragUnnamedFetch)/;

/** Each module, and the code that needs it. The quotes exclude lists of names. */
const CORRECTIONS = Object.entries({
  "./fetch/headers.mjs": /(?<!")\bHeaders\b(?![ /-][a-z])/,
  "./fetch/form-data.mjs": /(?<!")\bFormData\b(?![ /-][a-z])/,
  "./fetch/decompression.mjs": /\bDecompressionStream\b/,
});

export default {
  /** @param {string} code */
  polyfills(code) {
    const fetchModule = USE.test(code) ? "./fetch/global.mjs" : "./fetch/unnamed.mjs";
    return [...CORRECTIONS.filter(([, usage]) => usage.test(code)).map(([module]) => module), fetchModule];
  },
};

// Lets rejections.mjs count the promises that a bundle constructs.
//
// Usually each `new Promise(executor)` becomes a call, and the promises stay native. That would miss the promises of an
// alias or a subclass, so in a bundle that can have one, `Promise` is a slower subclass that counts its instances.
// esbuild's `define` marks the references to the global, so strings and local classes of that name are not changed.

const MARKED = /\b(new )?spragPromise\b(\()?/g;
/** A reference that stores, passes, extends or replaces the class. */
const ALIAS = /\bspragPromise\b(?<!(?:\b(?:new|instanceof|typeof)|[=!]=) spragPromise)(?!\??\.|\[| [=!]=| &&| \? )/;
/** The package get-intrinsic, on which `node:util` and many others depend, only lists the class among all built-ins. */
const LISTED_INTRINSIC = /"%Promise%": typeof spragPromise .*/g;

/** @type {(code: string) => string} */
function countPromises(code) {
  if (ALIAS.test(code.replace(LISTED_INTRINSIC, ""))) {
    return `${code.replace(MARKED, "$1Promise$2")}function spragOfferPromiseClass(value) { Promise = value; }\n`;
  }
  const rewritten = code.replace(MARKED, (_, keyword = "", call = "") =>
    keyword && call ? "spragNewPromise(" : `${keyword}Promise${call}`,
  );
  return `${rewritten}function spragOfferPromiseClass() {}\n`;
}

export const promisePlugin = {
  name: "promises",
  /** @param {any} build */
  setup(build) {
    const options = build.initialOptions;
    options.define = { ...options.define, Promise: "spragPromise" };
    build.onEnd((/** @type {any} */ { errors, outputFiles }) => {
      if (errors.length === 0) outputFiles[1].contents = Buffer.from(countPromises(outputFiles[1].text));
    });
  },
};

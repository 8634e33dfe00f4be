// Turns each `new Promise(executor)` in a bundle into a call that rejections.mjs counts. The promises stay native.
// esbuild's `define` marks the references to the global, so strings and local classes of that name are not changed.

const MARKED = /\b(new )?spragPromise\b(\()?/g;
/** esbuild does not apply `define` to the helper that runs compiled async functions. */
const ASYNC_HELPER = /^(var __async = .*\s+return )new Promise\(/m;

/** @type {(code: string) => string} */
function countPromises(code) {
  return code
    .replace(MARKED, (_, keyword = "", call = "") =>
      keyword && call ? "spragNewPromise(" : `${keyword}Promise${call}`,
    )
    .replace(ASYNC_HELPER, "$1spragNewPromise(");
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

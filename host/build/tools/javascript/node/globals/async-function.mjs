// The build compiles each async function into a plain one that only calls a helper. Packages that test for an async
// function would then pass it a callback, and wait for that forever.

const AsyncFunction = new Function("return (async () => {}).constructor")();
const COMPILED = /^[^(]*\([^)]*\) (=>|\{\s*return) __async\(/;

/** @type {(value: unknown) => boolean} */
const isCompiled = (value) => typeof value === "function" && COMPILED.test(Function.prototype.toString.call(value));

for (const [key, ofAsync, ofPlain] of [
  ["constructor", AsyncFunction, Function],
  [Symbol.toStringTag, "AsyncFunction", undefined],
]) {
  Object.defineProperty(Function.prototype, key, {
    configurable: true,
    get() {
      return isCompiled(this) ? ofAsync : ofPlain;
    },
    set(value) {
      Object.defineProperty(this, key, { value, writable: true, enumerable: true, configurable: true });
    },
  });
}

Object.defineProperty(AsyncFunction, Symbol.hasInstance, {
  value: (/** @type {unknown} */ value) =>
    isCompiled(value) || Object.prototype.isPrototypeOf.call(AsyncFunction.prototype, Object(value)),
});

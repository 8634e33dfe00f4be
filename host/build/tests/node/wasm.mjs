// Uses module.wat and an embedded module, on Node.js and in a handler.

import * as imports from "./imports.mjs";

// (module (func (export "f") (result i32) i32.const 42))
const EMBEDDED = "AGFzbQEAAAABBQFgAAF/AwIBAAcFAQFmAAAKBgEEAEEqCw==";

function attempt(call) {
  try {
    return call();
  } catch (error) {
    return error instanceof WebAssembly.RuntimeError || error instanceof RangeError ? "trap" : error.name;
  }
}

export async function wasmResults(module) {
  const { exports } = new WebAssembly.Instance(module, { "./imports.mjs": imports });
  const { buffer } = exports.memory;
  exports.storeAfterGrowth();
  const { instance } = await WebAssembly.instantiate(Buffer.from(EMBEDDED, "base64"));
  return [
    [buffer.byteLength, exports.memory.buffer.byteLength, exports.calls.value, attempt(() => exports.memory.grow(2))],
    [2, 131070].map((address) => attempt(() => exports.copy(address))),
    [0, 1, 6, 65536, 131070, -4].map((address) => attempt(() => exports.load(address))),
    exports.objects.get(exports.keep(imports)) === imports,
    [0, 1, 2].map((index) => attempt(() => exports.indirect(index))),
    [-3n, 0n, 67n, 1].map((divisor) => attempt(() => exports.arithmetic(-(2n ** 62n) - 1n, divisor))),
    [exports.order(0), exports.order("2"), exports.sum(10), instance.exports.f()],
    attempt(() => new WebAssembly.Instance(module, { "./imports.mjs": {} })),
  ].join(" ");
}

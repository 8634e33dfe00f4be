// The JavaScript for WebAssembly's numeric and memory instructions.
//
// An i32 is a signed number, and an i64 an unsigned BigInt. `$0` and `$1` are the operands. The generated names are
// short because a component keeps its source text: `D`, `U` and `W` are a DataView, a Uint8Array and an Int32Array of
// the memory, `M` is 2^64 - 1, `t` is a temporary, `h` is runtime/helpers.mjs, and `x` is the instance.

/** @type {(first: number, templates: string[]) => [number, string][]} */
const from = (first, templates) => templates.map((template, index) => [first + index, template]);

const ORDERS = ["<", ">", "<=", ">="];
const EQUALITY = ["$0===$1", "$0!==$1"];
const FLOAT_COMPARISONS = [...EQUALITY, ...ORDERS.map((order) => `$0${order}$1`)];

/** These give a boolean. */
export const COMPARISONS = new Map([
  ...from(0x45, ["!$0", ...EQUALITY, ...ORDERS.flatMap((order) => [`$0${order}$1`, `$0>>>0${order}$1>>>0`])]),
  ...from(0x50, ["!$0", ...EQUALITY]),
  ...from(
    0x53,
    ORDERS.flatMap((order) => [`asIntN(64,$0)${order}asIntN(64,$1)`, `$0${order}$1`]),
  ),
  ...from(0x5b, FLOAT_COMPARISONS),
  ...from(0x61, FLOAT_COMPARISONS),
  [0xd1, "$0===null"],
]);

/** @type {(round: (template: string) => string) => string[]} */
const floatOperators = (round) => [
  ...["Math.abs($0)", "-$0", "Math.ceil($0)", "Math.floor($0)", "Math.trunc($0)", "h.nearest($0)"],
  ...["Math.sqrt($0)", "$0+$1", "$0-$1", "$0*$1", "$0/$1"].map(round),
  ...["Math.min($0,$1)", "Math.max($0,$1)", "h.copySign($0,$1)"],
];

/** @type {(helper: string, bits: number) => string[]} Signed and unsigned, from f32 and then from f64. */
const toInteger = (helper, bits) => [true, false, true, false].map((isSigned) => `h.${helper}($0,${bits},${isSigned})`);

export const OPERATORS = new Map([
  // i32
  ...from(0x67, ["Math.clz32($0)", "h.trailingZeros($0)", "h.countOnes($0)", "$0+$1|0", "$0-$1|0", "imul($0,$1)"]),
  ...from(0x6d, ["h.divide($0,$1)", "($0>>>0)/($1>>>0||h.divisionByZero())|0"]),
  ...from(0x6f, ["$0%($1||h.divisionByZero())|0", "($0>>>0)%($1>>>0||h.divisionByZero())|0"]),
  ...from(0x71, ["$0&$1", "$0|$1", "$0^$1", "$0<<$1", "$0>>$1", "$0>>>$1|0", "$0<<$1|$0>>>-$1", "$0>>>$1|$0<<-$1"]),
  // i64
  ...from(0x79, ["h.leadingZeros64($0)", "h.trailingZeros64($0)", "h.countOnes64($0)"]),
  ...from(0x7c, ["$0+$1&M", "$0-$1&M", "$0*$1&M", "h.divide64($0,$1)", "$0/($1||h.divisionByZero())"]),
  ...from(0x81, ["asIntN(64,$0)%asIntN(64,$1||h.divisionByZero())&M", "$0%($1||h.divisionByZero())"]),
  ...from(0x83, ["$0&$1", "$0|$1", "$0^$1", "$0<<($1&63n)&M", "asIntN(64,$0)>>($1&63n)&M", "$0>>($1&63n)"]),
  ...from(0x89, ["(t=$0<<($1&63n))&M|t>>64n", "(t=$0<<(-$1&63n))&M|t>>64n"]),
  // f32 and f64
  ...from(
    0x8b,
    floatOperators((template) => `fround(${template})`),
  ),
  ...from(0x99, floatOperators(String)),
  // Conversions to i32, i64, f32 and f64
  ...from(0xa7, ["Number(asIntN(32,$0))", ...toInteger("truncate", 32)]),
  ...from(0xac, ["BigInt($0)&M", "BigInt($0>>>0)", ...toInteger("truncate", 64)]),
  ...from(0xb2, ["fround($0)", "fround($0>>>0)", "h.toFloat32(asIntN(64,$0))", "h.toFloat32($0)", "fround($0)"]),
  ...from(0xb7, ["+$0", "$0>>>0", "Number(asIntN(64,$0))", "Number($0)", "+$0"]),
  ...from(0xbc, ["h.toBits32($0)", "h.toBits64($0)", "h.fromBits32($0)", "h.fromBits64($0)"]),
  ...from(0xc0, ["$0<<24>>24", "$0<<16>>16", "asIntN(8,$0)&M", "asIntN(16,$0)&M", "asIntN(32,$0)&M"]),
  ...from(0xfc00, [...toInteger("saturate", 32), ...toInteger("saturate", 64)]),
]);

/**
 * `$0` is the address. An index is faster than a call, and gives undefined if it is misaligned or out of bounds.
 * @type {Map<number, string>}
 */
export const LOADS = new Map([
  ...from(0x28, ["W[t=$0/4]??L(t)", "D.getBigUint64($0,1)", "D.getFloat32($0,1)", "D.getFloat64($0,1)"]),
  ...from(0x2c, ["D.getInt8($0)", "U[$0]??L(-1)", "D.getInt16($0,1)", "D.getUint16($0,1)"]),
  ...from(
    0x30,
    [8, 16, 32].flatMap((bits) => [`BigInt(D.getInt${bits}($0,1))&M`, `BigInt(D.getUint${bits}($0,1))`]),
  ),
]);

export const STORES = new Map(
  from(0x36, [
    ...["Int32", "BigInt64", "Float32", "Float64", "Int8", "Int16"].map((type) => `D.set${type}($0,$1,1)`),
    ...[8, 16, 32].map((bits) => `D.setInt${bits}($0,Number(asIntN(32,$1)),1)`),
  ]),
);

/** Declares the names above, in a function with the parameters `x` and `h`. */
export const DECLARATIONS = `
  var { BigInt, Math, Number } = globalThis, { imul, fround } = Math, { asIntN } = BigInt, M = 2n ** 64n - 1n, D, U, W;
  var L = (index) => D.getInt32(index * 4, true);
  x.memory?.observe((buffer) => { D = new DataView(buffer); U = new Uint8Array(buffer); W = new Int32Array(buffer); });
`;

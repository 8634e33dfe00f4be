// The instructions that need more than an expression. Translated code reaches them as `h`.

import { trap } from "./errors.mjs";

const scratch = new DataView(new ArrayBuffer(8));
const low = (/** @type {bigint} */ value) => Number(BigInt.asIntN(32, value));

export const unreachable = () => trap("unreachable");
export const divisionByZero = () => trap("divide by zero");
export const badCall = () => trap("null function or function signature mismatch");

/** @type {(value: number) => number} */
export const trailingZeros = (value) => (value ? 31 - Math.clz32(value & -value) : 32);

/** @type {(value: number) => number} */
export function countOnes(value) {
  let count = 0;
  for (; value !== 0; value &= value - 1) count++;
  return count;
}

/** @type {(value: bigint) => bigint} */
export const leadingZeros64 = (value) => (value ? BigInt(64 - value.toString(2).length) : 64n);
/** @type {(value: bigint) => bigint} */
export const trailingZeros64 = (value) => (value ? BigInt((value & -value).toString(2).length - 1) : 64n);
/** @type {(value: bigint) => bigint} */
export const countOnes64 = (value) => BigInt(countOnes(low(value)) + countOnes(low(value >> 32n)));

/** @type {(dividend: number, divisor: number) => number} */
export function divide(dividend, divisor) {
  const quotient = dividend / (divisor || divisionByZero());
  return quotient === 2 ** 31 ? trap("divide result unrepresentable") : quotient | 0;
}

/** @type {(dividend: bigint, divisor: bigint) => bigint} */
export function divide64(dividend, divisor) {
  const quotient = BigInt.asIntN(64, dividend) / BigInt.asIntN(64, divisor || divisionByZero());
  return quotient === 1n << 63n ? trap("divide result unrepresentable") : BigInt.asUintN(64, quotient);
}

/** @type {(value: number) => number} Ties go to the even number. */
export function nearest(value) {
  const rounded = Math.round(value);
  return rounded - value === 0.5 && rounded % 2 !== 0 ? rounded - 1 : rounded;
}

/** @type {(value: number, sign: number) => number} */
export const copySign = (value, sign) => (sign < 0 || Object.is(sign, -0) ? -Math.abs(value) : Math.abs(value));

/** @type {(bits: number, isSigned: boolean) => bigint[]} */
function integerRange(bits, isSigned) {
  const end = 1n << BigInt(isSigned ? bits - 1 : bits);
  return [isSigned ? -end : 0n, end - 1n];
}

/** @type {(value: number, bits: number, isSigned: boolean) => number | bigint} */
export function saturate(value, bits, isSigned) {
  const [min, max] = integerRange(bits, isSigned);
  const integer = value < min ? min : value > max ? max : BigInt(Math.trunc(value) || 0);
  return bits === 32 ? low(integer) : BigInt.asUintN(64, integer);
}

/** @type {typeof saturate} */
export function truncate(value, bits, isSigned) {
  const [min, max] = integerRange(bits, isSigned);
  const fits = Math.trunc(value) >= min && Math.trunc(value) <= max;
  return fits ? saturate(value, bits, isSigned) : trap("float unrepresentable in integer range");
}

/** @type {(value: bigint) => number} One sticky bit replaces those that a double lacks, so it is rounded only once. */
export function toFloat32(value) {
  if (value < 0n) return -toFloat32(-value);
  return Math.fround(Number(value >> 53n && value & 2047n ? (value & ~2047n) | 2048n : value));
}

/** @type {(value: number) => number} */
export function toBits32(value) {
  scratch.setFloat32(0, value);
  return scratch.getInt32(0);
}

/** @type {(value: number) => bigint} */
export function toBits64(value) {
  scratch.setFloat64(0, value);
  return scratch.getBigUint64(0);
}

/** @type {(bits: number) => number} */
export function fromBits32(bits) {
  scratch.setInt32(0, bits);
  return scratch.getFloat32(0);
}

/** @type {(bits: bigint) => number} */
export function fromBits64(bits) {
  scratch.setBigUint64(0, bits);
  return scratch.getFloat64(0);
}

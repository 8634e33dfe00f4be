// Rounds decimal numbers exactly, as the digit options of ECMA-402 specify.

import { choice, integer } from "./options.mjs";

/**
 * The value 0.`digits` × 10^`point`. `digits` has no leading or trailing zeros, and is empty for zero.
 * @typedef {{ isNegative: boolean, digits: string, point: number }} Decimal
 */

const DECIMAL = /^([+-]?)(?=\.?\d)(\d*)\.?(\d*)(?:e([+-]?\d+))?$/i;
const MODES = "ceil floor expand trunc halfCeil halfFloor halfExpand halfTrunc halfEven".split(" ");
const INCREMENTS = [1, 2, 5, 10, 20, 25, 50, 100, 200, 250, 500, 1000, 2000, 2500, 5000];

/** @type {(isNegative: boolean, text: string, point: number) => Decimal} */
function trim(isNegative, text, point) {
  let [start, end] = [0, text.length];
  while (text[start] === "0") start++;
  while (end > start && text[end - 1] === "0") end--;
  return { isNegative, digits: text.slice(start, end), point: start < end ? point - start : 1 };
}

/**
 * Strings and big integers keep all their digits. NaN and the infinities are returned as numbers.
 * @type {(value: any) => Decimal | number}
 */
export function toDecimal(value) {
  if (Object(value) === value) {
    const primitive = value[Symbol.toPrimitive]?.("number") ?? value.valueOf();
    value = Object(primitive) === primitive ? String(value) : primitive;
  }
  const number = Number(value);
  if (typeof value !== "bigint" && !Number.isFinite(number)) return number;
  const exact = typeof value === "bigint" || (typeof value === "string" && number !== 0) ? String(value).trim() : "";
  const text = DECIMAL.test(exact) ? exact : String(exact ? BigInt(exact) : number);
  const [, sign, whole, fraction, exponent = 0] = DECIMAL.exec(text) ?? [];
  return trim(sign === "-" || Object.is(number, -0), whole + fraction, whole.length + Number(exponent));
}

/**
 * Rounds to a multiple of `increment` × 10^-`places`.
 * @type {(value: Decimal, places: number, mode: string, increment: number) => Decimal}
 */
function roundAt(value, places, mode, increment) {
  const { isNegative, digits, point } = value;
  const dropped = digits.length - point - places;
  if (dropped <= 0 && increment === 1) return value;
  const scaled = BigInt(digits + "0".repeat(Math.max(0, -dropped)));
  const unit = BigInt(increment) * 10n ** BigInt(Math.max(0, dropped));
  const [quotient, twiceRemainder] = [scaled / unit, 2n * (scaled % unit)];
  const isHalfMode = mode.startsWith("half");
  const direction = isHalfMode ? mode.slice(4).toLowerCase() : mode;
  const expands =
    direction === "even"
      ? quotient % 2n === 1n
      : direction === "expand" || direction === (isNegative ? "floor" : "ceil");
  const isUp = isHalfMode && twiceRemainder !== unit ? twiceRemainder > unit : twiceRemainder > 0n && expands;
  const text = String((quotient + BigInt(isUp)) * BigInt(increment));
  return trim(isNegative, text, text.length - places);
}

/** @type {(api: string, options: any, minimum: number, maximum: number, isCompact: boolean) => any} */
export function readDigitOptions(api, options, minimum, maximum, isCompact) {
  /** @type {any} */
  const resolved = {
    minimumIntegerDigits: integer(options, "minimumIntegerDigits", 1, 21, 1),
    roundingIncrement: integer(options, "roundingIncrement", 1, 5000, 1),
    roundingMode: choice(api, options, "roundingMode", MODES, "halfExpand"),
    roundingPriority: choice(api, options, "roundingPriority", ["auto", "morePrecision", "lessPrecision"], "auto"),
    trailingZeroDisplay: choice(api, options, "trailingZeroDisplay", ["auto", "stripIfInteger"], "auto"),
  };
  if (!INCREMENTS.includes(resolved.roundingIncrement))
    throw new RangeError("roundingIncrement value is out of range.");
  if (resolved.roundingIncrement !== 1) maximum = minimum;
  const hasSignificant = (options.minimumSignificantDigits ?? options.maximumSignificantDigits) !== undefined;
  const hasFraction = (options.minimumFractionDigits ?? options.maximumFractionDigits) !== undefined;
  const needsBoth = resolved.roundingPriority !== "auto";
  if (needsBoth || hasSignificant) {
    const least = (resolved.minimumSignificantDigits = integer(options, "minimumSignificantDigits", 1, 21, 1));
    resolved.maximumSignificantDigits = integer(options, "maximumSignificantDigits", least, 21, 21);
  }
  if (needsBoth || (!hasSignificant && (hasFraction || !isCompact))) {
    const most = integer(options, "maximumFractionDigits", 0, 100);
    const least = integer(options, "minimumFractionDigits", 0, 100, Math.min(minimum, most ?? minimum));
    if (least > most) throw new RangeError("maximumFractionDigits value is out of range.");
    resolved.minimumFractionDigits = least;
    resolved.maximumFractionDigits = most ?? Math.max(maximum, least);
  } else if (!hasSignificant) {
    Object.assign(resolved, { minimumFractionDigits: 0, maximumFractionDigits: 0, roundingPriority: "morePrecision" });
    Object.assign(resolved, { minimumSignificantDigits: 1, maximumSignificantDigits: 2 });
  }
  if (resolved.roundingIncrement !== 1) {
    if (resolved.maximumSignificantDigits) throw new TypeError("RoundingType is not fractionDigits");
    if (resolved.maximumFractionDigits !== resolved.minimumFractionDigits) {
      throw new RangeError("maximumFractionDigits value is out of range.");
    }
  }
  return resolved;
}

/**
 * Returns the rounded value, and its digits before and after the decimal separator.
 * @type {(value: Decimal, options: any) => { rounded: Decimal, whole: string, fraction: string }}
 */
export function round(value, options) {
  const { maximumFractionDigits, maximumSignificantDigits, roundingPriority } = options;
  const significantPlaces = maximumSignificantDigits - value.point;
  const bySignificant =
    roundingPriority === "auto"
      ? maximumSignificantDigits !== undefined
      : significantPlaces >= maximumFractionDigits === (roundingPriority === "morePrecision");
  const places = bySignificant ? significantPlaces : maximumFractionDigits;
  const rounded = roundAt(value, places, options.roundingMode, options.roundingIncrement);
  const { digits, point } = rounded;
  const whole = point > 0 ? digits.slice(0, point).padEnd(point, "0") : "0";
  const fraction = point > 0 ? digits.slice(point) : "0".repeat(-point) + digits;
  const isStripped = fraction === "" && options.trailingZeroDisplay === "stripIfInteger";
  const length = bySignificant ? options.minimumSignificantDigits - point : options.minimumFractionDigits;
  return { rounded, whole, fraction: isStripped ? "" : fraction.padEnd(length, "0") };
}

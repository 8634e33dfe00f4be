// Intl.NumberFormat, and toLocaleString of numbers and arrays.

// @ts-expect-error: the build generates this module.
import tables from "sprag-data:numbers";

import { readDigitOptions, round, toDecimal } from "./decimal.mjs";
import { define } from "./define.mjs";
import { install } from "./intl.mjs";
import { checkNumberingSystem, choice, joinParts, localizeDigits, tableFor, toOptions } from "./options.mjs";
import { pluralSelector } from "./plural-category.mjs";
import { refuse } from "./refuse.mjs";

const API = "Intl.NumberFormat";
const CURRENCY_DISPLAYS = ["symbol", "narrowSymbol", "code", "name"];
const UNIT_DISPLAYS = ["short", "narrow", "long"];
const SIGN_DISPLAYS = ["auto", "never", "always", "exceptZero", "negative"];
const NOTATIONS = ["standard", "scientific", "engineering", "compact"];
const STYLE_OPTIONS = ["locale", "numberingSystem", "style", "currency", "currencyDisplay", "currencySign", "unit"];

/** @typedef {{ type: string, value: string }} Part */

/**
 * Returns the resolved options of the style, its variant (a layout's index and names), and its fraction digits.
 * @type {(table: any, options: any) => [any, any[], number, number]}
 */
function readStyle(table, options) {
  const style = choice(API, options, "style", ["decimal", "percent", "currency", "unit"], "decimal");
  if (options.currency !== undefined && !/^[a-z]{3}$/i.test(options.currency)) {
    throw new RangeError(`Invalid currency code : ${options.currency}`);
  }
  const currencyDisplay = choice(API, options, "currencyDisplay", CURRENCY_DISPLAYS, "symbol");
  const currencySign = choice(API, options, "currencySign", ["standard", "accounting"], "standard");
  const unitDisplay = choice(API, options, "unitDisplay", UNIT_DISPLAYS, "short");
  if (style === "currency") {
    if (options.currency === undefined) throw new TypeError("Currency code is required with currency style.");
    const currency = String(options.currency).toUpperCase();
    const [places, indexes, ...variants] = table.currencies[currency] ?? table.unknownCurrency;
    const index = 2 * CURRENCY_DISPLAYS.indexOf(currencyDisplay) + Number(currencySign === "accounting");
    // An unknown currency has no names, and shows its code.
    const variant = [...variants[indexes[index]], currency];
    return [{ style, currency, currencyDisplay, currencySign }, variant, places, places];
  }
  if (style !== "unit") return [{ style }, table[style], 0, style === "percent" ? 0 : 3];
  if (options.unit === undefined) throw new TypeError("Unit is required with unit style.");
  const unit = String(options.unit);
  if (!Object.hasOwn(table.units, unit)) {
    const parts = unit.split("-per-");
    if (parts.length === 2 && parts.every((part) => Object.hasOwn(table.units, part))) {
      refuse(`${API}: the unit ${unit} is not supported`, `use ${parts[0]} and append the rest`);
    }
    throw new RangeError(`Invalid unit argument for Intl.NumberFormat() '${unit}'`);
  }
  return [{ style, unit, unitDisplay }, table.units[unit][UNIT_DISPLAYS.indexOf(unitDisplay)], 0, 3];
}

/** @type {(options: any, fallback: string) => string | false} */
function readGrouping(options, fallback) {
  const { useGrouping } = options;
  if (useGrouping === undefined || useGrouping === "true" || useGrouping === "false") return fallback;
  if (useGrouping === true) return "always";
  return useGrouping ? choice(API, options, "useGrouping", ["min2", "auto", "always"]) : false;
}

export class NumberFormat {
  #table;
  #options;
  #variant;
  #selectPlural;
  /** @type {((value?: unknown) => string) | undefined} */
  #format;

  /** @param {unknown} [locales] @param {unknown} [given] */
  constructor(locales, given) {
    const table = (this.#table = tableFor(API, tables, locales));
    const options = toOptions(given);
    checkNumberingSystem(API, options, table);
    const [style, variant, minimum, maximum] = readStyle(table, options);
    const notation = choice(API, options, "notation", NOTATIONS, "standard");
    const isCompact = notation === "compact";
    if (notation !== "standard" && style.style !== "decimal") {
      refuse(`${API}: ${notation} notation is not supported with the style ${style.style}`, "use standard notation");
    }
    this.#variant = variant;
    this.#selectPlural = pluralSelector(API, locales);
    this.#options = Object.assign(style, readDigitOptions(API, options, minimum, maximum, isCompact), {
      useGrouping: readGrouping(options, isCompact ? "min2" : "auto"),
      notation,
      compactDisplay: isCompact ? choice(API, options, "compactDisplay", ["short", "long"], "short") : undefined,
      signDisplay: choice(API, options, "signDisplay", SIGN_DISPLAYS, "auto"),
    });
  }

  get format() {
    return (this.#format ??= (value) => joinParts(this.formatToParts(value)));
  }

  /**
   * The power of ten that the notation takes out of a number with `point` integer digits, and the variant for it.
   * @type {(point: number) => [number, any[]]}
   */
  #scale(point) {
    const { notation, compactDisplay } = this.#options;
    if (notation === "compact") return this.#table.compact[compactDisplay][Math.max(0, Math.min(point - 1, 20))];
    const exponent = notation === "scientific" ? point - 1 : Math.floor((point - 1) / 3) * 3;
    return [notation === "standard" ? 0 : exponent, this.#variant];
  }

  /** @type {(whole: string, fraction: string, exponent: number, layout: any) => Part[]} */
  #digitParts(whole, fraction, exponent, layout) {
    const { useGrouping, minimumIntegerDigits, notation } = this.#options;
    /** @type {(type: string, text: string) => Part} */
    const digits = (type, text) => ({ type, value: localizeDigits(text, this.#table.digits) });
    let rest = whole.padStart(minimumIntegerDigits, "0");
    const parts = fraction ? [{ type: "decimal", value: layout.decimal }, digits("fraction", fraction)] : [];
    const minimum = useGrouping === "always" ? 1 : useGrouping === "min2" ? 2 : this.#table.minimumGrouping;
    if (useGrouping && layout.group && rest.length >= layout.primary + minimum) {
      for (let size = layout.primary; rest.length > size; size = layout.secondary) {
        parts.unshift({ type: "group", value: layout.group }, digits("integer", rest.slice(-size)));
        rest = rest.slice(0, -size);
      }
    }
    parts.unshift(digits("integer", rest));
    if (notation === "scientific" || notation === "engineering") {
      const marks = exponent < 0 ? this.#table.negativeExponent : this.#table.negativeExponent.slice(0, 1);
      parts.push(...structuredClone(marks), digits("exponentInteger", String(Math.abs(exponent))));
    }
    return parts;
  }

  /** @type {(variant: any[], categories: string[], isNegative: boolean, isZero: boolean, number: Part[]) => Part[]} */
  #fill(variant, categories, isNegative, isZero, number) {
    const { signDisplay } = this.#options;
    const hidesSign =
      signDisplay === "never" || (isZero && (signDisplay === "exceptZero" || signDisplay === "negative"));
    const sign = hidesSign ? 0 : isNegative ? 1 : signDisplay === "always" || signDisplay === "exceptZero" ? 2 : 0;
    const { forms } = this.#table.layouts[variant[0]];
    const form = forms[categories.find((category) => category in forms) ?? "other"] ?? Object.values(forms)[0];
    /** @type {Part[]} */
    const parts = [];
    for (const [type, value] of form[sign]) {
      if (type === "number") parts.push(...number);
      else parts.push({ type, value: typeof value === "number" ? variant[value + 1] : value });
    }
    return parts;
  }

  /** @type {(input?: unknown) => Part[]} */
  formatToParts(input) {
    const value = toDecimal(input);
    if (typeof value === "number") {
      const type = Number.isNaN(value) ? "nan" : "infinity";
      const { currencyDisplay = "name", currencySign } = this.#options;
      // Letters are set apart from digits only, so "CHF∞" is laid out like "$∞".
      const dollar = { style: "currency", currency: "USD", currencyDisplay: "narrowSymbol", currencySign };
      const variant =
        currencyDisplay === "name" ? this.#variant : this.#variant.with(0, readStyle(this.#table, dollar)[1][0]);
      return this.#fill(variant, [], value < 0, type === "nan", [{ type, value: this.#table[type] }]);
    }
    if (value.digits && this.#options.style === "percent") value.point += 2;
    let [exponent, variant] = this.#scale(value.point);
    let result = round({ ...value, point: value.point - exponent }, this.#options);
    // Rounding can add a digit: 999,999 is 1M and not 1000K.
    if (
      this.#options.notation !== "standard" &&
      result.rounded.digits &&
      result.rounded.point + exponent > value.point
    ) {
      [exponent, variant] = this.#scale(value.point + 1);
      result = round({ ...value, point: value.point - exponent }, this.#options);
    }
    const { whole, fraction, rounded } = result;
    const categories = [this.#selectPlural(result)];
    if (whole === "1" && fraction === "" && !value.isNegative) categories.unshift("exactlyOne");
    const number = this.#digitParts(whole, fraction, exponent, this.#table.layouts[variant[0]]);
    return this.#fill(variant, categories, value.isNegative, rounded.digits === "", number);
  }

  formatRange() {
    refuse(`${API}.formatRange is not supported`, "format both numbers and join them");
  }

  formatRangeToParts() {
    refuse(`${API}.formatRangeToParts is not supported`, "call formatToParts for both numbers");
  }

  resolvedOptions() {
    const { locale, numberingSystem, optionOrder } = this.#table;
    const values = { locale, numberingSystem, ...this.#options };
    if (values.currencySign && values.signDisplay === "never") values.currencySign = "standard";
    const names = [...STYLE_OPTIONS, "unitDisplay", ...optionOrder].filter((name) => values[name] !== undefined);
    return Object.fromEntries(names.map((name) => [name, values[name]]));
  }
}

install("NumberFormat", NumberFormat, tables);

for (const { prototype } of [Number, BigInt]) {
  define(prototype, {
    /** @param {unknown} [locales] @param {unknown} [options] */
    toLocaleString(locales, options) {
      return new NumberFormat(locales, options).format(Reflect.apply(prototype.valueOf, this, []));
    },
  });
}

// The engine's versions do not pass their arguments on.
for (const { prototype } of [Array, Object.getPrototypeOf(Int8Array)]) {
  define(prototype, {
    /** @this {any[]} @param {unknown} [locales] @param {unknown} [options] */
    toLocaleString(locales, options) {
      return Array.from(this, (element) => element?.toLocaleString(locales, options)).join();
    },
  });
}

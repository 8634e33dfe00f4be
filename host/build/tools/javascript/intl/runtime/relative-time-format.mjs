// @ts-expect-error: the build generates this module.
import tables from "sprag-data:relative-times";

import { readDigitOptions, round, toDecimal } from "./decimal.mjs";
import { install } from "./intl.mjs";
import { NumberFormat } from "./number-format.mjs";
import { checkNumberingSystem, choice, joinParts, tableFor, toOptions } from "./options.mjs";
import { pluralSelector } from "./plural-category.mjs";

const API = "Intl.RelativeTimeFormat";
const DIGIT_OPTIONS = readDigitOptions(API, { roundingMode: "halfEven" }, 0, 3, false);

class RelativeTimeFormat {
  #options;
  #patterns;
  #numbers;
  #selectPlural;

  /** @param {unknown} [locales] @param {unknown} [given] */
  constructor(locales, given) {
    const table = tableFor(API, tables, locales);
    const options = toOptions(given);
    checkNumberingSystem(API, options, table);
    const style = choice(API, options, "style", ["long", "short", "narrow"], "long");
    const numeric = choice(API, options, "numeric", ["always", "auto"], "always");
    this.#options = { locale: table.locale, style, numeric, numberingSystem: table.numberingSystem };
    this.#patterns = table.patterns[style];
    this.#numbers = new NumberFormat(locales, DIGIT_OPTIONS);
    this.#selectPlural = pluralSelector(API, locales);
  }

  /** @param {unknown} value @param {string} unit */
  format(value, unit) {
    return joinParts(this.formatToParts(value, unit));
  }

  /** @param {unknown} input @param {string} name */
  formatToParts(input, name) {
    const [number, unit] = [Number(input), String(name).replace(/s$/, "")];
    const value = toDecimal(number);
    if (typeof value === "number") throw new RangeError(`Value need to be finite number for ${API}.prototype.format()`);
    if (!Object.hasOwn(this.#patterns, unit)) throw new RangeError(`Invalid unit argument for format() '${name}'`);
    const { past, future, words } = this.#patterns[unit];
    // ICU treats values within 0.005 of an integer as that integer.
    const nearest = (Math.sign(number) * Math.round(Math.abs(number) * 100)) / 100;
    const word = this.#options.numeric === "auto" && words[nearest + 2];
    if (word) return [{ type: "literal", value: word }];
    const forms = value.isNegative ? past : future;
    const [before, after] = forms[this.#selectPlural(round(value, DIGIT_OPTIONS))] ?? forms.other;
    const digits = after === undefined ? [] : this.#numbers.formatToParts(Math.abs(number));
    const parts = [{ type: "literal", value: before }, ...digits.map((part) => ({ ...part, unit }))];
    return [...parts, { type: "literal", value: after }].filter((part) => part.value);
  }

  resolvedOptions() {
    return { ...this.#options };
  }
}

install("RelativeTimeFormat", RelativeTimeFormat, tables);

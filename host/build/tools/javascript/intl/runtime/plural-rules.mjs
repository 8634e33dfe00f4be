// @ts-expect-error: the build generates this module.
import tables from "sprag-data:plurals";

import { readDigitOptions, round, toDecimal } from "./decimal.mjs";
import { install } from "./intl.mjs";
import { choice, tableFor, toOptions } from "./options.mjs";
import { pluralSelector } from "./plural-category.mjs";
import { refuse } from "./refuse.mjs";

const API = "Intl.PluralRules";

class PluralRules {
  #defaults;
  #digitOptions;
  #select;

  /** @param {unknown} [locales] @param {unknown} [given] */
  constructor(locales, given) {
    const options = toOptions(given);
    const type = choice(API, options, "type", ["cardinal", "ordinal"], "cardinal");
    this.#defaults = tableFor(API, tables, locales)[type];
    this.#digitOptions = readDigitOptions(API, options, 0, 3, false);
    this.#select = pluralSelector(API, locales, type === "ordinal");
  }

  /** @param {unknown} number */
  select(number) {
    const value = toDecimal(Number(number));
    return typeof value === "number" ? "other" : this.#select(round(value, this.#digitOptions));
  }

  selectRange() {
    refuse(`${API}.selectRange is not supported`, "call select for the end of the range");
  }

  resolvedOptions() {
    const resolved = structuredClone(this.#defaults);
    delete resolved.minimumFractionDigits;
    delete resolved.maximumFractionDigits;
    const given = Object.entries(this.#digitOptions).filter(([name]) => name in resolved || name.endsWith("Digits"));
    return { ...resolved, ...Object.fromEntries(given) };
  }
}

install("PluralRules", PluralRules, tables);

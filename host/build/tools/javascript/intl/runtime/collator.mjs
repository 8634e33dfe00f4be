// Intl.Collator and String.prototype.localeCompare.

// @ts-expect-error: the build generates this module.
import tables from "sprag-data:collation";

import { define } from "./define.mjs";
import { install } from "./intl.mjs";
import "./normalize.mjs";
import { choice, tableFor, toOptions } from "./options.mjs";
import { refuse, warn } from "./refuse.mjs";
import { createComparer } from "./sort-keys.mjs";

const API = "Intl.Collator and localeCompare";

const warnAboutCharacter = () => warn(`${API} have no order for a rare character, so it sorts last, by code point`);

/** Comparers keep sort keys, so calls of localeCompare share them. */
const comparers = new Map();

class Collator {
  #options;
  #compare;

  /** @param {unknown} [locales] @param {unknown} [given] */
  constructor(locales, given) {
    const table = tableFor(API, tables, locales);
    const { locale, resolved, isExact } = table;
    if (!isExact) warn(`${API} only approximate the sort order of ${locale}`);
    const options = toOptions(given);
    for (const name of ["usage", "collation", "caseFirst", "ignorePunctuation"]) {
      const value = String(options[name] ?? resolved[name]);
      if (value === String(resolved[name])) continue;
      const problem = `${API}: the option ${name}: ${value} is not supported`;
      // A call that works in the default locale must not fail in another.
      if (value === String(tables.get("en-us").resolved[name])) warn(`${problem} in ${locale}, so it is ignored`);
      else refuse(problem, "use sensitivity and numeric only");
    }
    const sensitivity = choice(
      "Intl.Collator",
      options,
      "sensitivity",
      ["base", "accent", "case", "variant"],
      "variant",
    );
    const numeric = Boolean(options.numeric ?? resolved.numeric);
    this.#options = { ...resolved, locale, sensitivity, numeric };
    const key = `${locale} ${sensitivity} ${numeric}`;
    if (!comparers.has(key)) comparers.set(key, createComparer(table, numeric, sensitivity, warnAboutCharacter));
    const compare = comparers.get(key);
    this.#compare = (/** @type {unknown} */ a, /** @type {unknown} */ b) => compare(`${a}`, `${b}`);
  }

  get compare() {
    return this.#compare;
  }

  resolvedOptions() {
    return { ...this.#options };
  }
}

install("Collator", Collator, tables);

const standard = new Collator();
define(String.prototype, {
  /** @param {unknown} other @param {unknown} [locales] @param {unknown} [options] */
  localeCompare(other, locales, options) {
    const collator = locales === undefined && options === undefined ? standard : new Collator(locales, options);
    return collator.compare(this.toString(), other);
  },
});

// Intl.Collator and String.prototype.localeCompare.

// @ts-expect-error: the build generates this module.
import tables from "sprag-data:collation";

import { define } from "./define.mjs";
import { install } from "./intl.mjs";
import "./normalize.mjs";
import { choice, tableFor, toOptions } from "./options.mjs";
import { refuse } from "./refuse.mjs";
import { createComparer } from "./sort-keys.mjs";

const API = "Intl.Collator and localeCompare";
const ALTERNATIVE = "compare with < and >, or sort in SQL";

/** @type {(character: string) => never} */
function refuseCharacter(character) {
  const code = character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0");
  refuse(`${API}: the character U+${code} is not supported`, ALTERNATIVE);
}

/** Comparers keep sort keys, so calls of localeCompare share them. */
const comparers = new Map();

class Collator {
  #options;
  #compare;

  /** @param {unknown} [locales] @param {unknown} [given] */
  constructor(locales, given) {
    const table = tableFor(API, tables, locales);
    const { locale, resolved, weights } = table;
    if (!weights) refuse(`${API}: the sort order of ${locale} is not supported`, ALTERNATIVE);
    const options = toOptions(given);
    for (const name of ["usage", "collation", "caseFirst", "ignorePunctuation"]) {
      if (options[name] !== undefined && String(options[name]) !== String(resolved[name])) {
        refuse(`${API}: the option ${name}: ${options[name]} is not supported`, "use sensitivity and numeric only");
      }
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
    if (!comparers.has(key)) comparers.set(key, createComparer(table, numeric, sensitivity, refuseCharacter));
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

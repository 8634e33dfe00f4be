// @ts-expect-error: the build generates this module.
import tables from "sprag-data:display-names";

import { install } from "./intl.mjs";
import { canonicalCase, choice, tableFor, toOptions } from "./options.mjs";
import { refuse, warn } from "./refuse.mjs";

const API = "Intl.DisplayNames";
const TYPES = ["region", "language", "currency", "script", "calendar", "dateTimeField"];
/** @type {Record<string, RegExp>} */
const CODES = {
  region: /^([a-z]{2}|\d{3})$/i,
  language: /^([a-z]{2,3}|[a-z]{5,8})(-[a-z\d]{2,8})*$/i,
  currency: /^[a-z]{3}$/i,
};

class DisplayNames {
  #options;
  #names;

  /** @param {unknown} [locales] @param {unknown} [given] */
  constructor(locales, given) {
    const { locale, names } = tableFor(API, tables, locales);
    const options = toOptions(given);
    const style = choice(API, options, "style", ["long", "short", "narrow"], "long");
    const type = choice(API, options, "type", TYPES);
    if (!type) throw new TypeError("invalid_argument");
    if (style !== "long" || !names[type]) {
      refuse(`${API}: ${style} ${type} names are not supported`, "use long region, language or currency names");
    }
    const fallback = choice(API, options, "fallback", ["code", "none"], "code");
    const languageDisplay = choice(API, options, "languageDisplay", ["dialect", "standard"], "dialect");
    this.#options = { locale, style, type, fallback, ...(type === "language" && { languageDisplay }) };
    this.#names = names[type];
  }

  /** @param {string} code */
  of(code) {
    const { type, fallback } = this.#options;
    if (!CODES[type].test(code)) throw new RangeError("invalid_argument");
    const key = type === "language" ? canonicalCase(String(code)) : String(code).toUpperCase();
    if (!Object.hasOwn(this.#names, key)) {
      warn(`${API} has no name for the ${type} ${key}; it has those of codes such as "DE", "de" and "EUR"`);
    }
    return this.#names[key] || (fallback === "code" ? key : undefined);
  }

  resolvedOptions() {
    return { ...this.#options };
  }
}

install("DisplayNames", DisplayNames, tables);

// @ts-expect-error: the build generates this module.
import tables from "sprag-data:display-names";

import { install } from "./intl.mjs";
import { choice, tableFor, toOptions } from "./options.mjs";
import { refuse } from "./refuse.mjs";

const API = "Intl.DisplayNames";
const TYPES = ["region", "language", "currency", "script", "calendar", "dateTimeField"];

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
    const key = type === "currency" ? String(code).toUpperCase() : code;
    if (!Object.hasOwn(this.#names, key)) {
      refuse(`${API}: the ${type} code ${code} is not supported`, 'use a code such as "DE", "de" or "EUR"');
    }
    return this.#names[key] || (fallback === "code" ? key : undefined);
  }

  resolvedOptions() {
    return { ...this.#options };
  }
}

install("DisplayNames", DisplayNames, tables);

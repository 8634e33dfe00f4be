// Intl.Locale and Intl.getCanonicalLocales. Plain tags are parsed; everything else is known only for included locales.

// @ts-expect-error: the build generates this module.
import tables, { aliases } from "sprag-data:locales";

import { define } from "./define.mjs";
import { install } from "./intl.mjs";
import { canonicalCase, localeList, tableFor } from "./options.mjs";
import { refuse } from "./refuse.mjs";

const API = "Intl.Locale";
const SUBTAGS = ["baseName", "language", "script", "region"];

/** @type {(given: string) => any} */
function parse(given) {
  const tag = canonicalCase(given);
  const [, language, script, region] = /^([a-z]{2})(?:-([A-Z][a-z]{3}))?(?:-([A-Z]{2}))?$/.exec(tag) ?? [];
  if (!language || aliases.includes(language) || aliases.includes(region)) return tableFor(API, tables, tag);
  return { tag, properties: { baseName: tag, language, script, region } };
}

class Locale {
  #parsed;

  /** @param {unknown} tag @param {object} [options] */
  constructor(tag, options = {}) {
    if (typeof tag !== "string" && !(tag instanceof Locale)) {
      throw new TypeError("First argument to Intl.Locale constructor can't be empty or missing");
    }
    if (Object.values(options).some((value) => value !== undefined)) {
      refuse(`${API}: options are not supported`, "write the complete tag");
    }
    this.#parsed = parse(localeList(tag)[0]);
  }

  toString() {
    return this.#parsed.tag;
  }

  maximize() {
    return new Locale(tableFor(API, tables, this).maximized);
  }

  minimize() {
    return new Locale(tableFor(API, tables, this).minimized);
  }

  static {
    // Which properties and methods exist depends on the version of Node.
    const { properties, methods } = tables.get("en-us");
    for (const name of Object.keys(properties)) {
      Object.defineProperty(this.prototype, name, {
        configurable: true,
        get() {
          const source = SUBTAGS.includes(name) ? this.#parsed : tableFor(API, tables, this);
          return structuredClone(source.properties[name] ?? undefined);
        },
      });
    }
    for (const name of Object.keys(methods)) {
      define(this.prototype, {
        [name]() {
          return structuredClone(tableFor(API, tables, this).methods[name] ?? undefined);
        },
      });
    }
  }
}

install("Locale", Locale);
define(Intl, {
  getCanonicalLocales: (/** @type {unknown} */ tags) => [...new Set(localeList(tags).map((tag) => parse(tag).tag))],
});

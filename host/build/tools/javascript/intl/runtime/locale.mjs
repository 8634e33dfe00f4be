// Intl.Locale and Intl.getCanonicalLocales. Any tag is parsed, but only included locales have further data.

// @ts-expect-error: the build generates this module.
import tables, { aliases } from "sprag-data:locales";

import { define } from "./define.mjs";
import { install } from "./intl.mjs";
import { canonicalCase, localeList, tableFor } from "./options.mjs";
import { refuse, warn } from "./refuse.mjs";

const API = "Intl.Locale";
/** The properties that repeat a keyword of the tag's Unicode extension. */
const KEYWORDS = {
  calendar: "ca",
  caseFirst: "kf",
  collation: "co",
  firstDayOfWeek: "fw",
  hourCycle: "hc",
  numberingSystem: "nu",
  numeric: "kn",
};
const PARTS = /^([a-z]+)(?:-([A-Z][a-z]{3}))?(?:-([A-Z]{2}|\d{3})\b)?((?:-\w{4,})*)(.*)$/;

/** @type {(given: string) => { tag: string, properties: Record<string, unknown> }} */
function parse(given) {
  const included = tables.get(given.toLowerCase());
  if (included) return included;
  const [, givenLanguage, script, givenRegion, variants, extensions] = PARTS.exec(canonicalCase(given)) ?? [];
  const language = Object.hasOwn(aliases, givenLanguage) ? aliases[givenLanguage] : givenLanguage;
  const region = aliases[givenRegion] ?? givenRegion;
  const baseName = [language, script, region].filter(Boolean).join("-") + variants;
  /** @type {Record<string, unknown>} */
  const properties = { baseName, language, script, region, variants: variants.slice(1) || undefined };
  const keywords = /-u((?:-\w{2,})+)/.exec(extensions.split("-x-")[0])?.[1] ?? "";
  for (const [name, key] of Object.entries(KEYWORDS)) {
    properties[name] = new RegExp(`-${key}\\b((?:-\\w{3,})*)`).exec(keywords)?.[1].slice(1);
  }
  properties.numeric = properties.numeric === "" || properties.numeric === "true";
  return { tag: baseName + extensions, properties };
}

/**
 * ECMA-402 keeps a tag whose likely subtags are unknown.
 * @type {(tag: string, form: "maximized" | "minimized") => string}
 */
function withLikelySubtags(tag, form) {
  const included = tables.get(tag.toLowerCase());
  if (included) return included[form];
  warn(
    `${API}: ${tag} is not ${form}, because this handler does not include it. Add it to sprag.locales in package.json`,
  );
  return tag;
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
    return new Locale(withLikelySubtags(this.#parsed.tag, "maximized"));
  }

  minimize() {
    return new Locale(withLikelySubtags(this.#parsed.tag, "minimized"));
  }

  static {
    // Which properties and methods exist depends on the version of Node.
    const { properties, methods } = tables.get("en-us");
    for (const name of Object.keys(properties)) {
      Object.defineProperty(this.prototype, name, {
        configurable: true,
        get() {
          const source = name in this.#parsed.properties ? this.#parsed : tableFor(API, tables, this);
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

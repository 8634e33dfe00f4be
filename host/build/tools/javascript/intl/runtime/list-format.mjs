// @ts-expect-error: the build generates this module.
import tables from "sprag-data:lists";

import { install } from "./intl.mjs";
import { choice, joinParts, tableFor, toOptions } from "./options.mjs";

const API = "Intl.ListFormat";

/**
 * In Spanish and Hebrew, the conjunction depends on the word that follows.
 * @type {(locale: string, text: string, next: string) => string}
 */
function adapt(locale, text, next) {
  if (/^he\b/.test(locale) && /^[^\u0591-\u05f4\ufb1d-\ufb4f]/.test(next)) return text.replace(/ו$/, "ו-");
  if (!/^es\b/.test(locale)) return text;
  if (/^(i|hi(?![ae]))/i.test(next)) return text.replace(" y ", " e ");
  return /^(h?o|8|11( |$))/i.test(next) ? text.replace(" o ", " u ") : text;
}

class ListFormat {
  #options;
  #patterns;

  /** @param {unknown} [locales] @param {unknown} [given] */
  constructor(locales, given) {
    const { locale, patterns } = tableFor(API, tables, locales);
    const options = toOptions(given);
    const type = choice(API, options, "type", ["conjunction", "disjunction", "unit"], "conjunction");
    const style = choice(API, options, "style", ["long", "short", "narrow"], "long");
    this.#options = { locale, type, style };
    this.#patterns = patterns[type][style];
  }

  /** @param {Iterable<string>} [list] */
  format(list) {
    return joinParts(this.formatToParts(list));
  }

  /** @param {Iterable<string>} list */
  formatToParts(list = []) {
    const elements = [...list];
    const last = elements.length - 1;
    const texts = last < 1 ? ["", ""] : this.#patterns[last === 1 ? 0 : 1];
    const parts = elements.flatMap((value, index) => {
      if (typeof value !== "string") throw new TypeError(`Iterable yielded ${value} which is not a string`);
      const isLast = index === last && index > 0;
      const before = isLast ? adapt(this.#options.locale, texts.at(-2), value) : texts[Math.min(index, 2)];
      return [
        { type: "literal", value: before },
        { type: "element", value },
      ];
    });
    return [...parts, { type: "literal", value: texts.at(-1) }].filter(({ value }) => value);
  }

  resolvedOptions() {
    return { ...this.#options };
  }
}

install("ListFormat", ListFormat, tables);

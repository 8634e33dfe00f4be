// toLocaleLowerCase and toLocaleUpperCase. Only the languages named here differ from the plain methods.

import { define } from "./define.mjs";
import "./lower-case.mjs";
import { localeList } from "./options.mjs";
import { warn } from "./refuse.mjs";

/** For each language without an implementation, the characters that its rules change. */
const UPPER_RULES = { el: /[\u0300-\u03ff\u1f00-\u1fff]/, lt: /\u0307/, hy: /\u0587/ };
const LOWER_RULES = { lt: /[ÌÍĨ]|[\u0300-\u036f]/ };

/** @type {(method: string, text: string, locales: unknown, rules: Record<string, RegExp>) => boolean} */
function isTurkic(method, text, locales, rules) {
  const language = localeList(locales)[0]?.split("-")[0].toLowerCase();
  if (rules[language]?.test(text)) {
    warn(`${method} lacks the special rules of the language ${language}, so it uses the general ones`);
  }
  return language === "tr" || language === "az";
}

define(String.prototype, {
  /** @param {unknown} [locales] */
  toLocaleLowerCase(locales) {
    const text = this.toString();
    if (!isTurkic("toLocaleLowerCase", text, locales, LOWER_RULES)) return text.toLowerCase();
    return text
      .replace(/İ|I\u0307/g, "i")
      .replaceAll("I", "ı")
      .toLowerCase();
  },
  /** @param {unknown} [locales] */
  toLocaleUpperCase(locales) {
    const text = this.toString();
    if (!isTurkic("toLocaleUpperCase", text, locales, UPPER_RULES)) return text.toUpperCase();
    return text.replaceAll("i", "İ").toUpperCase();
  },
});

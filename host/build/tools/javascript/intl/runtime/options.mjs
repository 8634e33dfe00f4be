// Argument handling that the Intl classes share, as ECMA-402 specifies it.

import { warn } from "./refuse.mjs";

const TAG = new RegExp(
  String.raw`^([a-z]{2,3}|[a-z]{5,8})(-[a-z]{4})?(-[a-z]{2}|-\d{3})?(-[a-z\d]{5,8}|-\d[a-z\d]{3})*` +
    String.raw`(-[a-wyz\d](-[a-z\d]{2,8})+)*(-x(-[a-z\d]{1,8})+)?$`,
  "i",
);

/** @type {(locales: any) => string[]} */
export function localeList(locales = []) {
  if (locales === null) throw new TypeError("Incorrect locale information provided");
  const isSingle = typeof locales === "string" || locales[Symbol.toStringTag] === "Intl.Locale";
  return (isSingle ? [locales] : Array.from(locales)).map((tag) => {
    if (typeof tag !== "string" && Object(tag) !== tag) throw new TypeError("Language ID should be string or object.");
    if (!TAG.test(tag)) throw new RangeError("Incorrect locale information provided");
    return String(tag);
  });
}

/**
 * No locale has such a language, so Node skips these tags. "default" is the common one.
 * @type {(tag: string) => boolean}
 */
const isLanguage = (tag) => !/^([a-z]{5,8}|und)(-|$)/i.test(tag);

/**
 * The included locale that fits a tag best: the tag, else its longest prefix (ECMA-402's BestAvailableLocale), else
 * another locale of its language.
 * @type {(tables: Map<string, unknown>, tag: string) => string | undefined}
 */
function matchLocale(tables, tag) {
  const subtags = tag.toLowerCase().split("-");
  for (let length = subtags.length; length > 0; length--) {
    const key = subtags.slice(0, length).join("-");
    if (tables.has(key)) return key;
  }
  return [...tables.keys()].find((key) => key.startsWith(`${subtags[0]}-`));
}

/** @type {(tables: Map<string, any>, key: string) => any} "en" shares the tables of "en-US". */
const tableAt = (tables, key) => (key === "en" ? renamed(tables.get(key), "en") : tables.get(key));

/**
 * The table of the first locale that has a match, or of the default locale. If that is not the first locale itself,
 * which Node would have used, it also returns the names of both.
 * @type {(api: string, tables: Map<string, any>, locales: unknown) => { table: any, missing?: string, match?: string }}
 */
export function findTable(api, tables, locales) {
  const tags = locales === undefined ? [] : localeList(locales).filter(isLanguage);
  const key = tags[0]?.toLowerCase() ?? "en-us";
  const exact = tables.has(key) ? tableAt(tables, key) : withDefaultKeywords(api, tables, key);
  if (exact) return { table: exact };
  const match = tags.map((tag) => matchLocale(tables, tag)).find(Boolean) ?? "en-us";
  return { table: tableAt(tables, match), missing: canonicalCase(key), match: canonicalCase(match) };
}

/** @type {(tag: string) => string} */
export const howToInclude = (tag) => `To include it, add it to package.json: "sprag": { "locales": ["${tag}"] }`;

/**
 * Like `findTable`, and warns of a missing locale.
 * @type {(api: string, tables: Map<string, any>, locales: unknown) => any}
 */
export function tableFor(api, tables, locales) {
  const { table, missing, match } = findTable(api, tables, locales);
  if (missing) {
    warn(`the locale ${missing} is not included in this handler, so Intl uses ${match}. ${howToInclude(missing)}`);
  }
  return table;
}

/** @type {(table: any, locale: string) => any} */
const renamed = (table, locale) => Object.create(table, { locale: { value: locale } });

/**
 * Libraries append the Gregorian calendar and Latin digits to a tag, which changes nothing for most locales.
 * @type {(api: string, tables: Map<string, any>, key: string) => any}
 */
function withDefaultKeywords(api, tables, key) {
  const [, base, calendar = "", digits = ""] = /^(.+)-u(-ca-gregory)?(-nu-latn)?$/.exec(key) ?? [];
  if (!tables.has(base) || api === "Intl.Locale") return undefined;
  const table = tableFor(api, tables, base);
  if (calendar && table.calendar && (table.localCalendar ?? table.calendar) !== "gregory") return undefined;
  if (digits && table.numberingSystem && table.numberingSystem !== "latn") return undefined;
  const keywords = (table.calendar ? calendar : "") + (table.numberingSystem ? digits : "");
  return keywords ? renamed(table, `${table.locale}-u${keywords}`) : table;
}

/** @type {(options: any) => any} */
export function toOptions(options = {}) {
  if (options === null) throw new TypeError("options must be an object");
  return Object(options);
}

/** @type {(api: string, options: any, name: string, values: string[], fallback?: string) => any} */
export function choice(api, options, name, values, fallback) {
  if (options[name] === undefined) return fallback;
  const value = String(options[name]);
  if (!values.includes(value)) throw new RangeError(`Value ${value} out of range for ${api} options property ${name}`);
  return value;
}

/** @type {(options: any, name: string, minimum: number, maximum: number, fallback?: number) => any} */
export function integer(options, name, minimum, maximum, fallback) {
  if (options[name] === undefined) return fallback;
  const value = Number(options[name]);
  if (!(value >= minimum && value <= maximum)) throw new RangeError(`${name} value is out of range.`);
  return Math.floor(value);
}

/**
 * The tables hold one numbering system for each locale. ECMA-402 ignores one that the locale does not have.
 * @type {(api: string, options: any, table: any) => void}
 */
export function checkNumberingSystem(api, { numberingSystem }, table) {
  if (numberingSystem === undefined || String(numberingSystem) === table.numberingSystem) return;
  const tag = `${table.locale.split("-u-")[0]}-u-nu-${numberingSystem}`;
  warn(`${api} ignores numberingSystem: "${numberingSystem}". Name it in the locale instead, as in "${tag}"`);
}

/** @type {(text: string, digits: string[]) => string} */
export const localizeDigits = (text, digits) =>
  digits[0] === "0" ? text : text.replace(/\d/g, (digit) => digits[Number(digit)]);

/** @type {(parts: { value: string }[]) => string} */
export function joinParts(parts) {
  let text = "";
  for (const part of parts) text += part.value;
  return text;
}

/** @type {(object: object) => any} */
export const withoutUndefined = (object) =>
  Object.fromEntries(Object.entries(object).filter(([, value]) => value !== undefined));

/** @type {(tag: string) => string} */
export const canonicalCase = (tag) =>
  tag
    .toLowerCase()
    .replace(/^([a-z]+)(?:-([a-z])([a-z]{3})\b)?(-[a-z]{2}\b)?/, (_, language, initial, script, region = "") =>
      [language, initial ? `-${initial.toUpperCase()}${script}` : "", region.toUpperCase()].join(""),
    );

/** @type {(tables: Map<string, unknown>, locales: unknown) => string[]} */
export function supportedLocales(tables, locales) {
  const tags = localeList(locales).filter((tag) => matchLocale(tables, tag));
  return [...new Set(tags.map(canonicalCase))];
}

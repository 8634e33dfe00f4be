// Argument handling that the Intl classes share, as ECMA-402 specifies it.

import { refuse } from "./refuse.mjs";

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
 * The table of the first locale. A later one is no substitute, because Node would have used the first.
 * @type {(api: string, tables: Map<string, any>, locales: unknown) => any}
 */
export function tableFor(api, tables, locales) {
  const tag = (locales !== undefined && localeList(locales).find(isLanguage)) || "en-US";
  const key = tag.toLowerCase();
  const table = tables.get(key);
  // "en" shares the tables of "en-US".
  if (table) return key === "en" ? renamed(table, "en") : table;
  return (
    withDefaultKeywords(api, tables, key) ??
    refuse(
      `${api}: the locale ${tag} is not included in this handler`,
      `add it to package.json: "sprag": { "locales": ["${tag}"] }`,
    )
  );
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
  if (calendar && table.calendar && table.calendar !== "gregory") return undefined;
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
 * The tables hold one calendar, numbering system and collation for each locale.
 * @type {(api: string, options: any, name: string, key: string, table: any) => void}
 */
export function requireDefault(api, options, name, key, table) {
  const value = options[name];
  if (value === undefined || String(value) === String(table[name])) return;
  refuse(
    `${api}: the option ${name}: "${value}" is not supported`,
    `name it in the locale instead, as in "${table.locale.split("-u-")[0]}-u-${key}-${value}"`,
  );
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

/** @type {(api: string, tables: Map<string, unknown>, locales: unknown) => string[]} */
export function supportedLocales(api, tables, locales) {
  const tags = localeList(locales).filter(isLanguage);
  for (const tag of tags) tableFor(api, tables, tag);
  return [...new Set(tags.map(canonicalCase))];
}

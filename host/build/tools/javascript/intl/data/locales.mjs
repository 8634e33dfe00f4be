// Reads what Intl.Locale and Intl.supportedValuesOf return from Node.

import { letterPairs } from "./table.mjs";

/** @type {(tag: string) => object} */
export function readLocale(tag) {
  const locale = new Intl.Locale(tag);
  /** @type {Record<string, Record<string, unknown>>} */
  const { properties, methods } = { properties: {}, methods: {} };
  for (const [name, { get, value }] of Object.entries(Object.getOwnPropertyDescriptors(Intl.Locale.prototype))) {
    if (get) properties[name] = get.call(locale) ?? null;
    else if (name.startsWith("get")) methods[name] = value.call(locale) ?? null;
  }
  return {
    tag: `${locale}`,
    maximized: `${locale.maximize()}`,
    minimized: `${locale.minimize()}`,
    properties,
    methods,
  };
}

/**
 * The replacements of two-letter languages and regions, such as "he" for "iw".
 * @type {() => Record<string, string | undefined>}
 */
export function readAliases() {
  const languages = letterPairs().map((pair) => [pair.toLowerCase(), new Intl.Locale(pair).language]);
  const regions = letterPairs().map((pair) => [pair, new Intl.Locale(`en-${pair}`).region]);
  return Object.fromEntries([...languages, ...regions].filter(([code, replacement]) => code !== replacement));
}

/** @type {() => object} */
export function readSupportedValues() {
  const keys = /** @type {const} */ (["calendar", "collation", "currency", "numberingSystem", "timeZone", "unit"]);
  return Object.fromEntries(keys.map((key) => [key, Intl.supportedValuesOf(key)]));
}

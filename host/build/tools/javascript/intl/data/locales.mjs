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
 * The two-letter languages and regions that have been replaced, such as "iw" by "he".
 * @type {() => string[]}
 */
export function readAliases() {
  /** @type {(tag: string) => boolean} */
  const isReplaced = (tag) => Intl.getCanonicalLocales(tag)[0] !== tag;
  const languages = letterPairs().map((pair) => pair.toLowerCase());
  return [...languages.filter(isReplaced), ...letterPairs().filter((region) => isReplaced(`en-${region}`))];
}

/** @type {() => object} */
export function readSupportedValues() {
  const keys = /** @type {const} */ (["calendar", "collation", "currency", "numberingSystem", "timeZone", "unit"]);
  return Object.fromEntries(keys.map((key) => [key, Intl.supportedValuesOf(key)]));
}

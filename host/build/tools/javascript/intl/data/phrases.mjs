// Reads a locale's plural categories, list patterns, relative times and display names from Node.

import { pluralExamples } from "./numbers.mjs";
import { letterPairs } from "./table.mjs";

const STYLES = /** @type {const} */ (["long", "short", "narrow"]);
const UNITS = /** @type {const} */ (["second", "minute", "hour", "day", "week", "month", "quarter", "year"]);

/** @type {<Key extends string>(keys: readonly Key[], value: (key: Key) => unknown) => object} */
const byKey = (keys, value) => Object.fromEntries(keys.map((key) => [key, value(key)]));

/** @type {(locale: string) => object} */
export function readPlurals(locale) {
  return byKey(["cardinal", "ordinal"], (type) => new Intl.PluralRules(locale, { type }).resolvedOptions());
}

/**
 * For each type and style, the texts around two elements and around four.
 * @type {(locale: string) => object}
 */
export function readLists(locale) {
  const patterns = byKey(["conjunction", "disjunction", "unit"], (type) =>
    byKey(STYLES, (style) => {
      const formatter = new Intl.ListFormat(locale, { type, style });
      return [2, 4].map((length) => formatter.format(Array(length).fill("\ue000")).split("\ue000"));
    }),
  );
  return { locale: new Intl.ListFormat(locale).resolvedOptions().locale, patterns };
}

/** @type {(locale: string) => object} */
export function readRelativeTimes(locale) {
  const examples = pluralExamples(locale);
  const patterns = byKey(STYLES, (style) => {
    const always = new Intl.RelativeTimeFormat(locale, { style });
    const auto = new Intl.RelativeTimeFormat(locale, { style, numeric: "auto" });
    return byKey(UNITS, (unit) => {
      /** @type {(sign: number) => object} */
      const forms = (sign) =>
        byKey(Object.keys(examples), (category) => {
          const parts = always.formatToParts(sign * examples[category], unit);
          return parts
            .map((part) => ("unit" in part ? "\ue000" : part.value))
            .join("")
            .split(/\ue000+/);
        });
      const words = [-2, -1, 0, 1, 2].map((n) =>
        auto.format(n, unit) === always.format(n, unit) ? "" : auto.format(n, unit),
      );
      return { past: forms(-1), future: forms(1), words };
    });
  });
  const { locale: resolvedLocale, numberingSystem } = new Intl.RelativeTimeFormat(locale).resolvedOptions();
  return { locale: resolvedLocale, numberingSystem, patterns };
}

/** @type {(locale: string) => object} */
export function readDisplayNames(locale) {
  const pairs = letterPairs();
  const codes = {
    region: pairs,
    language: pairs.map((pair) => pair.toLowerCase()),
    currency: Intl.supportedValuesOf("currency"),
  };
  const names = byKey(["region", "language", "currency"], (type) => {
    const displayNames = new Intl.DisplayNames(locale, { type, fallback: "none" });
    return byKey(codes[type], (code) => displayNames.of(code) ?? "");
  });
  return { locale: new Intl.DisplayNames(locale, { type: "region" }).resolvedOptions().locale, names };
}

// Reads a locale's number patterns from Node by formatting known numbers.

import { createRequire } from "node:module";

import { createTable, digitsOf } from "./table.mjs";

const DIGIT_PARTS = ["integer", "group", "decimal", "fraction"];
const NAME_PARTS = ["currency", "unit", "compact"];
const EXAMPLES = [1, 2, 3, 4, 5, 6, 7, 10, 11, 12, 20, 21, 22, 23, 100, 101, 102, 0, 1e6, 0.1, 0.5, 1.1, 1.2, 1.5, 2.5];
/** A code without data, which stands for all such codes. */
const UNKNOWN_CURRENCY = "QQQ";
const RATES = ["kilometer-per-hour", "mile-per-hour", "meter-per-second", "mile-per-gallon", "liter-per-kilometer"];

/**
 * The first of `numbers` in each plural category.
 * @type {(locale: string, numbers?: number[]) => Record<string, number>}
 */
export function pluralExamples(locale, numbers = EXAMPLES) {
  const rules = new Intl.PluralRules(locale);
  return Object.fromEntries([...numbers].reverse().map((number) => [rules.select(number), number]));
}

/**
 * Replaces the digits by one `number` part, and each name by its index in `names`.
 * @type {(parts: Intl.NumberFormatPart[], names: ReturnType<typeof createTable>) => unknown[][]}
 */
function toTemplate(parts, names) {
  return parts.flatMap(({ type, value }, index) => {
    if (!DIGIT_PARTS.includes(type)) return [[type, NAME_PARTS.includes(type) ? names.add(value) : value]];
    return DIGIT_PARTS.includes(parts[index - 1]?.type) ? [] : [["number"]];
  });
}

/** @type {(locale: string) => object} */
export function readNumbers(locale) {
  /** @type {(options: object) => Intl.NumberFormat} */
  const create = (options) => new Intl.NumberFormat(locale, options);
  const layouts = createTable();
  const plurals = pluralExamples(locale);

  /**
   * Returns the index of a layout, followed by the names that it refers to. A layout has separators, and for each
   * plural category the templates without a sign, with minus and with plus.
   * @type {(options: object, examples?: Record<string, number>) => unknown[]}
   */
  function read(options, examples = { other: 5 }) {
    const base = { minimumFractionDigits: 0, maximumFractionDigits: 3, ...options };
    const [unsigned, signed] = [create(base), create({ ...base, signDisplay: "always" })];
    const names = createTable();
    const forms = Object.entries(examples).map(([category, number]) => {
      const parts = [unsigned.formatToParts(number), signed.formatToParts(-number), signed.formatToParts(number)];
      return [category, parts.map((list) => toTemplate(list, names))];
    });
    const large = ("notation" in options ? create({}) : unsigned).formatToParts(1234567890.12345);
    const [group, decimal] = ["group", "decimal"].map((type) => large.find((part) => part.type === type)?.value);
    const sizes = large.filter(({ type }) => type === "integer").map(({ value }) => [...value].length);
    const layout = { group, decimal, primary: sizes.at(-1), secondary: sizes.at(-2), forms: Object.fromEntries(forms) };
    return [layouts.add(layout), ...names.values];
  }

  /** @type {(currency: string) => unknown[]} */
  function readCurrency(currency) {
    const variants = ["symbol", "narrowSymbol", "code", "name"].flatMap((currencyDisplay) =>
      ["standard", "accounting"].map((currencySign) => {
        const options = { style: "currency", currency, currencyDisplay, currencySign };
        return read(options, currencyDisplay === "name" ? plurals : undefined);
      }),
    );
    const distinct = createTable();
    const indexes = variants.map(distinct.add).join("");
    const { maximumFractionDigits } = create({ style: "currency", currency }).resolvedOptions();
    return [maximumFractionDigits, indexes, ...distinct.values];
  }

  /**
   * For each power of ten, the exponent that the name stands for and the templates.
   * @type {(compactDisplay: string) => unknown[]}
   */
  function readCompact(compactDisplay) {
    const options = { notation: "compact", compactDisplay };
    return Array.from({ length: 21 }, (_, magnitude) => {
      const parts = create({ ...options, useGrouping: false }).formatToParts(2 * 10 ** magnitude);
      const length = [...(parts.find(({ type }) => type === "integer")?.value ?? "2")].length;
      const first = 10 ** (length - 1);
      const numbers = [...EXAMPLES, ...EXAMPLES.map((number) => first + number)];
      const inRange = numbers.filter((number) => number >= first && number < 10 * first && number !== 1);
      const examples = Object.entries({ ...pluralExamples(locale, inRange), ...(length === 1 && { exactlyOne: 1 }) });
      const exponent = magnitude + 1 - length;
      const scaled = examples.map(([category, number]) => [category, Number(`${number}e${exponent}`)]);
      return [exponent, read(options, Object.fromEntries(scaled))];
    });
  }

  const registered = Object.keys(createRequire(import.meta.url)("cldr-bcp47/bcp47/currency.json").keyword.u.cu);
  const codes = [...Intl.supportedValuesOf("currency"), ...registered.map((code) => code.toUpperCase())];
  const currencies = [...new Set(codes)].filter((code) => /^[A-Z]{3}$/.test(code));
  const units = [...Intl.supportedValuesOf("unit"), ...RATES].map((unit) => [
    unit,
    ["short", "narrow", "long"].map((unitDisplay) => read({ style: "unit", unit, unitDisplay }, plurals)),
  ]);
  const { locale: resolvedLocale, numberingSystem } = create({}).resolvedOptions();
  const small = create({ notation: "scientific" }).formatToParts(0.01);
  const allOptions = { maximumSignificantDigits: 1, roundingPriority: "morePrecision", notation: "compact" };
  return {
    locale: resolvedLocale,
    numberingSystem,
    digits: digitsOf(numberingSystem),
    nan: create({}).format(NaN),
    infinity: create({}).format(Infinity),
    minimumGrouping: [1e3, 1e4, 1e5].findIndex((number) => create({}).formatToParts(number).length > 1) + 1,
    negativeExponent: small.slice(1, -1),
    optionOrder: Object.keys(create(allOptions).resolvedOptions()),
    decimal: read({}),
    percent: read({ style: "percent" }),
    currencies: Object.fromEntries(currencies.map((code) => [code, readCurrency(code)])),
    unknownCurrency: readCurrency(UNKNOWN_CURRENCY).map((entry) => (Array.isArray(entry) ? [entry[0]] : entry)),
    units: Object.fromEntries(units),
    compact: { short: readCompact("short"), long: readCompact("long") },
    layouts: layouts.values,
  };
}

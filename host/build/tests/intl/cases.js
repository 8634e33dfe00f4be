// Random uses of Intl and Unicode. A test compares the lines that they give in a handler with those on Node.

/** Handlers have the host's rules, so these are zones whose rules are the same in Node's release of the database. */
const ZONES = `UTC Europe/Berlin europe/london America/New_York US/Pacific Asia/Kolkata Asia/Kathmandu Asia/Tokyo
  Australia/Lord_Howe Pacific/Auckland Pacific/Apia Etc/GMT+3 Europe/Kyiv America/Indiana/Knox +05:30
  Mars/Olympus`.split(/\s+/);
const CURRENCIES = "EUR USD JPY CHF GBP KWD INR SEK BRL CLF XXX btc".split(" ");
const AMOUNTS = [0, -0, 1, -1, 2, 5, 21, 0.5, 1.005, 2.5, -0.001, 1000, 999999, 1e6, 1e21, 1e-7, NaN, -Infinity];
const EXACT_AMOUNTS = ["12345678901234567890.125", "-0.10", " 1e3 ", "0x10", "", "abc", 2n ** 70n];
const ROUNDING_MODES = "ceil floor expand trunc halfCeil halfFloor halfExpand halfTrunc halfEven".split(" ");
const LETTERS = [
  ..."aAbBcChHsSzZeEoO äÄåÅöÖéÉèßẞæÆøñčłıİ-_.,'0129αΑςжЖёй€中文あア한글שا😀ﬁ½\u00ad",
  "e\u0301",
  "aa",
  "ch",
  "ss",
  "ae",
];
const MARKS = [..."aeoAÅệ\u0323\u0301\u0308\u0327\u0345한\u1100\u1161\u11a8ﬁ²ｶﾞ\u212b\u0958\u{1d15e}ΣΣ .'Iiİ"];
const SUBJECTS = [..."aZkKsſ\u212aßẞéЖжΩ中٣5_ -/€😀𐐀𐐨აᲐ", "👍🏽", "🇩🇪"];
const ATOMS =
  String.raw`\p{L} \P{L} \p{Lu} \p{Letter} [\p{Nd}_] [^\p{L}\s] [\P{Ll}k] \p{Script=Greek} \p{scx=Han} \p{Sc}
  \p{Emoji} \p{RGI_Emoji} [\p{L}--[a-z]] [\p{L}&&\p{ASCII}] \p{Nope} \\p [a-z] [^a-z] \w \W k ß 𐐀 \u{10428} ა / (?<k>s)
  (a|\p{N}){1,2} . \p{Any}`.split(/\s+/);

/** @type {(locales: string[], count: number, seed: number) => string[]} */
export function results(locales, count, seed) {
  const random = () => (seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0) / 2 ** 32;
  const pick = (values) => values[Math.floor(random() * values.length)];
  const some = (share, choices) =>
    Object.fromEntries(Object.entries(choices).flatMap(([name, all]) => (random() < share ? [[name, pick(all)]] : [])));
  const text = (alphabet, length) => Array.from({ length: 1 + random() * length }, () => pick(alphabet)).join("");
  const time = () => {
    const [first, years] = pick([
      [1970, 70],
      [1970, 70],
      [1850, 400],
      [-3000, 12900],
    ]);
    const value = Math.floor((first - 1970 + random() * years) * 31556952000);
    return value - (value % pick([1, 3600000]));
  };
  // The releases of the database agree on every zone in these years.
  const settledTime = () => Date.UTC(2010, 0) + Math.floor(random() * 12 * 31556952000);
  const amount = () => pick([pick(AMOUNTS), pick(EXACT_AMOUNTS), Math.floor(random() * 10 ** pick([3, 7, 12])) / 1000]);
  // Arabic plural forms differ from Node's for numbers that a float cannot hold exactly.
  const countable = (value) => (Math.abs(Number(value)) > 2 ** 53 && Number.isFinite(Number(value)) ? 3 : value);
  const [numeric, widths] = [
    ["numeric", "2-digit"],
    ["long", "short", "narrow"],
  ];
  const styles = ["full", "long", "medium", "short"];
  const clock = () => ({
    timeZone: pick(ZONES),
    ...some(0.2, { hour12: [true, false], hourCycle: ["h11", "h23", "h24"] }),
  });
  const fields = () => ({
    ...clock(),
    ...some(pick([0, 0.5, 0.9]), { year: numeric, month: [...numeric, ...widths], day: numeric }),
    ...some(pick([0, 0.5, 0.9]), { hour: numeric, minute: numeric, second: numeric }),
    ...some(0.25, { weekday: widths, timeZoneName: ["short", "long", "shortOffset", "longOffset"] }),
    ...some(0.08, { era: widths }),
    ...(random() < 0.1 && { minute: pick(numeric), fractionalSecondDigits: pick([1, 2, 3]) }),
  });
  const digits = () =>
    some(0.15, {
      minimumIntegerDigits: [2, 5],
      minimumFractionDigits: [0, 1, 2],
      maximumFractionDigits: [0, 2, 4],
      maximumSignificantDigits: [1, 3],
      roundingMode: ROUNDING_MODES,
      trailingZeroDisplay: ["stripIfInteger"],
      useGrouping: [false, true, "min2"],
      signDisplay: ["never", "always", "exceptZero", "negative"],
    });
  const displays = { currencyDisplay: ["narrowSymbol", "code", "name"], currencySign: ["accounting"] };
  const money = () => ({ style: "currency", currency: pick(CURRENCIES), ...some(0.4, displays), ...digits() });
  const units = ["kilogram", "day", "percent", "celsius", "kilometer-per-hour"];
  const formatted = (formatter, ...input) => [
    formatter.format(...input),
    formatter.formatToParts(...input),
    formatter.resolvedOptions(),
  ];
  const formatDate = (locale, options, value) => formatted(new Intl.DateTimeFormat(locale, options), value);
  const formatNumber = (locale, options, value) => formatted(new Intl.NumberFormat(locale, options), value);
  const allZones = Intl.supportedValuesOf("timeZone");

  /** Each kind has a generator of arguments, and a function that takes a locale and those arguments. */
  const kinds = {
    // V8 derives the resolved options from the letters of the pattern, and misreads those of unusual combinations.
    fields: [() => [fields(), time()], (...input) => formatDate(...input).slice(0, 2)],
    styles: [() => [{ ...clock(), ...some(0.7, { dateStyle: styles, timeStyle: styles }) }, time()], formatDate],
    periods: [
      () => [{ ...clock(), dayPeriod: pick(widths), ...some(0.7, { hour: numeric, minute: numeric }) }, time()],
      formatDate,
    ],
    zones: [() => [{ timeZone: pick(allZones), timeStyle: pick(["full", "long"]) }, settledTime()], formatDate],
    dateMethods: [
      () => [pick([fields(), undefined]), new Date(time())],
      (locale, options, date) => [
        date.toLocaleString(locale, options),
        date.toLocaleDateString(locale, options),
        date.toLocaleTimeString(locale, options),
        [date, 1234.5, null].toLocaleString(),
        String(date),
      ],
    ],
    money: [() => [money(), countable(amount())], formatNumber],
    cash: [
      () => [
        { style: "currency", currency: "CHF", roundingIncrement: 5, roundingMode: pick(ROUNDING_MODES) },
        amount(),
      ],
      formatNumber,
    ],
    numbers: [() => [{ style: pick(["decimal", "percent"]), ...digits() }, amount()], formatNumber],
    units: [
      () => [{ style: "unit", unit: pick(units), unitDisplay: pick(widths), ...digits() }, countable(amount())],
      formatNumber,
    ],
    notations: [
      () => [
        {
          notation: pick(["compact", "compact", "scientific", "engineering"]),
          compactDisplay: pick(["short", "long"]),
          ...digits(),
        },
        amount(),
      ],
      (...input) => formatNumber(...input).slice(0, 2),
    ],
    numberMethods: [
      () => [money(), pick([random() * 1e5, 10n ** 14n])],
      (locale, options, value) => [value.toLocaleString(locale, options), value.toLocaleString("default")],
    ],
    plurals: [
      () => [
        some(0.4, { type: ["ordinal"], minimumFractionDigits: [1] }),
        pick([countable(pick(AMOUNTS)), Math.floor(random() * 125)]),
      ],
      (locale, options, value) => new Intl.PluralRules(locale, options).select(value),
    ],
    lists: [
      () => [
        some(0.6, { type: ["disjunction", "unit"], style: widths }),
        text(["a ", "i ", "o "], 5).trim().split(" "),
      ],
      (locale, options, list) => formatted(new Intl.ListFormat(locale, options), list),
    ],
    relativeTimes: [
      () => [
        some(0.6, { numeric: ["auto"], style: widths }),
        pick([-2, -1, -0, 0, 1, 2, 5, 1.5, -1234.5, 12345]),
        pick(["day", "years", "second", "quarter"]),
      ],
      (locale, options, ...input) => formatted(new Intl.RelativeTimeFormat(locale, options), ...input),
    ],
    names: [
      () =>
        pick([
          ["region", "DE"],
          ["region", "QQ"],
          ["language", "fr"],
          ["currency", "usd"],
        ]),
      (locale, type, code) => new Intl.DisplayNames(locale, { type }).of(code),
    ],
    locales: [
      () => [pick(["EN-gb", "zh-hant-tw", "en_US"])],
      (tag, other) => {
        const locale = new Intl.Locale(tag);
        return [locale.region, locale.weekInfo, `${locale.maximize()}`, Intl.getCanonicalLocales(other)];
      },
    ],
    sorting: [
      () => [
        some(0.3, { numeric: [true], sensitivity: ["base", "accent", "case"] }),
        Array.from({ length: 12 }, () => text(LETTERS, 3)),
      ],
      (locale, options, words) => [
        words.toSorted(new Intl.Collator(locale, options).compare).join("|"),
        words.toSorted((a, b) => a.localeCompare(b)).join("|"),
      ],
    ],
    text: [
      () => [text(MARKS, 6) + text(SUBJECTS, 2)],
      (_, value) => [
        ["NFC", "NFD", "NFKC", "NFKD"].map((form) => value.normalize(form)),
        [value.toLowerCase(), value.toUpperCase(), value.toLocaleUpperCase("tr"), "İIıi".toLocaleLowerCase("tr")],
        Array.from(new Intl.Segmenter().segment(value), ({ index }) => index),
      ],
    ],
    patterns: [
      () => [text(ATOMS, 1.5), pick(["gu", "gv", "giu"]), text(SUBJECTS, 20)],
      (_, pattern, flags, subject) => {
        const regexp = new RegExp(pattern, flags);
        return [subject.match(regexp), subject.split(regexp), `${new RegExp(regexp)}`, regexp.constructor === RegExp];
      },
    ],
    literals: [
      () => [text(SUBJECTS, 20)],
      (_, subject) =>
        [/[\p{L}/]+/gu, /ß|k/giu, /\p{RGI_Emoji}/gv].map((regexp) => [subject.match(regexp), regexp.source]),
    ],
  };

  const toJson = (value) => JSON.stringify(value, (_, part) => (typeof part === "bigint" ? `${part}n` : part));
  return Object.entries(kinds).flatMap(([kind, [generate, run]]) =>
    Array.from({ length: count }, () => {
      const input = [pick(locales), ...generate()];
      try {
        return `${kind} ${toJson(input)} => ${toJson(run(...input))}`;
      } catch (error) {
        return `${kind} ${toJson(input)} => ${error.name}${/not (supported|included)/.test(error.message) ? " (refused)" : ""}`;
      }
    }),
  );
}

// Reads a locale's date patterns from Node by formatting known dates with each combination of options.
//
// ICU chooses the date and the time pattern independently and then joins them, except for a weekday with a time. The
// tables follow that, which keeps them to a few thousand entries.

import * as keys from "../runtime/keys.mjs";
import { combinations, createTable, digitsOf } from "./table.mjs";

/** Every field has one digit, which shows whether it is padded. */
const EXAMPLE = Date.UTC(2003, 1, 4, 5, 6, 7, 89);

/** @type {(length: number, time: (index: number) => number) => number[]} */
const series = (length, time) => Array.from({ length }, (_, index) => time(index));
const HOURS = series(24, (hour) => Date.UTC(2003, 1, 4, hour, 6, 7));

/**
 * The fields whose values are listed, with a time for each value. The last day period is noon.
 * @type {Record<string, number[]>}
 */
const LISTED = {
  era: [Date.UTC(-5, 1), EXAMPLE],
  month: series(12, (month) => Date.UTC(2003, month, 4)),
  weekday: series(7, (day) => Date.UTC(2003, 1, 2 + day)),
  hour: HOURS,
  dayPeriod: [...HOURS, Date.UTC(2003, 1, 4, 12)],
};

/** Positive and negative offsets with hours, minutes and seconds, after zero. */
const OFFSET_EXAMPLES = /** @type {const} */ ([
  ["UTC", 2003],
  ["Etc/GMT-3", 2003],
  ["Asia/Kolkata", 2003],
  ["Europe/Berlin", 1850],
  ["Etc/GMT+3", 2003],
  ["America/St_Johns", 2003],
  ["America/New_York", 1850],
]);

/** @type {(choices: Record<string, unknown[]>) => any[]} */
const optional = (choices) =>
  combinations(Object.fromEntries(Object.entries(choices).map(([name, values]) => [name, [undefined, ...values]])));

/** @type {(formatter: Intl.DateTimeFormat, time: number, type: string) => string} */
const readField = (formatter, time, type) =>
  formatter.formatToParts(time).find((part) => part.type === type)?.value ?? "";

/** @type {(locale: string, requestedCalendar?: string) => object} */
export function readDates(locale, requestedCalendar) {
  /** @type {(options: object) => Intl.DateTimeFormat} */
  const create = (options) =>
    new Intl.DateTimeFormat(locale, { timeZone: "UTC", calendar: requestedCalendar, ...options });
  const { locale: resolvedLocale, calendar, numberingSystem } = create({}).resolvedOptions();
  if (!keys.CALENDARS.includes(calendar)) return { ...readDates(locale, "gregory"), localCalendar: calendar };
  const digits = digitsOf(numberingSystem);
  const [fields, patterns, settings] = [createTable(), createTable(), createTable()];
  const longUtc = readField(create({ timeZoneName: "long" }), EXAMPLE, "timeZoneName");
  const known = new Map();

  /**
   * A few patterns have the year of the week by mistake, and formatToParts() aborts Node for those.
   * @type {(formatter: Intl.DateTimeFormat) => boolean}
   */
  const hasWeekYear = (formatter) => formatter.format(Date.UTC(2002, 11, 31)).includes(digits[0] + digits[3]);

  /**
   * Returns the pattern, which is empty if it is not supported, and its resolved options.
   * @type {(options: any) => [string, any]}
   */
  function read(options) {
    const formatter = create(options);
    if ((options.year || options.dateStyle) && hasWeekYear(formatter)) return ["", {}];
    const resolved = /** @type {any} */ (formatter.resolvedOptions());
    const parts = formatter.formatToParts(EXAMPLE);
    /** @type {(type: string, value: string) => unknown} */
    const describe = (type, value) => {
      if (type === "timeZoneName") return options.timeZoneName ? "" : value === longUtc ? "long" : "short";
      if (!LISTED[type]) return [...value].length;
      // Names that agree in the example may differ elsewhere, so only these two lists are reused.
      const key = ["hour", "dayPeriod"].includes(type) && [value, resolved.hourCycle, options.dayPeriod, type].join();
      if (known.has(key)) return known.get(key);
      const values = LISTED[type].map((time) => readField(formatter, time, type));
      if (key && !options.dayPeriod) known.set(key, values);
      return values;
    };
    const pattern = parts.map(({ type, value }) =>
      type === "literal" ? value : String.fromCharCode(keys.FIRST_FIELD + fields.add([type, describe(type, value)])),
    );
    for (const name of ["locale", "calendar", "numberingSystem", "timeZone"]) delete resolved[name];
    if (options.timeZoneName) delete resolved.timeZoneName;
    return [pattern.join(""), resolved];
  }

  /**
   * Stores one character for each resolved option, a space and the pattern. Objects would need far more memory.
   * @type {(entry: [string, object]) => number}
   */
  function addPattern([pattern, resolved]) {
    const options = Object.entries(resolved).filter(([, value]) => value !== undefined);
    return patterns.add(`${String.fromCharCode(...options.map((option) => settings.add(option) + 35))} ${pattern}`);
  }

  /** @type {Record<string, (number | null)[]>} */
  const tables = { styles: [], dates: [], datesWithTime: [], times: [] };
  for (const options of optional({ dateStyle: keys.STYLES, timeStyle: keys.STYLES, hourCycle: keys.HOUR_CYCLES })) {
    if (options.dateStyle || options.timeStyle) tables.styles[keys.styleKey(options)] = addPattern(read(options));
  }

  const time = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
  const [timePattern] = read(time);
  for (const options of optional(keys.DATE_FIELDS)) {
    const key = keys.dateKey(options);
    tables.dates[key] = addPattern(read(options));
    const [pattern, { weekday, era, year, month, day }] = read({ ...options, ...time });
    if (!pattern.includes(timePattern)) continue;
    const date = { weekday, era, year, month, day };
    tables.datesWithTime[key] = addPattern([pattern.replace(timePattern, keys.TIME_PLACEHOLDER), date]);
  }

  const { dayPeriod, ...clock } = keys.TIME_FIELDS;
  const common = { ...clock, hourCycle: keys.HOUR_CYCLES };
  const extras = { weekday: keys.DATE_FIELDS.weekday, fractionalSecondDigits: [3], timeZoneName: keys.ZONE_STYLES };
  for (const options of [...optional({ ...common, ...extras }), ...optional({ ...common, dayPeriod })]) {
    // Without minutes, ICU appends the remaining fields in a way that depends on the number of fractional digits.
    if (options.fractionalSecondDigits && options.hour && !options.minute) continue;
    if (!options.hour === !options.hourCycle) tables.times[keys.timeKey(options)] = addPattern(read(options));
  }
  // Alone, a zone name would bring the default date with it.
  const zonePattern = String.fromCharCode(keys.FIRST_FIELD + fields.add(["timeZoneName", ""]));
  for (const timeZoneName of keys.ZONE_STYLES) {
    tables.times[keys.timeKey({ timeZoneName })] = addPattern([zonePattern, {}]);
  }

  /** @type {(timeZoneName: string) => string[]} */
  const offsets = (timeZoneName) =>
    OFFSET_EXAMPLES.map(([timeZone, year]) => {
      const text = readField(create({ timeZone, timeZoneName }), Date.UTC(year, 1), "timeZoneName");
      return [...text].map((character) => (digits.includes(character) ? "0" : character)).join("");
    });
  /** @type {(hour12?: boolean) => unknown} */
  const hourCycle = (hour12) => create({ hour: "numeric", hour12 }).resolvedOptions().hourCycle;
  const english = new Intl.DateTimeFormat("en", { timeStyle: "short" });
  return {
    locale: resolvedLocale,
    calendar,
    numberingSystem,
    digits,
    hourCycles: { undefined: hourCycle(), true: hourCycle(true), false: hourCycle(false) },
    // Some versions of V8 replace U+202F in format(), but not in formatToParts().
    replacesNarrowSpace: !english.format(EXAMPLE).includes("\u202f"),
    // Some treat h11 as h12 and h24 as h23 unless the option `hour` is given.
    needsHourOption: new Date(0).toLocaleTimeString("en", { hourCycle: "h11", timeZone: "UTC" }).startsWith("12"),
    offsets: { short: offsets("shortOffset"), long: offsets("longOffset") },
    fields: fields.values,
    patterns: patterns.values,
    settings: settings.values,
    // One character for each entry: a space for none, or the pattern's index plus 35.
    ...Object.fromEntries(
      Object.entries(tables).map(([name, table]) => [
        name,
        Array.from(table, (index) => String.fromCharCode((index ?? -3) + 35)).join(""),
      ]),
    ),
  };
}

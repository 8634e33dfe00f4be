// Intl.DateTimeFormat and the toLocale methods of Date. The default time zone is UTC, as in the rest of the engine.

// @ts-expect-error: the build generates this module.
import tables from "sprag-data:dates";
// @ts-expect-error: the build generates this module.
import isoTables from "sprag-data:iso-dates";
// @ts-expect-error: the build generates this module.
import zoneNames from "sprag-data:zone-names";

import { define } from "./define.mjs";
import { install } from "./intl.mjs";
import * as keys from "./keys.mjs";
import {
  checkNumberingSystem,
  choice,
  findTable,
  howToInclude,
  integer,
  joinParts,
  localizeDigits,
  toOptions,
  withoutUndefined,
} from "./options.mjs";
import { refuseDate } from "./refuse-date.mjs";
import { refuse, warn } from "./refuse.mjs";
import { CYCLE, findZone, stateAt } from "./time-zones.mjs";

const API = "Intl.DateTimeFormat";
const FIELDS = Object.entries({
  ...keys.DATE_FIELDS,
  ...keys.TIME_FIELDS,
  timeZoneName: [...keys.ZONE_STYLES, "shortGeneric", "longGeneric"],
});
const OPTION_ORDER = [
  ...["hourCycle", "hour12", ...FIELDS.slice(0, -1).map(([name]) => name)],
  ...["fractionalSecondDigits", "timeZoneName", "dateStyle", "timeStyle"],
];
const DEFAULT_DATE = { year: "numeric", month: "numeric", day: "numeric" };
const DEFAULT_TIME = { hour: "numeric", minute: "numeric", second: "numeric" };

/** @typedef {"date" | "time" | "any"} Required */
/** @typedef {{ type: string, value: string }} Part */

/** @type {(fields: any) => boolean} */
const hasTime = (fields) =>
  Boolean(fields.dayPeriod || fields.hour || fields.minute || fields.second || fields.fractionalSecondDigits);

/**
 * Checks the options and adds the default fields.
 * @type {(options: any, required: Required, defaults: object) => any}
 */
function readFields(options, required, defaults) {
  /** @type {any} */
  const fields = {};
  for (const [name, values] of FIELDS)
    if (options[name] !== undefined) fields[name] = choice(API, options, name, values);
  if (options.fractionalSecondDigits !== undefined) {
    fields.fractionalSecondDigits = integer(options, "fractionalSecondDigits", 1, 3);
  }
  const dateStyle = choice(API, options, "dateStyle", keys.STYLES);
  const timeStyle = choice(API, options, "timeStyle", keys.STYLES);
  if (dateStyle || timeStyle) {
    const [field] = Object.keys(fields);
    if (field) throw new TypeError(`Can't set option ${field} when ${dateStyle ? "dateStyle" : "timeStyle"} is used`);
    if (required === "date" && timeStyle) throw new TypeError("Invalid option : timeStyle");
    if (required === "time" && dateStyle) throw new TypeError("Invalid option : dateStyle");
    return { dateStyle, timeStyle };
  }
  if (fields.timeZoneName?.endsWith("Generic")) {
    refuse(`${API}: timeZoneName "${fields.timeZoneName}" is not supported`, 'use "short", "long" or "longOffset"');
  }
  const hasDate = fields.weekday || fields.year || fields.month || fields.day;
  return (required !== "time" && hasDate) || (required !== "date" && hasTime(fields))
    ? fields
    : Object.assign(fields, defaults);
}

/**
 * Returns the pattern and the codes of the options that it resolves to, if the table has a pattern for these fields.
 * @type {(table: any, fields: any) => [string, string] | undefined}
 */
function findPattern(table, fields) {
  /** @type {(name: string, key: number) => [string, string] | undefined} */
  const find = (name, key) => {
    const entry = table.patterns[table[name].charCodeAt(key) - 35] ?? " ";
    const space = entry.indexOf(" ");
    return space + 1 === entry.length ? undefined : [entry.slice(space + 1), entry.slice(0, space)];
  };
  if (fields.dateStyle || fields.timeStyle) return find("styles", keys.styleKey(fields));
  if (!hasTime(fields) && !fields.timeZoneName) return find("dates", keys.dateKey(fields));
  const time = { ...fields, fractionalSecondDigits: fields.fractionalSecondDigits && 3 };
  if (!(fields.era || fields.year || fields.month || fields.day)) return find("times", keys.timeKey(time));
  const date = find("datesWithTime", keys.dateKey(fields));
  const clock = find("times", keys.timeKey({ ...time, weekday: undefined }));
  return date && clock && [date[0].replace(keys.TIME_PLACEHOLDER, clock[0]), date[1] + clock[1]];
}

/** @type {(table: any, style: string, offset: number) => string} */
function formatOffset(table, style, offset) {
  const total = Math.abs(offset);
  const values = [Math.floor(total / 3600), Math.floor(total / 60) % 60, total % 60];
  const example = total === 0 ? 0 : (values[2] ? 3 : values[1] ? 2 : 1) + (offset < 0 ? 3 : 0);
  /** @type {string} */
  const template = table.offsets[style.startsWith("long") ? "long" : "short"][example];
  // Some locales have no separator between hours and minutes.
  const text = template.replace(/00?/g, ({ length }) => String(values.shift()).padStart(length, "0"));
  return localizeDigits(text, table.digits);
}

class Formatter {
  pattern = "";
  settings = "";
  /** @type {Parameters<typeof refuseDate> | undefined} Creating a formatter can be a test, so only its use fails. */
  refusal;

  /** @param {unknown} locales @param {any} given @param {Required} required @param {object} defaults */
  constructor(locales, given, required, defaults) {
    const options = toOptions(given);
    const isIso = options.calendar === "iso8601" && isoTables.size > 0;
    const { table, missing } = findTable(API, isIso ? isoTables : tables, locales);
    this.table = table;
    if (missing) {
      this.refusal = [missing, `a date's locale ${missing} is not included in this handler`, howToInclude(missing)];
    }
    if (options.calendar !== undefined && !keys.CALENDARS.includes(String(options.calendar))) {
      refuse(`${API}: the ${options.calendar} calendar is not supported`, 'use the calendar "gregory"');
    }
    const calendar = String(options.calendar ?? table.localCalendar ?? table.calendar);
    if (calendar !== table.calendar) {
      const problem = `${API} has only the ${table.calendar} calendar for ${table.locale}, not ${calendar}`;
      // These two have the same days and years.
      if (keys.CALENDARS.includes(calendar)) warn(problem);
      else this.refusal ??= [table.locale, problem, 'Pass the option calendar: "gregory"'];
    }
    checkNumberingSystem(API, options, table);
    this.locales = locales;
    this.zone = findZone(options.timeZone === undefined ? "UTC" : String(options.timeZone));
    const hourCycle = choice(API, options, "hourCycle", keys.HOUR_CYCLES, table.hourCycles.undefined);
    this.fields = readFields(options, required, defaults);
    if (this.fields.hour || this.fields.timeStyle) {
      this.fields.hourCycle = options.hour12 === undefined ? hourCycle : table.hourCycles[`${Boolean(options.hour12)}`];
    }
    if (table.needsHourOption && this.fields.hour && options.hour === undefined) {
      this.fields.hourCycle = this.fields.hourCycle < "h2" ? "h12" : "h23";
    }
    const pattern = findPattern(table, this.fields);
    if (pattern) {
      [this.pattern, this.settings] = pattern;
      return;
    }
    const problem = `${API}: the options ${JSON.stringify(this.fields)} are not supported`;
    if (locales === undefined) refuse(problem, "use fewer fields in one call");
    const refusal = this.refusal ?? [table.locale, `${problem} in ${table.locale}`, "Use fewer fields in one call"];
    Object.assign(this, new Formatter(undefined, given, required, defaults), { refusal });
  }

  /** @type {(style: string, state: number, year: number) => string} */
  zoneName(style, state, year) {
    const { index, offsets } = this.zone;
    if (index !== undefined && !style.endsWith("Offset")) {
      if (year > 9999) refuse(`${API}: zone names after the year 9999 are not supported`, 'use "longOffset"');
      const { names, states } = findTable(API, zoneNames, this.locales).table;
      const name = names[states[index][state]][style === "long" ? 1 : 0];
      if (name) return name;
    }
    return formatOffset(this.table, style, offsets[state]);
  }

  /** @type {(type: string, form: any, local: Date, year: number, state: number) => string} */
  fieldText(type, form, local, year, state) {
    /** @type {(value: number, length: number) => string} */
    const number = (value, length) => localizeDigits(String(value).padStart(length, "0"), this.table.digits);
    switch (type) {
      case "era":
        return form[year > 0 ? 1 : 0];
      case "year":
        return form === 2 ? number((year > 0 ? year : 1 - year) % 100, 2) : number(year > 0 ? year : 1 - year, 1);
      case "month":
        return form[local.getUTCMonth()];
      case "day":
        return number(local.getUTCDate(), form);
      case "weekday":
        return form[local.getUTCDay()];
      case "dayPeriod": {
        const { minute, second, timeStyle } = this.fields;
        const showsMinutes = (minute || timeStyle) && local.getUTCMinutes() > 0;
        const showsSeconds = (second || (timeStyle && timeStyle !== "short")) && local.getUTCSeconds() > 0;
        return form[local.getUTCHours() === 12 && !showsMinutes && !showsSeconds ? 24 : local.getUTCHours()];
      }
      case "hour":
        return form[local.getUTCHours()];
      case "minute":
        return number(local.getUTCMinutes(), form);
      case "second":
        return number(local.getUTCSeconds(), form);
      case "fractionalSecond": {
        const length = this.fields.fractionalSecondDigits;
        return number(Math.floor(local.getUTCMilliseconds() / 10 ** (3 - length)), length);
      }
      case "timeZoneName":
        return this.zoneName(form || this.fields.timeZoneName, state, year);
      default:
        return refuse(`${API}: the field ${type} is not supported`, "use another locale or other options");
    }
  }

  /** @type {(date?: unknown) => Part[]} */
  parts(date = Date.now()) {
    const time = new Date(Number(date)).getTime();
    if (Number.isNaN(time)) throw new RangeError("Invalid time value");
    if (this.refusal) refuseDate(...this.refusal);
    const state = stateAt(this.zone, time);
    // The local time may lie just outside the range of Date.
    const cycles = Math.trunc(time / CYCLE);
    const local = new Date(time - cycles * CYCLE + this.zone.offsets[state] * 1000);
    const year = local.getUTCFullYear() + cycles * 400;
    /** @type {Part[]} */
    const parts = [];
    let literal = "";
    for (const character of this.pattern) {
      const field = this.table.fields[character.charCodeAt(0) - keys.FIRST_FIELD];
      if (!field) {
        literal += character;
        continue;
      }
      if (literal) parts.push({ type: "literal", value: literal });
      literal = "";
      parts.push({ type: field[0], value: this.fieldText(field[0], field[1], local, year, state) });
    }
    if (literal) parts.push({ type: "literal", value: literal });
    return parts;
  }

  /** @type {(date?: unknown) => string} */
  format(date) {
    const text = joinParts(this.parts(date));
    return this.table.replacesNarrowSpace ? text.replaceAll("\u202f", " ") : text;
  }
}

class DateTimeFormat {
  #formatter;
  /** @type {((date?: unknown) => string) | undefined} */
  #format;

  /** @param {unknown} [locales] @param {unknown} [options] */
  constructor(locales, options) {
    this.#formatter = new Formatter(locales, options, "any", DEFAULT_DATE);
  }

  get format() {
    return (this.#format ??= (date) => this.#formatter.format(date));
  }

  /** @param {unknown} [date] */
  formatToParts(date) {
    return this.#formatter.parts(date);
  }

  formatRange() {
    refuse(`${API}.formatRange is not supported`, "format both dates and join them");
  }

  formatRangeToParts() {
    refuse(`${API}.formatRangeToParts is not supported`, "call formatToParts for both dates");
  }

  resolvedOptions() {
    const { table, zone, fields, settings } = this.#formatter;
    const { timeZoneName, fractionalSecondDigits } = fields;
    const values = Object.fromEntries([...settings].map((code) => table.settings[code.charCodeAt(0) - 35]));
    Object.assign(values, withoutUndefined({ timeZoneName, fractionalSecondDigits }));
    const { locale, calendar, numberingSystem } = table;
    /** @type {Record<string, unknown>} */
    const resolved = { locale, calendar, numberingSystem, timeZone: zone.name };
    for (const name of OPTION_ORDER) if (values[name] !== undefined) resolved[name] = values[name];
    return resolved;
  }
}

install("DateTimeFormat", DateTimeFormat, tables);

/** @type {(required: Required, defaults: object) => (this: Date, locales?: unknown, options?: unknown) => string} */
const dateMethod = (required, defaults) =>
  function (locales, options) {
    const time = Date.prototype.getTime.call(this);
    return Number.isNaN(time) ? "Invalid Date" : new Formatter(locales, options, required, defaults).format(time);
  };

define(Date.prototype, {
  toLocaleString: dateMethod("any", { ...DEFAULT_DATE, ...DEFAULT_TIME }),
  toLocaleDateString: dateMethod("date", DEFAULT_DATE),
  toLocaleTimeString: dateMethod("time", DEFAULT_TIME),
});

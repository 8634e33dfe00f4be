// Reads the time that an operator types into a filter.

const SECOND = 1_000;
/** The units of the command line's durations. @type {[pattern: RegExp, milliseconds: number][]} */
const UNITS = [
  [/^(ms|msec|millis)$/, 1],
  [/^(s|secs?|seconds?)$/, SECOND],
  [/^(m|mins?|minutes?)$/, 60 * SECOND],
  [/^(h|hrs?|hours?)$/, 3_600 * SECOND],
  [/^(d|days?)$/, 86_400 * SECOND],
  [/^(w|wks?|weeks?)$/, 604_800 * SECOND],
];
const TERM = /(\d+(?:\.\d+)?) *([a-z]+) */gy;
const TIME_OF_DAY = /^\d\d?:\d\d(:\d\d)?$/;
const DATE_TIME = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d?):(\d\d(?::\d\d(?:\.\d+)?)?)(Z|[+-]\d\d:\d\d)?)?$/;
const FORMS =
  "Enter an age (15m, 1.5h, 1h30m, 2d, 1w), a time of today (9:30), or a date (2027-01-08, 2027-01-08 9:30).";

/** In milliseconds, or NaN. @param {string} text */
function parseAge(text) {
  const terms = [...text.matchAll(TERM)];
  if (terms.map(([term]) => term).join("") !== text) return NaN;
  /** @param {string} unit */
  const size = (unit) => UNITS.find(([pattern]) => pattern.test(unit))?.[1] ?? NaN;
  return terms.reduce((total, [, count, unit]) => total + Number(count) * size(unit), 0);
}

/** Without an offset, the time is local. @param {string} text */
function parseDate(text) {
  const today = new Date().toLocaleDateString("sv");
  const match = DATE_TIME.exec(TIME_OF_DAY.test(text) ? `${today} ${text}` : text);
  if (!match) return NaN;
  const [, day, hour = "0", rest = "00", offset = ""] = match;
  // `Date` would turn 31 February into a day in March.
  if (!new Date(day).toJSON()?.startsWith(day)) return NaN;
  return Date.parse(`${day}T${hour.padStart(2, "0")}:${rest}${offset}`);
}

/**
 * The time in RFC 3339, as the API takes it.
 * @param {string | undefined} text
 * @returns {string | undefined}
 */
export function moment(text) {
  if (!text) return undefined;
  const age = parseAge(text);
  const time = new Date(Number.isNaN(age) ? parseDate(text) : Date.now() - age);
  if (time.getUTCFullYear() > 0) return time.toISOString();
  throw Object.assign(new Error(FORMS), { title: `“${text}” is not a time` });
}

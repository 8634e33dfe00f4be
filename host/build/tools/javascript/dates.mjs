// Reads the dates that Node.js accepts and the engine does not: RFC 3339 in lower case, and a month without a day.
// Also moves the clocks forward while dropped timers are tried.

const { getTime, setTime } = Date.prototype;
const engineParse = Date.parse;

/** @type {(() => number) | undefined} Set while the clocks are shifted. */
let getShift;

/** @type {(text: string) => number} */
function parseOtherForms(text) {
  if (/^[+-]?\d+-\d\d-\d\dt/i.test(text)) return engineParse(text.toUpperCase());
  const [, year, month] = /^\s*([1-9]\d{3})[-/., ]+(0?[1-9]|1[0-2]|[a-z]{3,})\s*$/i.exec(text) ?? [];
  if (year) return engineParse(/\d/.test(month) ? `${year}/${month}/1` : `1 ${month} ${year}`);
  const [, name, laterYear] = /^\s*([a-z]{3,})[-/., ]+([1-9]\d{3})\s*$/i.exec(text) ?? [];
  return name ? engineParse(`1 ${name} ${laterYear}`) : NaN;
}

/** @param {unknown} value */
function parse(value) {
  const text = `${value}`;
  const time = engineParse(text);
  return Number.isNaN(time) ? parseOtherForms(text) : time;
}

const CorrectedDate = new Proxy(Date, {
  construct(target, values, subclass) {
    const date = Reflect.construct(target, values, subclass);
    if (typeof values[0] === "string" && values.length === 1 && Number.isNaN(getTime.call(date))) {
      setTime.call(date, parseOtherForms(values[0]));
    }
    if (getShift && values.length === 0) setTime.call(date, getTime.call(date) + getShift());
    return date;
  },
});

/**
 * Adds milliseconds to `new Date()`, `Date.now()` and `performance.now()`, until the returned function is called.
 * @type {(getMilliseconds: () => number) => () => void}
 */
export function shiftClocks(getMilliseconds) {
  getShift = getMilliseconds;
  const clocks = [Date, performance].map((owner) => ({ owner, now: owner.now }));
  for (const { owner, now } of clocks) Reflect.set(owner, "now", () => now.call(owner) + (getShift?.() ?? 0));
  return () => {
    getShift = undefined;
    for (const { owner, now } of clocks) Reflect.set(owner, "now", now);
  };
}

Object.assign(Date, { parse });
Object.assign(Date.prototype, { constructor: CorrectedDate });
Object.assign(globalThis, { Date: CorrectedDate });

// How the tables are indexed. The build writes them with these definitions, and the handler reads them.

const TEXT = ["narrow", "short", "long"];
const NUMERIC = ["2-digit", "numeric"];

export const DATE_FIELDS = { weekday: TEXT, era: TEXT, year: NUMERIC, month: [...NUMERIC, ...TEXT], day: NUMERIC };
export const TIME_FIELDS = { dayPeriod: TEXT, hour: NUMERIC, minute: NUMERIC, second: NUMERIC };
export const ZONE_STYLES = ["short", "long", "shortOffset", "longOffset"];
export const HOUR_CYCLES = ["h11", "h12", "h23", "h24"];
export const CALENDARS = ["gregory", "iso8601"];
export const STYLES = ["full", "long", "medium", "short"];

/** Transitions are listed up to this year. Every zone follows a fixed rule in the twelve years that end with it. */
export const LAST_YEAR = 2099;

/** A pattern is a text in which the character `FIRST_FIELD + n` stands for field `n`. */
export const FIRST_FIELD = 0xe001;
/** The place of the time in a date pattern. */
export const TIME_PLACEHOLDER = "\ue000";

/** @type {(choices: Record<string, unknown[]>) => (options: any) => number} */
function indexer(choices) {
  const entries = Object.entries(choices);
  return (options) => {
    let index = 0;
    for (const [name, values] of entries) index = index * (values.length + 1) + values.indexOf(options[name]) + 1;
    return index;
  };
}

export const dateKey = indexer(DATE_FIELDS);
export const styleKey = indexer({ dateStyle: STYLES, timeStyle: STYLES, hourCycle: HOUR_CYCLES });
export const timeKey = indexer({
  dayPeriod: TEXT,
  weekday: TEXT,
  fractionalSecondDigits: [3],
  timeZoneName: ZONE_STYLES,
  hourCycle: HOUR_CYCLES,
  hour: NUMERIC,
  minute: NUMERIC,
  second: NUMERIC,
});

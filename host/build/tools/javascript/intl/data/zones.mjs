// Reads the time zone database from Node, which has no API that lists transitions, by searching for them.

import { createRequire } from "node:module";

import { LAST_YEAR } from "../runtime/keys.mjs";
import { createTable } from "./table.mjs";

const DAY = 86400;
/** Shorter than the shortest period between two transitions, which is one hour less than a week. */
const STEP = 6 * DAY;
/** ICU accepts these in addition to the IANA names. */
const JAVA_NAMES =
  "ACT AET AGT ART AST BET BST CAT CNT CST CTT EAT ECT IET IST JST MIT NET NST PLT PNT PRT PST SST VST";

/** @type {(year: number) => number} */
const startOf = (year) => Date.UTC(year, 0) / 1000;

/** @type {(timeZone: string, timeZoneName: "long" | "longOffset") => (seconds: number) => string} */
function nameReader(timeZone, timeZoneName) {
  const { format } = new Intl.DateTimeFormat("en-US", { timeZone, timeZoneName, second: "numeric" });
  return (seconds) => {
    const text = format(seconds * 1000);
    return text.slice(text.indexOf(" ") + 1);
  };
}

/**
 * The seconds at which the result of `read` changes.
 * @type {(read: (seconds: number) => string, start: number, end: number, step: number) => number[]}
 */
function findChanges(read, start, end, step) {
  const changes = [];
  for (let low = start, value = read(low); low < end;) {
    let high = Math.min(low + step, end);
    if (read(high) !== value) {
      while (high - low > 1) {
        const middle = Math.floor((low + high) / 2);
        if (read(middle) === value) low = middle;
        else high = middle;
      }
      changes.push(high);
      value = read(high);
    }
    low = high;
  }
  return changes;
}

/** @type {(text: string) => number} */
function parseOffset(text) {
  const [hours = 0, minutes = 0, seconds = 0] = (text.match(/\d+/g) ?? []).map(Number);
  return (text.includes("+") ? 1 : -1) * (hours * 3600 + minutes * 60 + seconds);
}

/**
 * A state is an offset with a name. Each character of `path` selects a step: the seconds until the next transition,
 * and the state after it. `examples` has one time for each state.
 * @type {(zone: string) => { offsets: number[], examples: number[], steps: number[][], path: string }}
 */
function readZone(zone) {
  const [offset, name] = [nameReader(zone, "longOffset"), nameReader(zone, "long")];
  // No zone returned to an earlier offset before 1916. Names start in 1970, except that British Summer Time
  // became standard time in 1968.
  const times = [
    ...findChanges(offset, startOf(1800), startOf(1915), 365 * DAY),
    ...findChanges(offset, startOf(1915), startOf(2038), STEP),
  ];
  if (times.some((time) => time > startOf(2036)))
    times.push(...findChanges(offset, startOf(2038), startOf(LAST_YEAR + 1), STEP));
  // A name can change without the offset, also days after a transition, so each period is searched on its own.
  const bounds = [
    startOf(1968),
    ...times.filter((time) => time > startOf(1968) && time < startOf(2038)),
    startOf(2038),
  ];
  const renamings = bounds.slice(1).flatMap((end, index) => findChanges(name, bounds[index], end - 1, 60 * DAY));
  const [states, steps] = [createTable(), createTable()];
  /** @type {number[]} */
  const examples = [];
  let previous = 0;
  const starts = [startOf(1800), ...new Set([...times, ...renamings].sort((a, b) => a - b))];
  const path = starts.map((time) => {
    const state = states.add([parseOffset(offset(time)), name(time)]);
    examples[state] = time;
    const step = steps.add([time - previous, state]);
    previous = time;
    return String.fromCharCode(step + 35);
  });
  return { offsets: states.values.map(([seconds]) => seconds), examples, steps: steps.values, path: path.join("") };
}

/** @type {(timeZone: string) => string | undefined} */
function canonicalize(timeZone) {
  try {
    return new Intl.DateTimeFormat("en", { timeZone }).resolvedOptions().timeZone;
  } catch (error) {
    if (error instanceof RangeError) return undefined;
    throw error;
  }
}

/** @type {(all: boolean) => { names: Record<string, string>, zones: Record<string, any>, acceptsOffsets: boolean }} */
export function readZones(all) {
  const known = Object.values(createRequire(import.meta.url)("cldr-bcp47/bcp47/timezone.json").keyword.u.tz);
  const aliases = known.flatMap((zone) => zone._alias?.split(" ") ?? []);
  const candidates = all ? [...Intl.supportedValuesOf("timeZone"), ...aliases, ...JAVA_NAMES.split(" ")] : ["UTC"];
  const names = Object.fromEntries(
    candidates.map((name) => [name.toLowerCase(), canonicalize(name)]).filter(([, canonical]) => canonical),
  );
  const zones = Object.fromEntries([...new Set(Object.values(names))].map((zone) => [zone, readZone(zone)]));
  return { names, zones, acceptsOffsets: canonicalize("+01:00") !== undefined };
}

/**
 * For each state of each zone, an index into `names`: the short and the long name, empty where it is only the offset.
 * @type {(locale: string, zones: Record<string, { examples: number[] }>) => object}
 */
export function readZoneNames(locale, zones) {
  const names = createTable();
  const states = Object.entries(zones).map(([timeZone, { examples }]) => {
    const [short, long, shortOffset, longOffset] = /** @type {const} */ ([
      "short",
      "long",
      "shortOffset",
      "longOffset",
    ]).map((timeZoneName) => {
      const formatter = new Intl.DateTimeFormat(locale, { timeZone, timeZoneName });
      return examples.map((time) => formatter.formatToParts(time * 1000).find((p) => p.type === "timeZoneName")?.value);
    });
    return examples.map((_, i) =>
      names.add([short[i] === shortOffset[i] ? "" : short[i], long[i] === longOffset[i] ? "" : long[i]]),
    );
  });
  return { names: names.values, states };
}

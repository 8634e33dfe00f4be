// Combines the host's time zone rules with the zone names of Node's ICU, whose own rules may be older or newer.

import { createRequire } from "node:module";

import { createTable } from "./table.mjs";

const require = createRequire(import.meta.url);

const DAY = 86400;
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

/** @typedef {[start: number, offset: number]} Period In seconds. */
/** @typedef {{ start: number, offset: number, name?: string }} NamedPeriod */

/**
 * Splits the periods where the name changes. A period has no name if Node has another offset in it, because its name
 * would stand for that offset.
 * @type {(zone: string, periods: Period[]) => NamedPeriod[]}
 */
function addNames(zone, periods) {
  const readOffset = nameReader(zone, "longOffset");
  const readName = nameReader(zone, "long");
  return periods.flatMap(([start, offset], index) => {
    // Names start in 1970, except that British Summer Time became standard time in 1968.
    const end = Math.min(periods[index + 1]?.[0] ?? Infinity, startOf(2038));
    const starts = [start, ...findChanges(readName, Math.max(start, startOf(1968)), end - 1, 60 * DAY)];
    if (starts.some((time) => parseOffset(readOffset(time)) !== offset)) return [{ start, offset }];
    return starts.map((time) => ({ start: time, offset, name: readName(time) }));
  });
}

/**
 * A state is an offset with a name. Each character of `path` selects a step: the seconds until the next transition,
 * and the state after it. `examples` has one time for each state that has a name.
 * @type {(zone: string, periods: Period[]) =>
 *   { name: string, offsets: number[], examples: (number | null)[], steps: number[][], path: string }}
 */
function encodeZone(zone, periods) {
  /** @type {NamedPeriod[]} */
  const named = canonicalize(zone) ? addNames(zone, periods) : periods.map(([start, offset]) => ({ start, offset }));
  const states = createTable();
  const steps = createTable();
  /** @type {(number | null)[]} */
  const examples = [];
  const path = named.map(({ start, offset, name }, index) => {
    const state = states.add([offset, name]);
    examples[state] = name === undefined ? null : start;
    return String.fromCharCode(steps.add([start - (named[index - 1]?.start ?? 0), state]) + 35);
  });
  const offsets = states.values.map(([seconds]) => seconds);
  return { name: zone, offsets, examples, steps: steps.values, path: path.join("") };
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

/**
 * `names` has an index into `zones` for each name in lower case.
 * @type {(all: boolean) => { names: Record<string, number>, zones: object[], acceptsOffsets: boolean }}
 */
export function readZones(all) {
  /** @type {{ zones: Record<string, number>, rules: Period[][] }} The host writes this file (time_zones.rs). */
  const host = require("./time-zones.json");
  const known = Object.values(require("cldr-bcp47/bcp47/timezone.json").keyword.u.tz);
  const aliases = known.flatMap((zone) => zone._alias?.split(" ") ?? []);
  const candidates = all ? new Set([...Object.keys(host.zones), ...aliases, ...JAVA_NAMES.split(" ")]) : ["UTC"];
  const distinct = createTable();
  /** @type {Record<string, number>} */
  const names = {};
  for (const name of candidates) {
    const canonical = canonicalize(name) ?? name;
    const rules = host.zones[name] ?? host.zones[canonical];
    if (rules !== undefined) names[name.toLowerCase()] = distinct.add([canonical, rules]);
  }
  const zones = distinct.values.map(([name, rules]) => encodeZone(name, host.rules[rules]));
  return { names, zones, acceptsOffsets: canonicalize("+01:00") !== undefined };
}

/**
 * For each state of each zone, an index into `names`: the short and the long name, empty where it is only the offset.
 * @type {(locale: string, zones: { name: string, examples: (number | null)[] }[]) => object}
 */
export function readZoneNames(locale, zones) {
  const names = createTable();
  const states = zones.map(({ name: timeZone, examples }) => {
    // Node may not know this zone.
    if (examples.every((time) => time === null)) return examples.map(() => names.add(["", ""]));
    const [short, long, shortOffset, longOffset] = /** @type {const} */ ([
      "short",
      "long",
      "shortOffset",
      "longOffset",
    ]).map((timeZoneName) => {
      const formatter = new Intl.DateTimeFormat(locale, { timeZone, timeZoneName });
      return examples.map((time) =>
        time === null ? "" : formatter.formatToParts(time * 1000).find((p) => p.type === "timeZoneName")?.value,
      );
    });
    return examples.map((_, i) =>
      names.add([short[i] === shortOffset[i] ? "" : short[i], long[i] === longOffset[i] ? "" : long[i]]),
    );
  });
  return { names: names.values, states };
}

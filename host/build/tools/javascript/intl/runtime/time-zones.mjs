// @ts-expect-error: the build generates this module.
import data from "sprag-data:zones";

import { memoize } from "./define.mjs";
import { LAST_YEAR } from "./keys.mjs";
import { refuse } from "./refuse.mjs";

/** @typedef {{ name: string, index?: number, offsets: number[], starts: number[], states: number[] }} Zone */

const END_OF_TABLE = Date.UTC(LAST_YEAR + 1, 0);
/** The Gregorian calendar repeats after 400 years. */
export const CYCLE = Date.UTC(2400, 0) - Date.UTC(2000, 0);

const decode = memoize((key) => {
  const { name, offsets, steps, path } = data.zones[data.names[key]];
  /** @type {Zone} */
  const zone = { name, index: data.names[key], offsets, starts: [], states: [] };
  for (let index = 0, time = 0; index < path.length; index++) {
    const step = steps[path.charCodeAt(index) - 35];
    zone.starts[index] = time += step[0] * 1000;
    zone.states[index] = step[1];
  }
  return zone;
});

/** @type {(name: string) => Zone} */
export function findZone(name) {
  const key = name.toLowerCase();
  if (Object.hasOwn(data.names, key)) return decode(key);
  const [, sign, hours, minutes = "00"] = /^([+-])([01]\d|2[0-3])(?::?([0-5]\d))?$/.exec(name) ?? [];
  if (sign && data.acceptsOffsets) {
    const offset = Number(`${sign}1`) * (Number(hours) * 3600 + Number(minutes) * 60);
    return { name: `${offset < 0 ? "-" : "+"}${hours}:${minutes}`, offsets: [offset], starts: [0], states: [0] };
  }
  if (!data.isComplete) refuse("time zones are not included in this handler", "name the option timeZone in its code");
  throw new RangeError(`Invalid time zone specified: ${name}`);
}

/**
 * The same day in a year of the table that has the same weekdays, and therefore the same transitions.
 * @type {(time: number) => number}
 */
function equivalentTime(time) {
  const date = new Date(END_OF_TABLE + ((time - END_OF_TABLE) % CYCLE));
  const march = new Date(Date.UTC(date.getUTCFullYear(), 2));
  let year = LAST_YEAR;
  while (new Date(Date.UTC(year, 2)).getUTCDay() !== march.getUTCDay()) year--;
  return date.getTime() - march.getTime() + Date.UTC(year, 2);
}

/**
 * An index into the zone's offsets and names.
 * @type {(zone: Zone, time: number) => number}
 */
export function stateAt({ starts, states }, time) {
  if (time >= END_OF_TABLE) time = equivalentTime(time);
  let low = 0;
  for (let high = starts.length; high - low > 1;) {
    const middle = (low + high) >> 1;
    if (starts[middle] <= time) low = middle;
    else high = middle;
  }
  return states[low];
}

// Charts: bars by the minute, stretched to the place they have; their words are HTML, so that they are read on any screen and aloud.

import { address, clock, h, number, plural, svg } from "./dom.js";

const SERIES = ["completed", "parked", "failed"];
const QUARTER = 15;
const sum = (values) => values.reduce((total, value) => total + value, 0);

// A round number not far above `n`.
function ceiling(n) {
  const size = 10 ** Math.floor(Math.log10(Math.max(n, 1)));
  return [1, 1.5, 2, 3, 5, 7.5, 10].map((step) => step * size).find((top) => top >= n && Number.isInteger(top)) ?? n;
}

// `minutes` have a number for each of SERIES. `around(minute, parts)` is what a bar's parts stand in.
function bars(minutes, top, words, around) {
  const drawn = minutes.map((minute, n) => {
    let foot = 100;
    const parts = SERIES.filter((name) => minute[name] > 0).map((name) => {
      // What happened once is still seen.
      const height = Math.max(3, (minute[name] / top) * 100);
      foot -= height;
      return svg("rect", { class: name, x: n + 0.1, y: foot, width: 0.8, height });
    });
    return around ? around(minute, n, parts) : parts;
  });
  return svg("svg", { viewBox: `0 0 ${minutes.length} 100`, preserveAspectRatio: "none", role: "img", "aria-label": words }, drawn.flat());
}

const most = (minutes) => ceiling(Math.max(1, ...minutes.map((minute) => sum(SERIES.map((name) => minute[name] ?? 0)))));

// The last hour of the host. A bar leads to the events of its minute. `loads`: when which handler was loaded, since that often explains the rest.
export function rates(minutes, loads) {
  const total = (name) => sum(minutes.map((minute) => minute[name] ?? 0));
  const top = most(minutes);
  const words = `In the last ${minutes.length} minutes: ${number(total("completed"))} completed, ${number(total("failed"))} failed, `
    + `${number(total("parked"))} parked, ${plural(total("duplicates"), "duplicate")}. The busiest minute had up to ${number(top)}.`;
  const from = (minute) => new Date(minute.at).getTime();
  const around = (minute, n, parts) => svg("a", { href: address("events", { since: minute.at, until: new Date(from(minute) + 60_000).toISOString() }), tabindex: -1 },
    svg("title", {}, `${clock(minute.at)}: ${SERIES.map((name) => `${number(minute[name])} ${name}`).join(", ")}`),
    svg("rect", { class: "hit", x: n, y: 0, width: 1, height: 100 }), parts);
  const flags = new Map();
  for (const { name, loaded_at: at } of loads) {
    const n = Math.floor((new Date(at) - from(minutes[0])) / 60_000);
    if (at && n >= 0 && n < minutes.length) flags.set(n, [...(flags.get(n) ?? []), name]);
  }
  // Words beside each other would overlap: they go a line down.
  const lines = new Map();
  [...flags.keys()].sort((a, b) => a - b).forEach((n, i, all) => lines.set(n, n - all[i - 1] < QUARTER ? (lines.get(all[i - 1]) + 1) % 4 : 0));
  return h("figure", { class: "chart" },
    h("div", { class: "plot" },
      h("span", { class: "top", "aria-hidden": "true" }, number(top)), bars(minutes, top, words, around),
      [...flags].map(([n, names]) => h("span", { class: n > minutes.length / 2 ? "flag left" : "flag", style: { left: `${((n + 0.5) / minutes.length) * 100}%` } },
        h("span", { title: names.join(", "), style: { top: `${lines.get(n) * 1.3}em` } }, names.length > 1 ? `${names.length} handlers loaded` : `${names[0]} loaded`)))),
    h("div", { class: "hours", "aria-hidden": "true" }, minutes.filter((_, n) => n % QUARTER === 0).map((minute) => h("span", {}, clock(minute.at)))),
    h("figcaption", {}, SERIES.map((name) => h("span", { class: `key ${name}` }, `${name} ${number(total(name))}`))));
}

// The same for one endpoint, small: `line` has a list for each of SERIES, which is shorter than an hour after a start.
export function spark(line) {
  const minutes = Array.from({ length: 60 }, (_, n) => Object.fromEntries(SERIES.map((name) => [name, line[name].at(n - 60) ?? 0])));
  const words = SERIES.map((name) => `${number(sum(line[name]))} ${name}`).join(", ");
  const period = `In the last ${plural(line.completed.length, "minute")}`;
  return h("span", { class: "spark", title: `${period}: ${words}` }, bars(minutes, most(minutes), `${period}: ${words}`));
}

// When something began and ended, on an axis that all lines of a table share.
export function span(from, to, [first, last]) {
  const at = (time) => ((new Date(time) - first) / Math.max(last - first, 1)) * 100;
  const [left, right] = [at(from), at(to)];
  return svg("svg", { class: "span", viewBox: "0 0 100 10", preserveAspectRatio: "none", "aria-hidden": "true" },
    svg("rect", { class: "axis", x: 0, y: 4.5, width: 100, height: 1 }),
    svg("rect", { class: "failed", x: Math.min(left, 98), y: 1, width: Math.max(right - left, 2), height: 8 }));
}

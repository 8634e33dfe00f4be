// Filters of a listing. They stand in the address, so that a view can be kept as a bookmark, or sent to somebody.

import { get } from "./api.js";
import { address, button, h } from "./dom.js";

const UNITS = { s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

// `1h` is an hour before now, `14:30` is today's. What is no time at all goes to the host as it is, which says so.
export function moment(text) {
  const [, count, unit] = /^(\d+)\s*([smhd])$/.exec(text ?? "") ?? [];
  if (unit) return new Date(Date.now() - Number(count) * UNITS[unit]).toISOString();
  // Without a day it is today, without an hour the day's first.
  const whole = /^\d\d?:\d\d/.test(text) ? `${new Date().toDateString()} ${text}` : /^\d{4}-\d\d-\d\d$/.test(text) ? `${text} 00:00` : text;
  const at = new Date(/:\d\d/.test(whole) ? whole : NaN);
  return Number.isNaN(at.getTime()) ? text : at.toISOString();
}

// The query of an address as the host takes it.
export const asked = (query) => ({ ...query, since: moment(query.since), until: moment(query.until) });

// Fields that several pages have.
export const FIELD = {
  endpoint: { name: "endpoint", label: "Endpoint", choices: () => get("endpoints").then(({ items }) => items.map((it) => it.endpoint)) },
  session: { name: "session", label: "Session" },
  type: { name: "type", label: "Type" },
  entity: { name: "entity", label: "Queue" },
  since: { name: "since", label: "Since", hint: "1h, 9:30", suggestions: ["15m", "1h", "24h", "7d"] },
  until: { name: "until", label: "Until", hint: "1h, 9:30", suggestions: ["15m", "1h", "24h", "7d"] },
};
// Most listings have these.
export const TIMES = [FIELD.since, FIELD.until];
// What a link may filter by although there is no field for it.
const OTHERS = { group: "one group of failures", digest: "version", blocked: "only blocked", session: "session", endpoint: "endpoint", id: "id" };

const option = ([value, title], now) => h("option", { value, selected: value === now }, title);

function control({ name, hint, choices, suggestions }, now) {
  const id = `f-${name}`;
  if (!choices) {
    return [h("input", { id, name, value: now, placeholder: hint, list: suggestions && `${id}-list`, spellcheck: "false", autocomplete: "off" }),
      suggestions && h("datalist", { id: `${id}-list` }, suggestions.map((value) => h("option", { value })))];
  }
  if (Array.isArray(choices)) return h("select", { id, name }, [["", "any"], ...choices].map((choice) => option(choice, now)));
  // What the host has to be asked for comes when it comes; until then there is what was chosen.
  const select = h("select", { id, name }, [["", "any"], ...(now ? [[now, now]] : [])].map((choice) => option(choice, now)));
  choices().then((names) => select.append(...names.filter((it) => it !== now).map((it) => option([it, it], now))), () => { /* the page itself says what is wrong */ });
  return select;
}

// `fields`: `name`, `label`, and `choices` where there is only so much to choose from.
export function filters(page, query, fields) {
  const go = (changes = {}) => {
    const values = [...new FormData(form)].map(([name, value]) => [name, value.trim()]);
    location.hash = address(page, { ...query, ...Object.fromEntries(values), ...changes });
  };
  const others = Object.entries(query).filter(([name, value]) => value && !fields.some((field) => field.name === name));
  const form = h("form", {
    class: "filters", role: "search", "aria-label": "Filters",
    onsubmit: (event) => { event.preventDefault(); go(); }, onchange: () => go(),
  },
  fields.map((field) => h("div", { class: "field" }, h("label", { for: `f-${field.name}` }, field.label), control(field, query[field.name] ?? ""))),
  others.map(([name, value]) => {
    const words = ["group", "blocked"].includes(name) ? OTHERS[name] : `${OTHERS[name] ?? name} ${value.replace(/^sha256:/, "").slice(0, 16)}`;
    return button(`${words} ×`, () => go({ [name]: "" }), { class: "chip", "aria-label": `Remove filter: ${words}`, title: value });
  }),
  Object.values(query).some(Boolean) && button("Clear", () => { location.hash = address(page); }));
  // A phone shows its list first, and the filters when they are asked for.
  const used = Object.values(query).filter(Boolean).length;
  return h("details", { class: "filtered", open: innerWidth >= 800 }, h("summary", {}, used ? `Filters (${used})` : "Filters"), form);
}

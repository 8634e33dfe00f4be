// Filters of a listing. They stand in the address, so that a view can be kept as a bookmark, or sent to somebody.

import { get } from "./api.js";
import { address, button, h } from "./dom.js";
import { moment } from "./times.js";

// The filter in the address. It changes as soon as a field does, even before the page shows the new list.
export const currentQuery = () => Object.fromEntries(new URLSearchParams(location.hash.split(/\?(.*)/s)[1] ?? ""));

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

/**
 * Names the filter that an action applies.
 * @param {Record<string, string | undefined>} filter
 */
export function filterLine(filter) {
  const terms = Object.entries(filter).filter(([, value]) => value).map(([name, value], index) => [index > 0 && ", ", `${name.replace("_", " ")} `, h("b", {}, value)]);
  return h("p", { class: "break" }, "Filter: ", terms.length ? terms : "none");
}

// Leaving a field by a click changes the filter when the mouse button goes down. The page is replaced only after that
// click, which would otherwise lose its target.
let isPressed = false;
addEventListener("mousedown", ({ target }) => { isPressed = !target.closest?.("select"); }, true);
for (const name of ["mouseup", "dragend", "contextmenu"]) addEventListener(name, () => { isPressed = false; showFilter(); }, true);

let isStale = false;
function showFilter() {
  if (!isStale || isPressed) return;
  isStale = false;
  setTimeout(() => dispatchEvent(new Event("sprag-filtered")));
}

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
  const shownAt = location.hash;
  const go = (changes = {}) => {
    const values = [...new FormData(form)].map(([name, value]) => [name, value.trim()]);
    const next = address(page, { ...query, ...Object.fromEntries(values), ...changes });
    // A field that is removed with its page also reports its change.
    if (next === location.hash || document.querySelector("main").dataset.route !== shownAt) return;
    history.pushState(null, "", next);
    isStale = true;
    showFilter();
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

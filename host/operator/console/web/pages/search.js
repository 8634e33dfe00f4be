// Finds a session, and events by session, correlation id, type or event id.

import { find, get } from "../api.js";
import { button, empty, h, heading, link, longName, number, plural, problem, redraw, sessionAddress } from "../dom.js";
import { eventTable } from "./events.js";

/** @import { SessionWait } from "../waits.js" */
/** @typedef {{ event_id: string, endpoint: string, updated_at: string }} FoundEvent */
/** @typedef {{ filter: string, label: string, items: FoundEvent[], next: string | null }} Result */

const LIMIT = 25;
const FILTERS = {
  session: "Events of the session",
  correlation: "Correlation id",
  type: "Type",
  id: "Event id begins with",
};

/** A short page with a cursor: the host stopped scanning, and older events may match. @param {Result} result */
const stoppedEarly = ({ items, next }) => next !== null && items.length < LIMIT;

/**
 * The types that handlers claim, that endpoints have received recently, or that have failed.
 * @returns {Promise<string[]>}
 */
async function knownTypes() {
  /** @type {[{ items: { event_types: string[] }[] }, { endpoints: { receives: string[] }[] }, any]} */
  const [handlers, map, groups] = await Promise.all([get("handlers"), get("map"), get("groups")]);
  const types = [
    ...handlers.items.flatMap((it) => it.event_types),
    ...map.endpoints.flatMap((it) => it.receives),
    ...groups.items.map((/** @type {{ event_type: string }} */ group) => group.event_type),
  ];
  return [...new Set(types)].filter((type) => type !== "*").sort();
}

/** @param {Result[]} results */
function mergeEvents(results) {
  const all = results.flatMap((result) => result.items);
  const unique = new Map(all.map((event) => [JSON.stringify([event.endpoint, event.event_id]), event]));
  return [...unique.values()].sort((left, right) => Date.parse(right.updated_at) - Date.parse(left.updated_at));
}

/**
 * @param {string} text
 * @param {Result[]} results
 * @param {string[]} types
 * @param {SessionWait[] | undefined} waits The waits of the session with this id, if there is one.
 */
function matchList(text, results, types, waits) {
  /** @param {string} label @param {...unknown} content */
  const match = (label, ...content) => h("li", {}, h("span", { class: "hint" }, `${label} `), content);
  const sessionPage = h("a", { href: sessionAddress(text) }, h("b", {}, longName(text)));
  const matches = [
    waits && match("Session", sessionPage, `: ${waits.find((wait) => wait.is_awaited)?.text ?? "idle"}`),
    ...results
      .filter(({ items }) => items.length > 0)
      .map(({ filter, label, items, next }) => {
        const count = next ? `at least ${number(items.length)}` : plural(items.length, "event");
        return match(label, link("events", { [filter]: text }, longName(text)), ` (${count})`);
      }),
    ...types.map((type) => match("Type", link("events", { type }, longName(type)))),
  ].filter(Boolean);
  return matches.length > 0 && h("ul", { class: "matches", "aria-label": "Matches" }, matches);
}

/**
 * @param {HTMLElement} main
 * @param {{ query: Record<string, string> }} route
 * @param {{ refresh: (() => Promise<void>) | null, again: () => Promise<void>, over: boolean }} life
 */
export function search(main, { query: { q: text = "" } }, life) {
  const content = h("div", { class: "stack" });
  const about = "Finds a whole session or correlation id, the start of an event id, or any part of a type.";
  main.append(heading(text ? `Search: ${text}` : "Search", about), content);
  if (!text) {
    content.append(empty("Nothing to search for", "Press / and type a session, a correlation id, a type or an id."));
    return;
  }
  /** @type {Result[]} */
  let results = [];
  /** @type {string[] | undefined} */
  let types;
  /** @type {SessionWait[] | undefined} */
  let waits;
  let hasSearchedOlder = false;
  let shown = "";

  /**
   * @param {Result} result
   * @returns {Promise<Result>}
   */
  const nextPage = async (result) => {
    const page = await get("events", { [result.filter]: text, limit: LIMIT, after: result.next });
    return { ...result, items: [...result.items, ...page.items], next: page.next };
  };
  const searchOlder = async () => {
    older.disabled = true;
    hasSearchedOlder = true;
    try {
      results = await Promise.all(results.map((result) => (stoppedEarly(result) ? nextPage(result) : result)));
      draw();
    } catch (error) {
      shown = "";
      content.append(problem(error));
    } finally {
      older.disabled = false;
    }
  };
  const older = button("Search older events", searchOlder);

  function draw() {
    const data = JSON.stringify([results, types, waits]);
    if (life.over || data === shown) return;
    shown = data;
    const events = mergeEvents(results);
    const hasExactType = results.some(({ filter, items }) => filter === "type" && items.length > 0);
    const similar = (types ?? []).filter(
      (type) => type.toLowerCase().includes(text.toLowerCase()) && !(hasExactType && type === text),
    );
    const advice = "A message appears here once an endpoint has received it, and until its history is purged.";
    const nothing = results.some(stoppedEarly) ? "No match among recent events" : "Nothing found";
    redraw(
      content,
      matchList(text, results, similar, waits) || empty(types ? nothing : "Searching…", advice),
      results.some(stoppedEarly) && h("div", { class: "tools" }, older, "Older events may also match."),
      events.length > 0 && eventTable(events),
    );
  }

  life.refresh = async () => {
    // A refresh would discard the older matches.
    if (hasSearchedOlder) return;
    const firstPages = Object.entries(FILTERS).map(([filter, label]) =>
      nextPage({ filter, label, items: [], next: null }),
    );
    const [session, ...pages] = await Promise.all([find("sessions/detail", { session: text }), ...firstPages]);
    if (hasSearchedOlder) return;
    results = pages;
    waits = session?.waiting;
    draw();
    types ??= await knownTypes();
    draw();
  };
}

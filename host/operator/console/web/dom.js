// Elements and texts. What comes from messages becomes a text node here and nothing else: no module of the console parses HTML.

import { isShort, shortId, shortSession, splitNamespace, words } from "./names.js";

const SVG = "http://www.w3.org/2000/svg";

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "class") element.setAttribute("class", value);
    else if (name === "value") element.value = value;
    else if (name === "style") Object.assign(element.style, value);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const child of children.flat(3)) {
    if (child === undefined || child === null || child === false) continue;
    element.append(child instanceof Node ? child : String(child));
  }
  return element;
}

export const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);

const name = (element) => `${element.tagName} ${element.getAttribute("aria-label") ?? element.getAttribute("href") ?? element.textContent}`;

// New content for a place. Who was at something in it with the keyboard is at the same thing afterwards, or at what stands for it now.
export function redraw(place, ...content) {
  const at = place.contains(document.activeElement) ? document.activeElement : null;
  const was = at && name(at);
  const controls = () => [...place.querySelectorAll("a, button, summary, [tabindex]")];
  const position = at && controls().indexOf(at);
  const children = content.flat(2).filter(Boolean).map((child) => (child instanceof Node ? child : new Text(child)));
  // An element that stays is not detached, because that would reset its scroll position.
  for (const child of [...place.childNodes]) if (!children.includes(child)) child.remove();
  children.forEach((child, index) => {
    if (place.childNodes[index] !== child) place.insertBefore(child, place.childNodes[index] ?? null);
  });
  if (!at) return;
  const now = controls();
  const successor = now.find((it) => name(it) === was) ?? now[position] ?? now.at(-1) ?? document.querySelector("main h1");
  (at.isConnected ? at : successor)?.focus({ preventScroll: true });
}

// Parts that are made anew only when what they show has changed: what somebody has opened or marked in one stays.
export function parts() {
  const made = new Map();
  return (name, data, make) => {
    const shows = JSON.stringify(data);
    if (made.get(name)?.shows !== shows) made.set(name, { shows, element: make() });
    return made.get(name).element;
  };
}

export const icon = (path) =>
  svg("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: path }));

const numbers = new Intl.NumberFormat("en");
export const number = (n) => (n === null || n === undefined ? "–" : numbers.format(n));
export const plural = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;

export const clock = (at, options = { hour: "2-digit", minute: "2-digit" }) => new Date(at).toLocaleTimeString("en-GB", options);

const relative = new Intl.RelativeTimeFormat("en", { numeric: "always", style: "narrow" });
const STEPS = [["day", 86_400], ["hour", 3_600], ["minute", 60], ["second", 1]];

export function ago(at) {
  const seconds = (new Date(at) - Date.now()) / 1000;
  if (Math.abs(seconds) < 1) return "now";
  const [unit, size] = STEPS.find(([, size]) => Math.abs(seconds) >= size) ?? STEPS.at(-1);
  return relative.format(Math.trunc(seconds / size), unit);
}

// The relative time, with the exact one in the title. `tick` keeps it right.
export function time(at) {
  if (!at) return h("span", { class: "none" }, "–");
  return h("time", { datetime: at, title: `${at}\n${new Date(at).toLocaleString()}` }, ago(at));
}

// The time of day, with the date unless that is today.
export function timestamp(at) {
  const date = new Date(at);
  const isToday = date.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `;
  return h("span", { class: "when", title: at }, day, clock(at, { timeStyle: "medium" }));
}

export const timestampAndAge = (at) => h("span", {}, timestamp(at), " (", time(at), ")");

export function tick() {
  for (const element of document.querySelectorAll("time[datetime]")) {
    const text = ago(element.dateTime);
    if (element.textContent !== text) element.textContent = text;
  }
}

const DURATIONS = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1_000]];

export function took(ms) {
  if (ms === null || ms === undefined) return "";
  const [unit, size] = DURATIONS.find(([, size]) => ms >= size) ?? [];
  return unit ? `${(ms / size).toFixed(1)} ${unit}` : `${ms} ms`;
}

export const text = (value) =>
  value === null || value === undefined || value === "" ? h("span", { class: "none" }, "–") : value;

export const code = (value) =>
  value === null || value === undefined ? text(null) : h("code", { title: value }, value);

export const idCode = (id) => (id ? h("code", { title: id }, shortId(id)) : text(null));

// The start of a digest tells versions apart; the title has all of it.
export const digest = (value) =>
  value ? h("code", { title: value }, value.replace(/^sha256:/, "").slice(0, 10)) : text(null);

// The colour says the same as the word, never more.
const TONES = {
  completed: "good", serving: "good", running: "good", applied: "good", received: "plain",
  failed: "bad", "dead-lettered": "bad", dead_lettered: "bad", session_blocked: "bad", conflict: "bad", refused: "bad", missing: "bad", stopped: "bad", failure: "bad", unreadable: "bad", reset: "bad",
  unsupported: "warn", deferred: "warn", parked: "warn", paused: "warn", open: "warn", "circuit-open": "warn", unknown: "warn", "not-found": "warn", found: "good", missed: "warn", circuit_changed: "warn", put_back: "warn", loading: "warn",
  live: "good", current: "good", shadow: "info", canary: "info", switching: "warn", withdrawn: "bad",
  fixed: "good", "still-fails": "bad", "gets-further": "warn", diverges: "warn", "needs-stub": "warn", broken: "bad",
  timer: "info", reply: "info", handoff: "info", "handed-off": "info", retrying: "info", pending: "info", retry: "info", "in-progress": "info",
  failing: "bad", "try failed": "bad", waiting: "info", degraded: "bad", expired: "bad", "not served": "bad", "failed again": "bad", "still open": "warn", cancelling: "warn", "timed-out": "warn",
};
export const badge = (word) => (word ? h("span", { class: `badge ${TONES[word] ?? "plain"}` }, word) : text(null));

// The event of a step's failed try is `completed`, because the failure was committed.
export const outcomeWord = (event) => (event.failed_try ? "try failed" : event.outcome);

// A browser removes `.` and `..` from a path, so the API takes these ids as JSON strings. An id that looks like such a
// string is quoted again.
function needsQuotes(id) {
  if (id === "." || id === "..") return true;
  try {
    return id.startsWith('"') && needsQuotes(JSON.parse(id));
  } catch {
    return false;
  }
}

// An id in the path of a request or of a page.
export const segment = (id) => encodeURIComponent(needsQuotes(id) ? JSON.stringify(id) : id);

export function readSegment(text) {
  const id = decodeURIComponent(text);
  return id.startsWith('"') && needsQuotes(id) ? JSON.parse(id) : id;
}

export function link(path, query, ...children) {
  return h("a", { href: address(path, query) }, ...children);
}

export function address(path, query) {
  const given = Object.entries(query ?? {}).filter(([, value]) => value !== null && value !== undefined && value !== "");
  const search = new URLSearchParams(given).toString();
  return `#/${path}${search ? `?${search}` : ""}`;
}

export const eventLink = (event, endpoint) =>
  event ? link(`events/${segment(event)}`, { endpoint }, idCode(event)) : text(null);

const withBreaks = (parts) => parts.flatMap((part, index) => (index ? [h("wbr"), part] : [part]));
export const breakable = (value) => (isShort(value) ? h("span", { class: "when" }, value) : withBreaks(words(value)));

// A name that wraps between its words, with a long namespace in smaller type.
export function longName(value) {
  const [namespace, ending] = splitNamespace(value);
  return h("span", { class: "break" }, namespace && [h("span", { class: "namespace" }, withBreaks(namespace.split(/(?<=[./:+])/))), h("wbr")], h("span", { class: namespace ? "ending" : null }, breakable(ending)));
}

// A type, endpoint or entity in a table.
export const short = (value) => (value ? h("span", { class: "name", title: value }, longName(value)) : text(null));

export const sessionAddress = (session) => address(`sessions/${segment(session)}`);

export const sessionLink = (session) =>
  session ? h("a", { class: "name", title: session, href: sessionAddress(session) }, breakable(shortSession(session))) : text(null);

export const button = (label, onclick, attributes) => h("button", { type: "button", onclick, ...attributes }, label);

// What is known of a thing, as names and values. A pair that is missing is left out.
export const facts = (pairs) => h("dl", { class: "facts" }, pairs.filter(Boolean).map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));

export const section = (title, ...content) => h("section", { "aria-label": title }, h("h2", {}, title), ...content);

// Joins the parts that are present with middle dots.
export const dotted = (items) => items.filter(Boolean).map((item, index) => h("span", {}, index > 0 && " · ", item));

// What to do is part of it.
export const empty = (title, advice) => h("div", { class: "empty" }, h("p", { class: "what" }, title), advice && h("p", {}, advice));

export function problem(error, again) {
  return h("div", { class: "problem", role: "alert" },
    h("p", { class: "what" }, error.title ?? "Request failed"),
    h("p", {}, error.message),
    error.code && h("p", { class: "hint" }, "Details: ", h("code", {}, `sprag explain ${error.code}`)),
    again && button("Try again", again));
}

export const heading = (title, about, ...tools) =>
  h("header", { class: "heading" }, h("div", {}, h("h1", { tabindex: "-1" }, title), about && h("p", {}, about)),
    h("div", { class: "tools" }, ...tools));

// One session at all endpoints: what it waits for, then everything that it has.

import { failed, operator } from "../actions.js";
import { find } from "../api.js";
import {
  button,
  empty,
  h,
  heading,
  link,
  longName,
  number,
  parts,
  plural,
  redraw,
  section,
  sessionLink,
  short,
  text,
  time,
} from "../dom.js";
import { omitColumn, table } from "../table.js";
import { causeLink, waitList } from "../waits.js";
import { errorLine, statusBadges, workflowColumns, workflowLink } from "../workflow-table.js";
import { eventColumns } from "./events.js";
import { parkedColumns } from "./queues.js";
import { view } from "./state.js";

/** @import { SessionWait } from "../waits.js" */
/** @import { WorkflowLine } from "../workflow-table.js" */
/** @template T @typedef {{ items: T[], next: string | null }} Listing */
/** @typedef {import("./state.js").Entry & { preview: string | null }} StateEntry */
/**
 * @typedef {object} Timer
 * @property {string} endpoint
 * @property {string} name
 * @property {string | null} event_type
 * @property {string | null} set_at
 * @property {string | null} due_at
 */
/**
 * @typedef {object} LinkedSession
 * @property {string} session
 * @property {string | null} via
 * @property {string[]} entities
 * @property {string[]} types
 * @property {number} messages
 * @property {number} calls
 * @property {WorkflowLine[]} workflows
 * @property {SessionWait[]} failures
 */
/**
 * @typedef {object} SessionDetail
 * @property {string} session
 * @property {SessionWait[]} waiting
 * @property {Listing<object>} events
 * @property {Listing<object>} parked
 * @property {Timer[]} timers
 * @property {WorkflowLine[]} workflows
 * @property {Listing<StateEntry>} state
 * @property {string} state_prefix
 * @property {LinkedSession[]} linked
 * @property {string[]} notes
 */

/** @type {[string, (timer: Timer) => unknown, string?][]} */
const TIMER_COLUMNS = [
  ["Timer", ({ name }) => short(name)],
  ["Type", ({ event_type: type }) => short(type)],
  ["Due", ({ due_at: dueAt }) => (dueAt ? time(dueAt) : "due, and waits for its turn")],
  ["Set", ({ set_at: setAt }) => time(setAt), "when"],
  ["Endpoint", ({ endpoint }) => short(endpoint)],
];

/** @param {string[]} names */
const nameList = (names) => names.map((name, index) => [index > 0 && ", ", longName(name)]);

/** @param {unknown[]} lines */
const linesOrDash = (lines) => (lines.length > 0 ? h("div", { class: "stack compact" }, lines) : text(null));

/** @param {LinkedSession} linked */
function linkedSessionCell({ session, via }) {
  return h("div", {}, sessionLink(session), via && h("div", { class: "hint" }, "called by ", sessionLink(via)));
}

/** @param {LinkedSession} linked */
function sentCell({ types, entities, messages, calls }) {
  const counts = [calls > 0 && plural(calls, "call"), messages > calls && plural(messages - calls, "message")];
  const destination = h("div", { class: "hint" }, counts.filter(Boolean).join(" and "), " to ", nameList(entities));
  return h("div", {}, nameList(types), destination);
}

/** @param {WorkflowLine} workflow */
const workflowLine = (workflow) => h("div", { class: "row baseline" }, workflowLink(workflow), statusBadges(workflow));

/** @param {SessionWait} failure */
const failureLine = (failure) => h("div", {}, errorLine(failure) || h("div", {}, failure.text), causeLink(failure));

/** @type {[string, (linked: LinkedSession) => unknown, string?][]} */
const LINKED_COLUMNS = [
  ["Session", linkedSessionCell],
  ["Sent", sentCell],
  ["Workflows", ({ workflows }) => linesOrDash(workflows.map(workflowLine))],
  ["Failures", ({ failures }) => linesOrDash(failures.map(failureLine)), "wide"],
];

/** @param {StateEntry[]} entries @param {string} prefix */
function stateTable(entries, prefix) {
  /** @param {StateEntry} entry */
  const key = (entry) => entry.key.slice(prefix.length);
  /** @param {StateEntry} entry */
  const viewButton = (entry) =>
    button("View", () => view(entry).catch(failed), { ...operator(), "aria-label": `View ${key(entry)}` });
  /** @type {[string, (entry: StateEntry) => unknown, string?][]} */
  const columns = [
    ["Key", (entry) => short(key(entry))],
    ["Value", ({ preview }) => text(preview && h("code", { class: "clip" }, preview)), "wide"],
    ["Size", ({ bytes }) => plural(bytes, "byte"), "count when"],
    ["Expires", ({ expires_at: expiresAt }) => time(expiresAt), "when"],
    ["Endpoint", ({ endpoint }) => short(endpoint)],
    ["", viewButton, "act"],
  ];
  return table("State", columns, entries);
}

/**
 * @typedef {object} Part
 * @property {string} title
 * @property {unknown[]} items
 * @property {() => HTMLElement} render
 * @property {unknown} [all] A link to the whole listing, if the items are only its first page.
 */

/** @param {SessionDetail} detail @returns {Part[]} */
function sessionParts({ session, workflows, linked, parked, timers, state, state_prefix: prefix, events }) {
  return [
    {
      title: "Workflows",
      items: workflows,
      render: () => table("Workflows", omitColumn(workflowColumns, "Session"), workflows),
    },
    { title: "Linked sessions", items: linked, render: () => table("Linked sessions", LINKED_COLUMNS, linked) },
    {
      title: "Parked messages",
      items: parked.items,
      render: () => table("Parked messages", omitColumn(parkedColumns, "Session"), parked.items),
      all: parked.next && link("parked", { session }, "See all parked messages"),
    },
    { title: "Timers", items: timers, render: () => table("Timers", TIMER_COLUMNS, timers) },
    {
      title: "State",
      items: state.items,
      render: () => stateTable(state.items, prefix),
      all: state.next && link("state", { prefix }, "See all keys"),
    },
    {
      title: "Events",
      items: events.items,
      render: () => table("Events", omitColumn(eventColumns, "Session"), events.items),
      all: events.next && link("events", { session }, "See all events"),
    },
  ];
}

/** @param {Part} part */
function partSection({ title, items, render, all }) {
  const more = all && h("p", { class: "pager" }, `The first ${number(items.length)} are shown.`, all);
  return section(title, render(), more);
}

/** @param {Part[]} absent */
function absentParts(absent) {
  const titles = absent.map(({ title }) => title.toLowerCase());
  const list = new Intl.ListFormat("en-GB", { type: "disjunction" }).format(titles);
  return absent.length > 0 && h("p", { class: "hint" }, `This session has no ${list}.`);
}

/**
 * @param {HTMLElement} main
 * @param {{ id: string }} route
 * @param {{ refresh: (() => Promise<void>) | null, again: () => Promise<void> }} life
 */
export function session(main, { id }, life) {
  const content = h("div", { class: "stack" });
  const keep = parts();
  const waits = waitList(id);
  const waiting = section("Waiting for", waits.element);
  const leftovers = waitList(id);
  const unprocessed = section("Not processed", leftovers.element);
  const idle = h("p", { class: "standing good" }, h("b", {}, "Idle."), " This session waits for nothing.");
  const missing = empty(
    "Session not found",
    "It has no event, message, timer, workflow or state. Its id must match exactly, and its history may be purged.",
  );
  const about = h("span", {}, link("sessions", {}, "Sessions"), " · this id at all endpoints");
  main.append(heading(`Session ${id}`, about, link("events", { session: id }, "Filter its events")), content);

  life.refresh = async () => {
    /** @type {SessionDetail | null} */
    const detail = await find("sessions/detail", { session: id });
    if (detail === null) {
      redraw(content, missing);
      return;
    }
    const awaited = detail.waiting.filter((wait) => wait.is_awaited);
    waits.update(awaited);
    leftovers.update(detail.waiting.filter((wait) => !wait.is_awaited));
    const all = sessionParts(detail);
    const present = all.filter(({ items }) => items.length > 0);
    redraw(
      content,
      awaited.length > 0 ? waiting : idle,
      awaited.length < detail.waiting.length && unprocessed,
      detail.notes.map((note) => h("p", { class: "standing warn break" }, note)),
      present.map((part) => keep(part.title, [part.items, Boolean(part.all)], () => partSection(part))),
      absentParts(all.filter(({ items }) => items.length === 0)),
    );
  };
}

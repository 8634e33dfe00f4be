// The flow of an event: the tree of messages that it belongs to, from left to right.

import { get } from "./api.js";
import { diagram } from "./diagram.js";
import {
  address,
  badge,
  dotted,
  h,
  longName,
  outcomeWord,
  plural,
  problem,
  redraw,
  segment,
  time,
  took,
} from "./dom.js";
import { shortHashes, shortSession } from "./names.js";

/**
 * @typedef {object} FlowEvent
 * @property {string} event_id
 * @property {string} endpoint
 * @property {string} outcome
 * @property {string | null} reason
 * @property {{ kind: string } | null} error
 * @property {string | null} error_summary
 * @property {number} attempts
 * @property {string} enqueued_at
 * @property {string} updated_at
 */
/**
 * @typedef {object} FlowNode
 * @property {number | null} parent The index of an earlier node. Nodes are in depth-first order.
 * @property {boolean} selected
 * @property {string | null} kind
 * @property {string} state
 * @property {string | null} entity
 * @property {string | null} endpoint
 * @property {string | null} event_type
 * @property {string | null} session
 * @property {string | null} due_at
 * @property {FlowEvent | null} event
 * @property {number | null} took_ms
 * @property {string | null} retry_at
 * @property {number | null} repeats
 * @property {number} omitted
 */

const FAILURES = ["failed", "dead-lettered", "unsupported"];
const LISTED_FAILURES = 3;

/** The badge and explanation of each state that has no event. @type {Record<string, [string, string?]>} */
const STATES = {
  waiting: ["waiting"],
  scheduled: ["scheduled"],
  no_endpoint: ["sent", "No endpoint here reads it."],
  answered: ["answered", "Returned to the caller."],
  cancelled: ["cancelled"],
  no_record: ["no record", "Purged, deleted, expired or filtered out."],
  unknown: ["unknown", "It has no event, and its queue was not searched to the end."],
  hidden: ["hidden", "Your token is for another endpoint."],
};

/** @param {FlowEvent} event */
const eventAddress = (event) => address(`events/${segment(event.event_id)}`, { endpoint: event.endpoint });

/** @param {FlowNode} node */
const hasFailed = ({ event }) => event !== null && FAILURES.includes(event.outcome);

/** @param {...unknown} parts */
function hint(...parts) {
  return parts.some(Boolean) && h("div", { class: "hint" }, dotted(parts));
}

/**
 * @param {FlowNode} node
 * @param {FlowNode | undefined} parent
 * @param {number} start When the flow began.
 */
function card(node, parent, start) {
  const { event } = node;
  const [state, explanation] = event ? [outcomeWord(event)] : (STATES[node.state] ?? STATES.unknown);
  const place = node.endpoint ?? node.entity;
  const cause = event?.error ? `${event.error.kind}: ${event.error_summary}` : shortHashes(event?.reason ?? "");
  const offset = event && Math.max(0, Date.parse(event.updated_at) - start);
  return h(
    event ? "a" : "div",
    {
      class: `node ${hasFailed(node) ? "bad" : event ? "" : "absent"}`,
      href: event && eventAddress(event),
      "aria-current": node.selected && "page",
    },
    h("div", { class: "type" }, longName(node.event_type || "No type")),
    h(
      "div",
      { class: "row" },
      badge(state),
      ![state, "message", null].includes(node.kind) && badge(node.kind),
      place && hint([node.endpoint ? "at " : "to ", longName(place)]),
    ),
    node.session && node.session !== parent?.session && hint(["session ", longName(shortSession(node.session))]),
    hint(
      event && h("span", { title: event.updated_at }, `+${took(offset)}`),
      node.took_ms !== null && `took ${took(node.took_ms)}`,
      event && event.attempts > 1 && plural(event.attempts, "attempt"),
      !event && node.due_at && h("span", {}, "due ", time(node.due_at)),
      node.retry_at && h("span", {}, "retry ", time(node.retry_at)),
    ),
    cause && h("div", { class: `clip ${hasFailed(node) ? "bad-text" : "hint"}`, title: cause }, cause),
    hint(explanation),
    node.repeats !== null && hint("The same event appears elsewhere in the flow."),
    node.omitted > 0 && hint(`${plural(node.omitted, "more message")} not shown`),
    parent && h("span", { class: "unseen" }, `, sent by ${parent.event_type} at ${parent.endpoint}`),
  );
}

/** A node's first child shares its row; every other node starts a new one. @param {FlowNode[]} nodes */
function tree(nodes) {
  const start = startOf(nodes);
  /** @type {import("./diagram.js").Edge[]} */
  const edges = [];
  /** @type {{ element: HTMLElement, depth: number }[]} */
  const placed = [];
  let row = 0;
  const items = nodes.map((node, index) => {
    const { parent } = node;
    const element = card(node, parent === null ? undefined : nodes[parent], start);
    const depth = parent === null ? 0 : placed[parent].depth + 1;
    if (parent !== index - 1) row += 1;
    placed.push({ element, depth });
    if (parent !== null) edges.push({ from: placed[parent].element, to: element, kind: node.kind ?? undefined });
    const item = h("li", { "aria-level": depth + 1, style: { gridRow: row, gridColumn: depth + 1 } }, element);
    item.style.setProperty("--depth", depth);
    return item;
  });
  return diagram(h("ol", { class: "flow" }, items), edges);
}

/** @param {FlowNode[]} nodes */
const eventsOf = (nodes) => nodes.flatMap(({ event, repeats }) => (event && repeats === null ? [event] : []));

/** @param {FlowNode[]} nodes */
const startOf = (nodes) => Math.min(...eventsOf(nodes).map((event) => Date.parse(event.enqueued_at)));

/** @param {FlowNode[]} nodes */
function totals(nodes) {
  const events = eventsOf(nodes);
  const endpoints = new Set(events.map((event) => event.endpoint)).size;
  const start = startOf(nodes);
  const duration = Math.max(0, ...events.map((event) => Date.parse(event.updated_at) - start));
  return `${plural(events.length, "event")} at ${plural(endpoints, "endpoint")} in ${took(duration)}.`;
}

/** Links to the failures, which can be outside the visible part of the diagram. @param {FlowNode[]} nodes */
function failureLinks(nodes) {
  const failures = nodes.filter((node) => hasFailed(node) && node.repeats === null && !node.selected);
  if (failures.length === 0) return null;
  const links = failures
    .slice(0, LISTED_FAILURES)
    .map(({ event, event_type: type }, index) => [
      index > 0 && ", ",
      event && h("a", { href: eventAddress(event) }, longName(type || "No type"), ` at ${event.endpoint}`),
    ]);
  const more = failures.length - links.length;
  return h("p", { class: "standing bad break" }, "Failed in this flow: ", links, more > 0 && ` and ${more} more`);
}

/** @param {HTMLElement} viewport */
function scrollToSelected(viewport) {
  const [frame, selected] = [viewport, viewport.querySelector("[aria-current]")].map((it) =>
    it?.getBoundingClientRect(),
  );
  if (!frame || !selected) return;
  if (selected.right > frame.right)
    viewport.scrollLeft += selected.left - frame.left - (frame.width - selected.width) / 2;
  if (selected.bottom > frame.bottom)
    viewport.scrollTop += selected.top - frame.top - (frame.height - selected.height) / 2;
}

/** The section of an event's page, and the function that loads it. Loading again keeps the scroll position. */
export function flowSection() {
  const notices = h("div", { class: "notices" }, hint("Loading…"));
  const viewport = h("div", { class: "diagram", tabindex: "0", role: "group", "aria-label": "Flow diagram" });
  const element = h("section", { "aria-label": "Flow" }, h("h2", {}, "Flow"), notices, viewport);
  let shown = "";

  /** @param {FlowEvent} event */
  async function load({ event_id: id, endpoint }) {
    /** @type {{ nodes: FlowNode[], notes: string[] }} */
    let flow;
    try {
      flow = await get(`events/${segment(id)}/flow`, { endpoint });
    } catch (error) {
      shown = "";
      redraw(notices, problem(error));
      return;
    }
    if (JSON.stringify(flow) === shown) return;
    shown = JSON.stringify(flow);
    const { nodes, notes } = flow;
    const isAlone = nodes.length === 1 && notes.length === 0;
    redraw(
      notices,
      hint(isAlone ? "No other message is linked to this event." : `${totals(nodes)} Times count from its start.`),
      failureLinks(nodes),
      notes.map((note) => h("p", { class: "standing warn" }, note)),
    );
    const isFirst = !viewport.hasChildNodes();
    redraw(viewport, !isAlone && tree(nodes));
    if (isFirst) scrollToSelected(viewport);
  }
  return { element, load };
}

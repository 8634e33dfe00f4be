// The map of entities, endpoints and message types. Each queue or topic has a row with its senders and receivers. An
// endpoint can appear in several rows, so that arrows never cross, however many endpoints answer each other.

import { diagram } from "./diagram.js";
import { address, empty, h, link, longName, plural } from "./dom.js";

/** @typedef {{ entity: string, kind: string, topic: string | null, forward_to: string | null }} Entity */
/** @typedef {{ entity: string, event_types: string[] }} Send */
/** @typedef {{ endpoint: string, source: string, receives: string[], sends: Send[] }} Endpoint */
/** @typedef {{ entities: Entity[], endpoints: Endpoint[] }} MessageMap */
/** @typedef {{ name: string, kind: string, members: Entity[], senders: Endpoint[], receivers: Endpoint[] }} Row */

const LISTED_TYPES = 6;

/**
 * One row for each queue or topic. A topic's row includes its subscriptions.
 * @param {MessageMap} map
 * @returns {Row[]}
 */
function rowsOf({ entities, endpoints }) {
  const rows = [...new Set(entities.map((it) => it.topic ?? it.entity))].map((name) => {
    const members = entities.filter((it) => (it.topic ?? it.entity) === name);
    return {
      name,
      kind: members.some((it) => it.topic) ? "topic" : members[0].kind,
      members,
      senders: endpoints.filter((it) => it.sends.some((send) => send.entity === name)),
      receivers: endpoints.filter((it) => members.some((member) => member.entity === it.source)),
    };
  });
  const position = (/** @type {Row} */ row) =>
    row.receivers.length > 0 ? endpoints.indexOf(row.receivers[0]) : endpoints.length;
  return rows.sort((left, right) => position(left) - position(right));
}

/** @param {Endpoint[]} endpoints */
const names = (endpoints) => endpoints.map((it) => it.endpoint).join(", ");

/** @param {Row} row */
function typeList({ name, senders, receivers }) {
  const sent = (/** @type {Endpoint} */ it) => it.sends.find((send) => send.entity === name)?.event_types ?? [];
  const types = [...new Set([...senders.flatMap(sent), ...receivers.flatMap((it) => it.receives)])].sort();
  const items = types.map((type) => {
    const from = senders.filter((it) => sent(it).includes(type));
    const origin = from.length > 0 && h("span", { class: "hint" }, " from ", longName(names(from)));
    return h("li", {}, type ? link("events", { type }, longName(type)) : "No type", origin);
  });
  if (items.length === 0) return h("p", { class: "hint" }, "No messages in the sample");
  const more = items.splice(LISTED_TYPES);
  return [
    h("ul", {}, items),
    more.length > 0 && h("details", {}, h("summary", {}, plural(more.length, "more type")), h("ul", {}, more)),
  ];
}

/** @param {Row} row */
function entityCard(row) {
  const { name, kind, members, senders, receivers } = row;
  const notes = members.map(({ entity, kind, forward_to: target }) => {
    const subject = entity === name ? "It" : `The subscription ${entity.slice(name.length + 1)}`;
    if (target) return `${subject} forwards to ${target}.`;
    const isRead = kind === "topic" || receivers.some((it) => it.source === entity || entity === name);
    return !isRead && `${subject} has no endpoint on this host.`;
  });
  return h(
    "div",
    { class: "node entity", role: "group", "aria-label": `${kind} ${name}` },
    h("div", { class: "type" }, longName(name), " ", h("span", { class: "badge plain" }, kind)),
    typeList(row),
    notes.map((note) => note && h("p", { class: "hint" }, note)),
    // The arrows in words, for narrow screens and screen readers.
    senders.length > 0 && h("p", { class: "hint arrows" }, `Senders: ${names(senders)}`),
    receivers.length > 0 && h("p", { class: "hint arrows" }, `Receivers: ${names(receivers)}`),
  );
}

/**
 * @param {string} endpoint
 * @param {...unknown} details
 */
const endpointCard = (endpoint, ...details) =>
  h(
    "a",
    { class: "node", href: address("events", { endpoint }) },
    h("div", { class: "type" }, longName(endpoint)),
    details,
  );

/**
 * @param {MessageMap} map
 * @param {(endpoint: string) => { failures: number, deadLetters: number }} problemsAt
 */
export function messageMap(map, problemsAt) {
  const rows = rowsOf(map);
  if (rows.length === 0) return empty("No entities", "Add a [[queue]] or a [[topic]] to sprag.toml.");
  /** @type {import("./diagram.js").Edge[]} */
  const edges = [];
  const cells = rows.map((row) => {
    const entity = entityCard(row);
    const senders = row.senders.map(({ endpoint, sends }) => {
      const from = endpointCard(endpoint);
      const isUsed = sends.some((send) => send.entity === row.name && send.event_types.length > 0);
      edges.push({ from, to: entity, kind: isUsed ? undefined : "unused" });
      return from;
    });
    const receivers = row.receivers.map(({ endpoint, source }) => {
      const { failures, deadLetters } = problemsAt(endpoint);
      const subscription = source.slice(row.name.length + 1);
      const to = endpointCard(
        endpoint,
        subscription &&
          subscription !== endpoint &&
          h("div", { class: "hint" }, "subscription ", longName(subscription)),
        failures > 0 && h("div", {}, h("span", { class: "badge bad" }, plural(failures, "failure"))),
        deadLetters > 0 && h("div", {}, h("span", { class: "badge bad" }, plural(deadLetters, "dead letter"))),
      );
      edges.push({ from: entity, to });
      return to;
    });
    return [h("div", { class: "side" }, senders), entity, h("div", { class: "side" }, receivers)];
  });
  const titles = ["Sending endpoint", "Entity and message types", "Receiving endpoint"];
  const cards = h(
    "div",
    { class: "map" },
    titles.map((title) => h("div", { class: "side title" }, title)),
    cells,
  );
  const about =
    "Types come from a sample of the newest events. A dashed arrow is a configured destination that is not in it.";
  return h(
    "div",
    {},
    h("div", { class: "notices hint" }, about),
    h("div", { class: "diagram whole" }, diagram(cards, edges)),
  );
}

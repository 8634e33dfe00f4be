// What lies in a queue or beside it: waiting, parked, scheduled, dead, the inbox's records, the outbox's messages; and what operators did.

import { get, inScope, me, post } from "../api.js";
import { actionButton, tellDone } from "../actions.js";
import { MAY_SAY_WHY } from "../dialog.js";
import { badge, code, digest, empty, eventLink, h, heading, idCode, link, number, redraw, sessionLink, short, text, time } from "../dom.js";
import { FIELD, TIMES, asked, filters } from "../filters.js";
import { letterButton, matchingLettersButton } from "../letter-actions.js";
import { look } from "../message.js";
import { listing, table } from "../table.js";

// An action on one message that takes effect at once.
const onMessage = (label, name, { path, request, done, ...dialog }) => actionButton(label, () => ({
  ...dialog, fields: [MAY_SAY_WHY],
  send: ({ reason }) => post(path, { ...request, reason: reason.trim() || null }),
  report: (answer) => tellDone(answer, done),
}), { "aria-label": name, class: dialog.danger ? "danger" : null });

// The engine's queues, topics and subscriptions. A token for one endpoint cannot list them.
export const entities = () => (me.endpoint ? { items: [] } : get("entities"));

// The endpoints' sources, and the entities that hold messages although no endpoint reads them.
export function allQueues(endpoints, others) {
  const sources = new Set(endpoints.map((it) => it.source.toLowerCase()));
  const unread = others.filter((it) => !sources.has(it.entity.toLowerCase()) && it.active + it.scheduled + it.parked + it.dead_letters > 0);
  return [...endpoints, ...unread.map((it) => ({ ...it, source: it.entity }))];
}

// A page that is one listing, of the API's `from`.
const page = ({ path, from = path, part, title, about, fields = [], columns, none, tools = () => [], rows = (items) => items, limit }) => (main, { query }, life) => {
  const place = h("div", { class: "page" });
  life.refresh = listing(place, {
    path: from, limit, query: () => ({ ...asked(query), part }),
    none: () => {
      const [nothing, advice] = none();
      const isFiltered = Object.entries(query).some(([name, value]) => value && !(part && name === "entity"));
      return isFiltered ? empty("Nothing matches the filter", link(path, {}, "Remove the filter")) : empty(inScope(nothing), advice);
    },
    render: (items) => h("div", {}, tools(items), table(title, columns(), rows(items))),
  });
  main.append(heading(title, about), fields.length ? filters(path, query, fields) : "", place);
};

// What lies in a queue that no endpoint reads has no event here.
const eventOf = (it) => (it.endpoint && it.kind !== "outgoing" ? eventLink(it.event_id, it.endpoint) : idCode(it.event_id));

const WAITING = { path: "waiting", title: "Waiting", about: "Queued messages in arrival order. They appear under Events once they are received." };

const waitingIn = page({
  ...WAITING, from: "peek", part: "active", fields: [FIELD.entity, FIELD.session],
  // They come with their bodies.
  limit: 20,
  columns: () => [
    ["Event", (it) => idCode(it.event_id), "id"], ["Type", (it) => short(it.event_type)], ["Session", (it) => sessionLink(it.session)], ["Queue", (it) => short(it.entity)],
    ["Deliveries", (it) => it.delivery_count, "count"], ["Enqueued", (it) => time(it.enqueued_at)], ["", (it) => look("active", it), "act"],
  ],
  none: () => ["No queued messages", "Messages in blocked sessions are listed under Parked."],
});

// Each queue is looked into by itself; without one there is a choice.
export function waiting(main, route, life) {
  if (route.query.entity) return waitingIn(main, route, life);
  const place = h("div", { class: "page" });
  life.refresh = async () => {
    const [endpoints, others] = await Promise.all([get("endpoints"), entities()]);
    const items = allQueues(endpoints.items, others.items);
    redraw(place, table("Queues", [
      ["Queue", (it) => link("waiting", { ...route.query, entity: it.source }, it.source)], ["Waiting", (it) => number(it.active), "count"], ["Endpoint", (it) => short(it.endpoint)],
    ], items));
  };
  main.append(heading(WAITING.title, WAITING.about), filters(WAITING.path, route.query, [FIELD.entity]), place);
}

export const parkedColumns = [
  ["Event", eventOf, "id"], ["Position", (it) => text(it.position), "count"], ["Session", (it) => sessionLink(it.session)],
  ["Type", (it) => short(it.event_type)], ["Endpoint", (it) => short(it.endpoint)], ["Enqueued", (it) => time(it.enqueued_at)], ["Parked", (it) => time(it.parked_at)],
];

export const parked = page({
  path: "parked", title: "Parked", about: "Messages in blocked sessions. The lowest position runs first.",
  fields: [FIELD.endpoint, FIELD.type, FIELD.session, ...TIMES],
  columns: () => parkedColumns,
  none: () => ["Nothing is parked", "When an event fails, later messages in its session wait here."],
});

const due = (it) => (it.due_at ? new Date(it.due_at).getTime() : Infinity);

function scheduledKind({ kind, timer, cancelled }) {
  if (!timer) return badge(kind);
  return h("div", {}, badge(cancelled ? "cancelled timer" : "timer"), h("div", { class: "hint" }, short(timer)));
}

// A cancelled timer's message stays in its queue until it is due.
const scheduledDue = (it) => (it.cancelled ? h("span", { class: "hint" }, "will not fire; removed ", time(it.due_at)) : time(it.due_at));

export const scheduled = page({
  path: "scheduled", title: "Scheduled", about: "Retries and delayed messages, earliest first.",
  fields: [FIELD.endpoint, FIELD.entity, FIELD.type, FIELD.session, ...TIMES],
  // The host lists queue by queue; a page of a thousand is in order by itself.
  limit: 1_000, rows: (items) => items.toSorted((one, other) => due(one) - due(other)),
  columns: () => [
    ["Event", eventOf, "id"], ["Kind", scheduledKind], ["Due", scheduledDue], ["Attempt", (it) => text(it.attempt), "count"],
    ["Type", (it) => short(it.event_type)], ["Session", (it) => sessionLink(it.session)], ["Queue", (it) => short(it.entity)],
    ["", (it) => h("div", { class: "row" }, it.kind !== "outgoing" && look("scheduled", it), !it.cancelled && !it.is_internal && onMessage("Cancel…", `Cancel ${it.event_id}`, {
      title: "Cancel this scheduled message?", verb: "Cancel message", danger: true, done: "The message is cancelled.",
      about: h("p", {}, h("code", {}, it.event_id), ` on ${it.entity}, number ${it.sequence_number}, will not be delivered.`),
      path: "scheduled/cancel", request: { entity: it.entity, sequence_number: it.sequence_number },
    })), "act"],
  ],
  none: () => ["Nothing is scheduled", "Retries and delayed messages appear here."],
});

export const deadLetters = page({
  path: "dead-letters", title: "Dead letters", about: "Messages that could not be processed. Fix the cause, then replay them.",
  fields: [FIELD.endpoint, FIELD.entity, FIELD.type, FIELD.session, ...TIMES],
  tools: (items) => h("div", { class: "row" }, [...new Set(items.map((it) => it.entity))].map((entity) => [matchingLettersButton("Replay", entity), matchingLettersButton("Drop", entity)])),
  columns: () => [
    ["Event", eventOf, "id"], ["Reason", (it) => h("div", {}, h("b", {}, text(it.reason)), it.description && h("div", { class: "clip", title: it.description }, it.description_summary)), "wide"],
    ["Type", (it) => short(it.event_type)], ["Session", (it) => sessionLink(it.session)], ["Queue", (it) => short(it.entity)],
    ["Deliveries", (it) => it.delivery_count, "count"], ["Dead since", (it) => time(it.dead_at)],
    ["", (it) => h("div", { class: "row" }, look("dead-letters", it), letterButton("Replay", it), letterButton("Drop", it)), "act"],
  ],
  none: () => ["No dead letters", "Messages that expire or fail permanently appear here."],
});

export const inbox = page({
  path: "inbox", title: "Inbox", about: "Deduplication records, and leases on messages in flight.",
  fields: [FIELD.endpoint, { name: "message_id", label: "Message id" }, ...TIMES],
  columns: () => [
    ["Message", (it) => idCode(it.message_id), "id"], ["Endpoint", (it) => short(it.endpoint)], ["State", (it) => badge(it.state)], ["Recorded", (it) => time(it.recorded_at)],
    ["Expires", (it) => time(it.expires_at)], ["Owner", (it) => text(it.owner)],
  ],
  none: () => ["The inbox is empty", "Only endpoints with `inbox = { mode = … }` keep records, for as long as their `retention`."],
});

export const outbox = page({
  path: "outbox", title: "Outbox", about: "Published messages that have not been sent yet.",
  fields: [FIELD.endpoint, FIELD.session, ...TIMES],
  columns: () => [
    ["Message", (it) => h("div", {}, idCode(it.message_id), it.poison && badge("stopped")), "id"], ["To", (it) => short(it.entity)], ["From", (it) => h("span", {}, it.endpoint, " ", it.event_id && eventLink(it.event_id, it.endpoint))],
    ["Tries", (it) => it.tries, "count"], ["Error", (it) => text(it.error), "wide"], ["Created", (it) => time(it.created_at)],
    ["", (it) => h("div", { class: "row" },
      it.poison && onMessage("Retry…", `Retry message ${it.id}`, { title: "Try to send it again?", verb: "Retry", done: "The outbox tries the message again. It is listed here until it is sent.", path: `outbox/${it.id}/retry` }),
      onMessage("Drop…", `Drop message ${it.id}`, { title: "Drop this message?", verb: "Drop", danger: true, done: "The message is dropped.", about: "The message will never be sent. Only the audit log records this.", path: `outbox/${it.id}/drop` })), "act"],
  ],
  none: () => ["The outbox is empty", "All published messages have been sent."],
});

// What a line of the audit is about, as something to go to.
function target({ verb, target: on, endpoint }) {
  if (verb.endsWith("-group")) return h("span", {}, link("events", { group: on.split(" ")[0], endpoint }, "a group of failures"), " ", digest(on));
  if (verb === "skip-session" || verb === "mend-session") return h("span", {}, "session ", sessionLink(on));
  if (verb.startsWith("endpoint-")) return link("endpoints", {}, on);
  if (verb === "dead-letters-replay") return link("dead-letters", { entity: on }, on);
  if (/^(resubmit|skip|handoff-complete|handoff-fail|skip-record|export|export-unmasked)$/.test(verb)) return eventLink(on, endpoint);
  return code(on);
}

export const audit = page({
  path: "audit", title: "Audit", about: "Operator actions, newest first.",
  fields: [FIELD.endpoint, { name: "by", label: "User" }, { name: "verb", label: "Action" }, { name: "target", label: "Target", hint: "event, session, queue" }, ...TIMES],
  columns: () => [
    ["Time", (it) => time(it.at), "when"], ["User", (it) => it.by], ["Action", (it) => h("b", {}, it.verb), "when"], ["Target", target, "id"], ["Endpoint", (it) => short(it.endpoint)],
    ["Reason", (it) => text(it.reason), "wide"], ["Count", (it) => number(it.count), "count"],
    ["Actions", (it) => h("div", { class: "row" }, Object.entries(it.actions).filter(([, n]) => n > 0).map(([name, n]) => h("span", { class: "when" }, badge(name), ` ${number(n)}`)))],
  ],
  none: () => ["No actions yet", "Operator actions are recorded here with their reasons."],
});

// What lies in a queue or beside it: waiting, parked, scheduled, dead, the inbox's records, the outbox's messages; and what operators did.

import { get, post } from "../api.js";
import { operator, tellDone } from "../actions.js";
import { MAY_SAY_WHY, REASON, ask, notify } from "../dialog.js";
import { badge, button, code, digest, empty, eventLink, h, heading, idCode, link, number, plural, redraw, sessionLink, short, text, time } from "../dom.js";
import { FIELD, TIMES, asked, filters } from "../filters.js";
import { look } from "../message.js";
import { listing, table } from "../table.js";

// `run` gets the reason as a part of the request: nothing when none was given.
const sure = (label, name, spec, done) => button(label, async () => {
  const answer = await ask({ verb: label.replace("…", ""), fields: [MAY_SAY_WHY], ...spec, run: ({ reason }) => spec.run(reason.trim() ? { reason } : {}) });
  if (answer === undefined) return;
  tellDone(answer, `${spec.done}: ${plural(answer.count ?? 1, "message")}.`);
  if (answer.left) notify("bad", `Not replayed: ${plural(answer.left, "message")}. ${answer.why_left}`);
  await done();
}, { "aria-label": name, class: spec.danger ? "danger" : null, ...operator() });

// A page that is one listing, of the API's `from`. `columns(again)` makes its columns.
const page = ({ path, from = path, part, title, about, fields = [], columns, none, tools = () => [], rows = (items) => items, limit }) => (main, { query }, life) => {
  const place = h("div", { class: "page" });
  life.refresh = listing(place, {
    path: from, limit, query: () => ({ ...asked(query), part }), none: () => empty(...none(query)),
    render: (items) => h("div", {}, tools(items, life.again), table(title, columns(life.again), rows(items))),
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
    const { items } = await get("endpoints");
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
  columns: (again) => [
    ["Event", eventOf, "id"], ["Kind", scheduledKind], ["Due", scheduledDue], ["Attempt", (it) => text(it.attempt), "count"],
    ["Type", (it) => short(it.event_type)], ["Session", (it) => sessionLink(it.session)], ["Queue", (it) => short(it.entity)],
    ["", (it) => h("div", { class: "row" }, it.kind !== "outgoing" && look("scheduled", it), !it.cancelled && sure("Cancel…", `Cancel ${it.event_id}`, {
      title: "Cancel this scheduled message?", verb: "Cancel message", danger: true, done: "Cancelled",
      about: h("p", {}, h("code", {}, it.event_id), ` on ${it.entity}, number ${it.sequence_number}, will not be delivered.`),
      run: (why) => post("scheduled/cancel", { entity: it.entity, sequence_number: it.sequence_number, ...why }),
    }, again)), "act"],
  ],
  none: () => ["Nothing is scheduled", "Retries and delayed messages appear here."],
});

// One letter, or all of its queue.
const letters = (it, all) => ({ entity: it.entity, ...(all ? { all: true } : { sequence_numbers: [it.sequence_number] }) });
const about = (it, all, one, many) => h("p", {}, all ? many : h("span", {}, h("code", {}, it.event_id), one));
const which = (verb, it, all) => (all ? [`${verb} all of ${it.entity}…`, `${verb} all of ${it.entity}`] : [`${verb}…`, `${verb} ${it.event_id}`]);

const replay = (it, all, again) => sure(...which("Replay", it, all), {
  title: all ? `Replay all dead letters of ${it.entity}?` : "Replay this dead letter?", verb: "Replay", done: "Replayed",
  about: h("div", {}, about(it, all, ` goes back to ${it.entity}.`, "All current dead letters return to the queue, including those on other pages."),
    it.endpoint && h("p", {}, "A dead-lettered event is resubmitted: it runs again, and waits first if its session is blocked.")),
  run: (why) => post("dead-letters/replay", { ...letters(it, all), ...why }),
}, again);

const drop = (it, all, again) => sure(...which("Drop", it, all), {
  title: all ? `Drop all dead letters of ${it.entity}?` : "Drop this dead letter?", verb: "Drop", danger: true, done: "Dropped", fields: [REASON],
  about: about(it, all, " will be deleted permanently.", "All current dead letters will be deleted permanently, including those on other pages."),
  run: (why) => post("dead-letters/drop", { ...letters(it, all), ...why }),
}, again);

export const deadLetters = page({
  path: "dead-letters", title: "Dead letters", about: "Messages that could not be processed. Fix the cause, then replay them.",
  fields: [FIELD.endpoint, FIELD.entity, FIELD.type, FIELD.session, ...TIMES],
  tools: (items, again) => h("div", { class: "row" }, [...new Map(items.map((it) => [it.entity, it])).values()].map((it) => [replay(it, true, again), drop(it, true, again)])),
  columns: (again) => [
    ["Event", eventOf, "id"], ["Reason", (it) => h("div", {}, h("b", {}, text(it.reason)), it.description && h("div", { class: "clip", title: it.description }, it.description_summary)), "wide"],
    ["Type", (it) => short(it.event_type)], ["Session", (it) => sessionLink(it.session)], ["Queue", (it) => short(it.entity)],
    ["Deliveries", (it) => it.delivery_count, "count"], ["Dead since", (it) => time(it.dead_at)],
    ["", (it) => h("div", { class: "row" }, look("dead-letters", it), replay(it, false, again), drop(it, false, again)), "act"],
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
  none: (query) => [query.message_id ? "No record of that message" : "The inbox is empty", "Only endpoints with `inbox = { mode = … }` keep records, for as long as their `retention`."],
});

export const outbox = page({
  path: "outbox", title: "Outbox", about: "Published messages that have not been sent yet.",
  fields: [FIELD.endpoint, FIELD.session, ...TIMES],
  columns: (again) => [
    ["Message", (it) => h("div", {}, idCode(it.message_id), it.poison && badge("stopped")), "id"], ["To", (it) => short(it.entity)], ["From", (it) => h("span", {}, it.endpoint, " ", it.event_id && eventLink(it.event_id, it.endpoint))],
    ["Tries", (it) => it.tries, "count"], ["Error", (it) => text(it.error), "wide"], ["Created", (it) => time(it.created_at)],
    ["", (it) => h("div", { class: "row" },
      sure("Retry…", `Retry message ${it.id}`, { title: "Try to send it again?", verb: "Retry", done: "Retried", run: (why) => post(`outbox/${it.id}/retry`, why) }, again),
      sure("Drop…", `Drop message ${it.id}`, { title: "Drop this message?", verb: "Drop", danger: true, done: "Dropped", about: h("p", {}, "The message will never be sent. Only the audit log records this."), run: (why) => post(`outbox/${it.id}/drop`, why) }, again)), "act"],
  ],
  none: () => ["The outbox is empty", "All published messages have been sent."],
});

// What a line of the audit is about, as something to go to.
function target({ verb, target: on, endpoint }) {
  if (verb.endsWith("-group")) return h("span", {}, link("events", { group: on.split(" ")[0], endpoint }, "a group of failures"), " ", digest(on));
  if (verb === "skip-session" || verb === "mend-session") return h("span", {}, "session ", sessionLink(on));
  if (verb.startsWith("endpoint-")) return link("endpoints", {}, on);
  if (verb.startsWith("dead-letters-")) return link("dead-letters", { entity: on }, on);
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
  none: (query) => (Object.values(query).some(Boolean) ? ["No matching actions", "Remove a filter."] : ["No actions yet", "Operator actions are recorded here with their reasons."]),
});

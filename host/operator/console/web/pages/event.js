// One event at one endpoint: what happened to it, who waits for it, what it carries, and what an operator can do.

import { get, may, me, post } from "../api.js";
import { actionButton, tellDone } from "../actions.js";
import { REASON } from "../dialog.js";
import { badge, button, code, digest, empty, eventLink, facts, h, heading, idCode, link, longName, outcomeWord, parts, plural, problem, redraw, segment, sessionLink, text, time } from "../dom.js";
import { eventActions } from "../event-actions.js";
import { contentDisclosure } from "../content.js";
import { withCopyButton } from "../copy.js";
import { flowSection } from "../flow.js";
import { message } from "../message.js";
import { eventTitle } from "../names.js";
import { preview } from "../preview.js";
import { recordingSection } from "../recording.js";
import { signalNotice, suspectSignalNotice } from "../suspect-signal.js";
import { table } from "../table.js";
import { became, timeline } from "../timeline.js";
import { failedTryNotice } from "../workflow-event.js";
import { workflowLink } from "../workflow-table.js";

// What decides between skipping and resubmitting: whether the session stands still for this event, and how much of it.
// `session`: undefined until its answer comes, null when nothing is in it.
function standing(event, session) {
  if (!event.session || session === undefined) return null;
  if (session instanceof Error) return h("p", { class: "hint" }, `Cannot read the session's state: ${session.message}`);
  const block = session?.blocked_by;
  const line = session && link("parked", { session: event.session, endpoint: event.endpoint }, plural(session.parked, "message"));
  if (["unreadable", "reset"].includes(block?.kind)) {
    return h("div", { class: "standing bad" }, h("p", { class: "what" }, "The session is blocked"), h("p", {}, "The session's state was not written by Sprag. ", link("sessions", { session: event.session, endpoint: event.endpoint }, "Repair the session"), " to resume processing."));
  }
  if (block?.event_id === event.event_id) {
    const settle = event.outcome === "handoff" ? "Complete the handoff" : "Resubmit or skip it";
    return h("div", { class: event.outcome === "handoff" ? "standing warn" : "standing bad" }, h("p", { class: "what" }, "This event blocks its session"),
      h("p", {}, session.parked ? h("span", {}, line, session.parked === 1 ? " waits" : " wait", " behind it, the oldest parked ", time(session.oldest_parked_at), `. ${settle}, and they run in order.`)
        : "No messages are parked yet. New messages in this session will be."));
  }
  if (event.outcome === "deferred" && block) {
    return h("div", { class: "standing warn" }, h("p", { class: "what" }, "Parked behind another event"), h("p", {}, eventLink(block.event_id, event.endpoint), " blocks the session; ", line, session.parked === 1 ? " is" : " are", " parked in it. Resolve the blocking event to process them in order."));
  }
  if (event.outcome !== "failed") return null;
  return h("p", { class: "hint" }, session?.blocked === null ? "The session is locked, so its state is unknown." : "This event does not block its session.");
}

// A deferred event whose message may be missing: what is recorded, and what the broker has. Neither proves the other.
function recovery(event) {
  const place = h("div", { class: "stack" });
  const path = `parked/${segment(event.event_id)}`;
  const skip = () => ({
    title: "Skip the tracking record?", verb: "Skip the record", danger: true, fields: [REASON],
    about: h("p", {}, "The host searches for the message again, then marks the event as skipped. If the message reappears, it does not run."),
    send: ({ reason }) => post(`${path}/skip-record`, { endpoint: event.endpoint, reason }),
    report: (answer) => tellDone(answer, "The record is skipped."),
  });
  const check = button("Check deferred message", async () => {
    check.disabled = true;
    place.replaceChildren(h("p", { class: "hint" }, "Searching for up to 20 seconds…"));
    try {
      const found = await get(`${path}/check`, { endpoint: event.endpoint });
      const end = found.recorded;
      place.replaceChildren(
        facts([
          ["Recorded outcome", end ? h("span", {}, badge(end.outcome), " ", time(end.at), end.is_overtaken && h("span", { class: "hint" }, " the event changed again later")) : "no final outcome"],
          ["Message", badge(found.message)],
        ]),
        table("Searched queues", [
          ["Entity", (it) => it.entity], ["Subqueue", (it) => it.part], ["Messages", (it) => it.messages, "count"],
          ["Result", (it) => (it.found !== null ? `found as ${it.found}` : it.unknown ?? "not found"), "wide"],
        ], found.places),
        h("p", {}, found.can_skip ? "The message was not found. This does not prove that it was processed." : `The record cannot be skipped: ${found.why_not}.`),
        found.can_skip ? actionButton("Skip tracking record", skip, { class: "danger" }) : "");
    } catch (error) {
      place.replaceChildren(problem(error));
    } finally {
      check.disabled = false;
    }
  });
  return h("section", {}, h("h2", {}, "Find the parked message"), h("p", { class: "hint" }, "If this event does not run after its session is unblocked, check that the broker still has its message."), check, place);
}

const known = (event) => facts([
  ["Outcome", badge(outcomeWord(event))], event.reason && !event.failed_try && ["Reason", event.reason], ["Event id", withCopyButton(code(event.event_id))],
  ["Type", link("events", { type: event.event_type }, longName(event.event_type || "No type"))], ["Session", sessionLink(event.session)],
  event.workflow && ["Workflow", workflowLink({ endpoint: event.endpoint, session: event.session, type: event.workflow })],
  event.correlation_id && ["Correlation id", link("events", { correlation: event.correlation_id }, code(event.correlation_id))],
  ["Endpoint", link("events", { endpoint: event.endpoint }, longName(event.endpoint))], ["Handler", h("span", {}, text(event.handler), " ", event.digest && digest(event.digest))],
  ["Attempts", event.attempts], event.retry_at && ["Next retry", time(event.retry_at)], ["Duplicates", event.duplicates], ["Enqueued", time(event.enqueued_at)], ["Changed", time(event.updated_at)],
  event.source_id && event.source_id !== event.event_id && ["First delivered as", idCode(event.source_id)],
  event.cause && ["Came from", h("span", {}, link("events", { id: event.cause.message_id }, idCode(event.cause.message_id)), became(event.cause.events))],
  event.elsewhere.length > 0 && ["Also at", event.elsewhere.map((it, n) => h("span", {}, n ? ", " : "", link(`events/${segment(it.event_id)}`, { endpoint: it.endpoint }, it.endpoint), " ", badge(it.outcome)))],
  event.group && ["Similar failures", link("events", { group: event.group }, "view the group")],
]);

// An error of several lines starts with its summary.
function errorText({ error, error_summary: summary }) {
  const block = (label, content) => h("pre", { class: "error", tabindex: "0", "aria-label": label }, `${error.kind}: ${content}`);
  if (summary === error.text.trimEnd()) return block("Error", error.text);
  return h("div", { class: "cause" }, block("Error", summary), h("details", {}, h("summary", {}, "Full error"), block("Full error", error.text)));
}

const waits = ({ outcome }) => ["deferred", "pending"].includes(outcome);

const unkept = (event) => empty("There is no message to show",
  event.why_no_message ?? (waits(event) ? "The message is still queued." : "The message is no longer stored; see `retention.bodies`."));

// The same id at several endpoints.
const choose = (id, choices) => h("div", { class: "empty" }, h("p", { class: "what" }, "This id exists on several endpoints"),
  h("ul", {}, choices.map((endpoint) => h("li", {}, link(`events/${segment(id)}`, { endpoint }, endpoint)))));

export function event(main, { id, query }, life) {
  const place = h("div", { class: "stack" });
  const keep = parts();
  // What is asked for besides the event: shown when it comes, and until the next answer.
  let endpoints = [];
  let session;
  let workflow;
  const flow = flowSection();
  const title = h("span", {}, "Event");
  main.append(heading(title, h("span", { class: "break" }, link("events", {}, "Events"), query.endpoint && ` at ${query.endpoint}`)), place);
  life.refresh = async () => {
    let found;
    try {
      found = await get(`events/${segment(id)}`, { endpoint: query.endpoint });
    } catch (error) {
      if (error.choices?.length) redraw(place, choose(id, error.choices));
      else if (error.status === 404) {
        redraw(place, empty("Event not found", h("span", {}, "Events appear once they are received. The message may still be ", link("waiting", {}, "waiting"), " or ", link("scheduled", {}, "scheduled"),
          ", or the event was purged. If the id is incomplete, ", link("events", { id }, "search by prefix"), ".")));
      } else throw error;
      return;
    }
    if (life.over) return;
    if (title.textContent !== eventTitle(found)) title.replaceChildren(longName(found.event_type || "No type"), found.session ? ` · ${found.session}` : "");
    document.title = `${eventTitle(found)} · Sprag`;
    const draw = () => !life.over && redraw(place, content(found));
    draw();
    await Promise.all([
      flow.load(found),
      get("endpoints").then(({ items }) => { endpoints = items.map((it) => it.endpoint); }, () => {}).then(draw),
      found.session && get("sessions", { session: found.session, endpoint: found.endpoint, limit: 1 }).then(({ items }) => { session = items[0] ?? null; }, (error) => { session = error; }).then(draw),
      (found.failed_try || found.outcome === "failed") && found.workflow && get("workflows", { session: found.session, endpoint: found.endpoint, type: found.workflow }).then(({ items }) => { [workflow] = items; }).then(draw),
    ]);
  };
  const content = (found) => {
    const blocks = session?.blocked_by?.event_id === found.event_id;
    const mayBackOff = found.outcome === "deferred" && session?.blocked === false;
    const open = found.open_action;
    const hasFailed = found.failed_try || found.error !== null;
    const recording = keep("recording", [found.recording, found.why_no_recording, hasFailed], () => recordingSection(found, hasFailed));
    return [
      found.failed_try && keep("try", [found.reason, workflow?.status, workflow?.waiting_for], () => failedTryNotice(found, workflow)),
      keep("standing", [found, session === undefined, session], () => standing(found, session)),
      found.outcome === "failed" && workflow && keep("suspect", workflow.suspect_signal, () => suspectSignalNotice(workflow)),
      found.signal && keep("signal", found.signal, () => signalNotice(found.event_id, found.endpoint, ["This is a signal of the failed workflow ", workflowLink({ endpoint: found.endpoint, session: found.session, type: found.signal.workflow }), "."])),
      open !== null && keep("open", open, () => h("p", { class: "standing warn", role: "status" }, `Action ${open} is open and will be applied when the session is next processed.`)),
      !may("operator") && keep("role", null, () => h("p", { class: "hint" }, `Your role is ${me.role}: actions require the operator role.`)),
      keep("actions", [found, blocks, mayBackOff, endpoints], () => eventActions(found, { blocks, mayBackOff }, endpoints)),
      found.error && keep("error", found.error, () => errorText(found)),
      hasFailed && recording,
      ["failed", "dead-lettered"].includes(found.outcome) && keep("preview", found.attempts, () => preview(found)),
      keep("known", found, () => known(found)),
      flow.element,
      keep("timeline", found.history, () => h("section", {}, h("h2", {}, "Timeline"), timeline(found.history, found.failed_try))),
      !hasFailed && recording,
      keep("message", [found.message, found.outcome, found.signal], () => h("section", {}, h("h2", {}, "Message"), found.message ? message(found, found.message) : found.signal?.payload ? contentDisclosure("The signal's payload", found.signal.payload) : unkept(found))),
      found.original && keep("original", found.original, () => h("section", {}, h("h2", {}, "Original message"), message(null, found.original))),
      found.outcome === "deferred" && keep("recovery", found.event_id, () => recovery(found)),
    ];
  };
}

// What happened to one event, line by line: when, what, how long it took, and what came of it.

import { badge, clock, digest, empty, h, idCode, link, outcomeWord, plural, segment, time, took } from "./dom.js";

const EXACT = { hour: "2-digit", minute: "2-digit", second: "2-digit" };
const DAY = 86_400_000;

// Where a message went, and what became of it there.
export const became = (events) => events?.map((it) => h("span", { class: "became" }, " → ", link(`events/${segment(it.event_id)}`, { endpoint: it.endpoint }, it.endpoint), " ", badge(it.outcome)));

function published(line) {
  if (line.published_count === 0) return null;
  const more = line.published_count - line.published.length;
  return h("ul", { class: "published", "aria-label": "Published messages" }, line.published.map((it) => h("li", {},
    "sent ", idCode(it.message_id), ` ${it.event_type} to ${it.entity}`, it.due_at && h("span", {}, ", due ", time(it.due_at)), became(it.events))),
  more > 0 && h("li", {}, `and ${plural(more, "more message")}`));
}

// How long after the line before. What follows at once needs no words.
function since(before, line) {
  const passed = before ? new Date(line.at) - new Date(before.at) : 0;
  const steps = [[DAY, "d"], [3_600_000, "h"], [60_000, "min"], [1_000, "s"]];
  const [size, unit] = steps.find(([size]) => passed >= size) ?? [];
  return unit && h("span", { class: "later" }, `+${Math.floor(passed / size)} ${unit}`);
}

function when(before, line) {
  const day = new Date(line.at).toDateString();
  const told = day === (before ? new Date(before.at) : new Date()).toDateString();
  return h("div", { class: "at", title: line.at }, !told && h("span", { class: "hint" }, new Date(line.at).toLocaleDateString("en-GB", { day: "numeric", month: "short" })), clock(line.at, EXACT), since(before, line));
}

export function timeline(history, isFailedTry) {
  const outcome = (line) => outcomeWord({ ...line, failed_try: isFailedTry && line.outcome === "completed" });
  if (history.length === 0) return empty("No history", "History is deleted after the period set by `retention.history`.");
  const times = (line) => [line.queued_ms !== null && `waited ${took(line.queued_ms)}`, line.took_ms !== null && `took ${took(line.took_ms)}`, line.by && `by ${line.by}`];
  return h("ol", { class: "timeline" }, history.map((line, n) => h("li", { class: `on-${line.kind} is-${outcome(line)?.replace(" ", "-") ?? "none"}` }, when(history[n - 1], line),
    h("div", { class: "step" },
      h("div", { class: "line" }, h("b", {}, line.kind === "run" ? `run, attempt ${line.attempt}` : line.kind), line.outcome && badge(outcome(line)),
        times(line).filter(Boolean).map((text) => h("span", { class: "hint" }, text)),
        line.handler && h("span", { class: "hint" }, line.handler, " ", line.digest && digest(line.digest))),
      line.reason && h("p", {}, line.reason),
      line.error && h("pre", { class: "error" }, `${line.error.kind}: ${line.error.text}`),
      line.log && h("details", {}, h("summary", {}, "Log and stack trace"), h("pre", { tabindex: "0" }, line.log)),
      line.why_no_log && h("p", { class: "hint" }, `The log is hidden: ${line.why_no_log}.`),
      line.retry_at && h("p", { class: "hint" }, "retry ", time(line.retry_at)),
      published(line)))));
}

// Previews a resubmission by replaying the event, or its whole session, on the deployed version and the current state.

import { failed, operator } from "./actions.js";
import { post } from "./api.js";
import { show } from "./dialog.js";
import { badge, button, code, digest, empty, facts, h, idCode, problem, text } from "./dom.js";
import { indentJson } from "./json.js";
import { table } from "./table.js";

/** @typedef {{area: string, subject: string, before: string | null, after: string | null}} Difference */
/**
 * @typedef {{verdict: string, fails: boolean, conclusive: boolean, truncated: boolean, before: string, after: string,
 *   recorded_digest: string, digest: string, differences: Difference[], unrecorded: string[], log: string,
 *   stopped_at: string | null}} Report
 */
/** @typedef {{event_id: string, event_type: string, report: Report | null, why_not: string | null}} EventReplay */

/** @param {string | null} value */
const block = (value) => (value === null ? text(null) : h("pre", { tabindex: "0" }, indentJson(value)));

/** @type {[string, (difference: Difference) => unknown][]} */
const COLUMNS = [
  ["Effect", ({ area, subject }) => h("span", {}, badge(area), " ", code(subject))],
  ["Recorded", ({ before }) => block(before)],
  ["Preview", ({ after }) => block(after)],
];

/** @param {Report} report */
function conclusion({ verdict, fails, stopped_at: request }) {
  if (!request) return fails ? "The preview failed." : "The preview succeeded.";
  const progress = verdict === "gets-further" ? "passed the original failure, then stopped" : "stopped";
  return `The preview ${progress} at the unrecorded request ${request}.`;
}

/** @param {Report} report */
function render(report) {
  const gaps = [...report.unrecorded, ...(report.truncated ? ["inputs beyond the recording's size limit"] : [])];
  return h(
    "div",
    { class: "stack" },
    h("p", { class: "what" }, badge(report.verdict), " ", conclusion(report)),
    facts([
      [report.recorded_digest ? ["Recorded on ", digest(report.recorded_digest)] : "Now", report.before],
      [["Preview on ", digest(report.digest)], report.after],
    ]),
    gaps.length > 0 &&
      h(
        "div",
        { class: "standing warn" },
        h("p", { class: "what" }, "Not recorded, so a resubmit may differ"),
        gaps.map((gap) => h("p", { class: "break" }, gap)),
      ),
    table("Differences", COLUMNS, report.differences),
    report.log && h("details", {}, h("summary", {}, "Log of the preview"), block(report.log)),
  );
}

/** @param {{event_id: string, endpoint: string}} event */
export function preview({ event_id: event, endpoint }) {
  const result = h("div", { "aria-live": "polite" });
  const run = async () => {
    start.disabled = true;
    try {
      const [replay] = (await post("replay", { event, endpoint, current_state: true })).items;
      result.replaceChildren(replay.report ? render(replay.report) : empty("No preview", replay.why_not));
    } catch (error) {
      result.replaceChildren(problem(error));
    } finally {
      start.disabled = false;
    }
  };
  const start = button("Preview resubmit", run, operator());
  const about = "Runs the deployed version on the current state, with recorded SQL and HTTP results. Commits nothing.";
  return h(
    "section",
    { class: "stack", "aria-label": "Preview" },
    h("div", { class: "tools" }, start, h("p", { class: "hint" }, about)),
    result,
  );
}

/** @param {EventReplay} replay */
function step({ event_id: event, event_type: type, report, why_not: whyNot }) {
  const caveat = report && !report.conclusive && " (inconclusive)";
  const title = h("summary", {}, idCode(event), ` ${type} `, badge(report?.verdict ?? "not run"), caveat);
  const details = h("details", {}, title);
  // A session can have thousands of messages, so a report is drawn when it is opened.
  details.addEventListener("toggle", () => details.append(report ? render(report) : h("p", {}, whyNot)), {
    once: true,
  });
  return details;
}

/** @param {{session: string, endpoint: string}} line */
export function rehearseButton({ session, endpoint }) {
  const run = async () => {
    start.disabled = true;
    try {
      const { items, end, summary } = await post("replay/session", { session, endpoint });
      const isCertain = items.every((/** @type {EventReplay} */ { report }) => report?.conclusive ?? true);
      const about =
        "The deployed version ran the failed message and then the parked ones on a private copy of the state. " +
        "Nothing was committed or sent. Only the failed message has recorded SQL and HTTP results: " +
        "other statements return no rows, and other requests fail.";
      show(
        `Rehearsal of the session ${session}`,
        h(
          "div",
          { class: "stack rehearsal" },
          h("p", { class: "what" }, badge(end), ` Result: ${summary}.`),
          !isCertain && h("p", { class: "standing warn" }, "Some inputs were not recorded, so the repair may differ."),
          items.map(step),
          h("p", { class: "hint" }, about),
        ),
      );
    } catch (error) {
      failed(error);
    } finally {
      start.disabled = false;
    }
  };
  const start = button("Rehearse repair", run, { ...operator(), "aria-label": `Rehearse repair of ${session}` });
  return start;
}

// Previews a resubmission by replaying the event on the deployed version and the current state.

import { operator } from "./actions.js";
import { post } from "./api.js";
import { badge, button, code, digest, empty, facts, h, problem, text } from "./dom.js";
import { indentJson } from "./json.js";
import { table } from "./table.js";

/** @typedef {{area: string, subject: string, before: string | null, after: string | null}} Difference */
/**
 * @typedef {{verdict: string, fails: boolean, conclusive: boolean, truncated: boolean, before: string, after: string,
 *   recorded_digest: string, digest: string, differences: Difference[], unrecorded: string[], log: string}} Report
 */

/** @param {string | null} value */
const block = (value) => (value === null ? text(null) : h("pre", { tabindex: "0" }, indentJson(value)));

/** @type {[string, (difference: Difference) => unknown][]} */
const COLUMNS = [
  ["Effect", ({ area, subject }) => h("span", {}, badge(area), " ", code(subject))],
  ["Recorded", ({ before }) => block(before)],
  ["Preview", ({ after }) => block(after)],
];

/** @param {Report} report */
function render(report) {
  const gaps = [...report.unrecorded, ...(report.truncated ? ["inputs beyond the recording's size limit"] : [])];
  return h(
    "div",
    { class: "stack" },
    h("p", { class: "what" }, badge(report.verdict), report.fails ? " The preview failed." : " The preview succeeded."),
    facts([
      [["Recorded on ", digest(report.recorded_digest)], report.before],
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

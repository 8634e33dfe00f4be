// What a session waits for, with links to the cause and the repair.

import { disclosure } from "./content.js";
import { breakable, dotted, h, link, number, redraw, segment, sessionLink, time, timestampAndAge } from "./dom.js";
import { RETRY, workflowButton, oneWorkflow } from "./workflow-actions.js";
import { errorLine, workflowAddress } from "./workflow-table.js";

/** @import { Failure } from "./workflow-table.js" */
/**
 * @typedef {object} SessionWait
 * @property {string} kind
 * @property {boolean} is_awaited
 * @property {string} text
 * @property {string} endpoint
 * @property {string} session
 * @property {string | null} since
 * @property {string | null} until
 * @property {string | null} event_id
 * @property {string | null} workflow
 * @property {string | null} called_session
 * @property {Failure | null} error
 * @property {string | null} error_summary
 */

const FAILURES = ["failing-step", "failure", "unreadable"];
// Further waits are folded, so that the rest of the page stays in reach.
const UNFOLDED_WAITS = 5;
/** @type {Record<string, string>} */
const UNTIL_LABELS = { "failing-step": "next try", step: "next try", backoff: "next try", timer: "due", sleep: "ends" };
/** @type {Record<string, string>} */
const EVENT_LABELS = { "failing-step": "See the failed try", failure: "See the failed event" };

/** @param {SessionWait} wait */
export function causeLink({ kind, event_id: event, endpoint, session }) {
  if (kind === "unreadable") return link("sessions", { session, endpoint }, "Repair the session");
  return event && link(`events/${segment(event)}`, { endpoint }, EVENT_LABELS[kind] ?? "See the event");
}

/** @param {SessionWait} wait @param {string} shownSession */
function waitItem(wait, shownSession) {
  const { kind, endpoint, session, since, until, called_session: called } = wait;
  const isFailure = FAILURES.includes(kind);
  const workflow = wait.workflow === null ? null : { endpoint, session, type: wait.workflow };
  const circumstances = dotted([
    since && ["since ", timestampAndAge(since)],
    until && [`${UNTIL_LABELS[kind] ?? "times out"} `, time(until)],
    session !== shownSession && ["in session ", sessionLink(session)],
    called && ["called session ", sessionLink(called)],
    `at ${endpoint}`,
  ]);
  const retry = { "aria-label": `Retry ${wait.workflow} of ${session}` };
  return h(
    "li",
    { class: `standing wait ${isFailure ? "bad" : "info"}` },
    h(
      "div",
      {},
      h("p", { class: "what" }, breakable(wait.text)),
      errorLine(wait),
      h("p", { class: "hint" }, circumstances),
    ),
    h(
      "div",
      { class: "tools" },
      causeLink(wait),
      workflow && h("a", { href: workflowAddress(workflow) }, "Timeline"),
      workflow && isFailure && workflowButton(RETRY, oneWorkflow(workflow), retry),
    ),
  );
}

/**
 * The list's element, and the function that shows new waits in it. A refresh does not fold it again.
 * @param {string} shownSession
 */
export function waitList(shownSession) {
  const first = h("ul", { class: "waits" });
  const rest = h("ul", { class: "waits" });
  const count = h("span", {});
  const fold = disclosure(count, () => rest);
  const element = h("div", { class: "stack compact" }, first, fold);
  let shown = "";

  /** @param {SessionWait[]} waits */
  function update(waits) {
    if (JSON.stringify(waits) === shown) return;
    shown = JSON.stringify(waits);
    const items = waits.map((wait) => waitItem(wait, shownSession));
    redraw(first, items.slice(0, UNFOLDED_WAITS));
    redraw(rest, items.slice(UNFOLDED_WAITS));
    count.textContent = `${number(rest.children.length)} more`;
    fold.hidden = rest.children.length === 0;
  }
  return { element, update };
}

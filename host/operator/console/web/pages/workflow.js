// One workflow: where it stands, what an operator can do, and its timeline.

import { find } from "../api.js";
import { contentBlock, contentDisclosure, disclosure, excerpt } from "../content.js";
import {
  button,
  digest,
  empty,
  eventLink,
  facts,
  h,
  heading,
  link,
  longName,
  number,
  parts,
  plural,
  redraw,
  section,
  segment,
  sessionLink,
  text,
  timestamp,
  timestampAndAge,
} from "../dom.js";
import { suspectSignalNotice } from "../suspect-signal.js";
import { CANCEL, RETRY, RETRY_STEP, SIGNAL, oneWorkflow, workflowButton } from "../workflow-actions.js";
import {
  errorLine,
  operationNames,
  statusBadges,
  unshieldedLine,
  workflowAddress,
  workflowLink,
} from "../workflow-table.js";
import { calleeLink, cancellationTable, operationTimeline } from "../workflow-timeline.js";

/** @import { Content } from "../content.js" */
/** @import { WorkflowLine, WorkflowRef } from "../workflow-table.js" */
/** @import { Cancellation, Operation } from "../workflow-timeline.js" */
/**
 * @typedef {object} WorkflowJournal
 * @property {string | null} start_event_id
 * @property {string | null} journal_started_at
 * @property {Content | null} input
 * @property {Content | null} output
 * @property {Content | null} custom_status
 * @property {WorkflowRef | null} called_by
 * @property {string[]} receives
 * @property {string[]} awaits
 * @property {Record<string, number>} kept_signals
 * @property {Operation[]} timeline
 * @property {Cancellation[]} cancellations
 * @property {number | null} earlier
 */
/** @typedef {WorkflowLine & WorkflowJournal} WorkflowDetail */

/** The tone and the headline of each status. @type {Record<string, [string, string]>} */
const HEADLINES = {
  failed: ["bad", "Failed, and waits for an operator"],
  failing: ["bad", "A step keeps failing"],
  waiting: ["info", "Waiting"],
  running: ["info", "Running"],
  "not-started": ["info", "Has signals, but no start message yet"],
  completed: ["good", "Completed"],
  cancelled: ["warn", "Cancelled"],
  skipped: ["warn", "Ended without a result"],
};
const LISTED_CALLEES = 3;
const ENDED = ["completed", "cancelled", "skipped"];

/** The calls that need an operator, which the workflow's own status does not show. @param {WorkflowDetail} workflow */
function calleeLines({ status, timeline }) {
  const calls = timeline.flatMap(({ call }) => call ?? []);
  const troubled = calls.filter((call) => call.status === "failed" || call.status === "failing");
  const links = troubled.slice(0, LISTED_CALLEES).map((call, index) => [index > 0 && ", ", calleeLink(call)]);
  const more = troubled.length > LISTED_CALLEES && ` and ${number(troubled.length - LISTED_CALLEES)} more`;
  const isRepaired = status === "failed" && calls.some((call) => call.is_repaired);
  return [
    troubled.length > 0 && h("p", { class: "bad-text" }, "Called workflows are failing: ", links, more),
    isRepaired && h("p", {}, h("b", {}, "The failed call has succeeded since. Retry this workflow to continue.")),
  ];
}

/** @param {WorkflowDetail} workflow */
function standing(workflow) {
  const { status, waiting_for: operations, since, event_id: event, endpoint } = workflow;
  const [tone, headline] = HEADLINES[status];
  const cause = status === "failed" ? "See the failed event" : "See the last recorded try";
  return h(
    "div",
    { class: `standing wait ${tone}` },
    h(
      "div",
      {},
      h("p", { class: "what" }, headline, operations.length > 0 && [": ", operationNames(operations)]),
      errorLine(workflow),
      unshieldedLine(workflow),
      calleeLines(workflow),
      h("p", { class: "hint" }, !ENDED.includes(status) && "since ", timestampAndAge(since)),
    ),
    h("div", { class: "tools" }, event && link(`events/${segment(event)}`, { endpoint }, cause)),
  );
}

/** @param {WorkflowDetail} workflow */
function canRetry({ status, timeline }) {
  return ["failed", "failing"].includes(status) || timeline.some(({ state }) => state === "retrying");
}

/** @param {WorkflowDetail} workflow */
function failedSteps({ status, timeline }) {
  const steps = timeline.filter(({ kind, state }) => status === "failed" && kind === "step" && state === "failed");
  return steps.map(({ position, name }) => `${position} ${name}`);
}

/** @param {WorkflowDetail} workflow */
function actions(workflow) {
  if (ENDED.includes(workflow.status)) return null;
  const steps = failedSteps(workflow);
  const target = {
    ...oneWorkflow(workflow),
    signals: workflow.receives,
    awaited: workflow.awaits[0],
    failedSteps: steps,
  };
  return h(
    "div",
    { class: "actions", role: "group", "aria-label": "Actions" },
    canRetry(workflow) && workflowButton(RETRY, target, { class: "primary" }),
    steps.length > 0 && workflowButton(RETRY_STEP, target, { label: "Retry a step…" }),
    workflow.receives.length > 0 && workflowButton(SIGNAL, target),
    workflow.status !== "not-started" && workflowButton(CANCEL, target),
  );
}

/** @param {WorkflowDetail} workflow */
function workflowFacts(workflow) {
  const { endpoint, handler, called_by: caller, start_event_id: start, journal_started_at: journalStart } = workflow;
  const kept = Object.entries(workflow.kept_signals).map(([type, count]) => `${number(count)} × ${type}`);
  const hasRestarted = journalStart !== null && Date.parse(journalStart) > Date.parse(workflow.started_at);
  return facts([
    ["Status", statusBadges(workflow)],
    ["Session", sessionLink(workflow.session)],
    caller && ["Called by", [workflowLink(caller), " in ", sessionLink(caller.session)]],
    ["Endpoint", link("workflows", { endpoint }, longName(endpoint))],
    ["Handler", [text(handler && link(`handlers/${segment(handler)}`, {}, handler)), " ", digest(workflow.digest)]],
    ["Started", timestamp(workflow.started_at)],
    hasRestarted && ["Restarted", timestamp(journalStart)],
    start && ["Start event", eventLink(start, endpoint)],
    kept.length > 0 && ["Signals not yet received", kept.join(", ")],
  ]);
}

/** @param {string} label @param {Content} content */
function previewedContent(label, content) {
  const preview = h("code", { class: "preview" }, excerpt(content.text ?? ""));
  return disclosure([label, " ", preview], () => contentBlock(label, content));
}

/** @param {WorkflowDetail} workflow @param {boolean} isLatest */
function pager(workflow, isLatest) {
  const { timeline, earlier, operations } = workflow;
  if (earlier === null && isLatest) return null;
  /** @param {number} [before] */
  const turn = (before) => () => (location.hash = workflowAddress(workflow, before));
  const range = `${number(timeline[0]?.position)} to ${number(timeline.at(-1)?.position)}`;
  return h(
    "nav",
    { class: "pager", "aria-label": "Pagination" },
    button("← Earlier", turn(earlier ?? undefined), { disabled: earlier === null, "data-turn": "back" }),
    h("span", {}, `${range} of ${plural(operations, "operation")}`),
    button("Latest →", turn(), { disabled: isLatest, "data-turn": "on" }),
  );
}

/**
 * @param {HTMLElement} main
 * @param {{ id: string, query: Record<string, string> }} route
 * @param {{ refresh: (() => Promise<void>) | null, again: () => Promise<void> }} life
 */
export function workflow(main, { id: session, query }, life) {
  const content = h("div", { class: "stack" });
  const keep = parts();
  const timeline = operationTimeline();
  const values = h("div", { class: "stack compact" });
  const timelineBody = h("div", {});
  const timelineSection = section("Timeline", timelineBody);
  const noOperations = empty("No operations", "Steps, sleeps, signals and calls appear here once they are opened.");
  const advice = [
    "Its start may still be queued. A workflow is also deleted one inbox.retention after its end. See the session ",
    sessionLink(session),
    ".",
  ];
  const missing = empty("Workflow not found", advice);
  const about = h("span", {}, link("workflows", {}, "Workflows"), query.endpoint && ` at ${query.endpoint}`);
  main.append(heading([longName(query.type ?? "Workflow"), ` · ${session}`], about), content);
  document.title = `${query.type ?? "Workflow"} · ${session} · Sprag`;

  life.refresh = async () => {
    /** @type {WorkflowDetail | null} */
    const detail = await find("workflows/detail", { ...query, session });
    if (detail === null) {
      redraw(content, missing);
      return;
    }
    const { timeline: operations, ...summary } = detail;
    const { input, output, cancellations, custom_status: status } = detail;
    redraw(
      values,
      input && keep("input", input, () => contentDisclosure("Input", input)),
      status && keep("status", status, () => previewedContent("Custom status", status)),
      output && keep("output", output, () => previewedContent("Return value", output)),
    );
    if (operations.length > 0) timeline.update(operations, detail.endpoint);
    redraw(timelineBody, pager(detail, !query.before), operations.length > 0 ? timeline.element : noOperations);
    redraw(
      content,
      keep("standing", [summary, operations.map(({ call }) => call)], () => standing(detail)),
      keep("suspect", detail.suspect_signal, () => suspectSignalNotice(detail)),
      keep("actions", [detail.status, detail.receives, detail.awaits, canRetry(detail), failedSteps(detail)], () =>
        actions(detail),
      ),
      keep("facts", summary, () => workflowFacts(detail)),
      values,
      cancellations.length > 0 &&
        keep("cancellations", cancellations, () => section("Cancellations", cancellationTable(cancellations))),
      timelineSection,
    );
  };
}

// A workflow's operations as bars on a time axis. A row opens to show the operation's tries, result and error.

import { contentBlock, excerpt } from "./content.js";
import {
  badge,
  breakable,
  button,
  eventLink,
  facts,
  h,
  link,
  longName,
  number,
  redraw,
  sessionLink,
  text,
  time,
  timestamp,
  took,
} from "./dom.js";
import { shortSession } from "./names.js";
import { table } from "./table.js";
import { workflowAddress } from "./workflow-table.js";

/** @import { Content } from "./content.js" */
/** @import { Failure } from "./workflow-table.js" */
/**
 * @typedef {{ number: number, started_at: string, took_ms: number, event_id: string, error: string | null }} StepTry
 */
/**
 * @typedef {object} Callee
 * @property {string} entity
 * @property {string | null} endpoint
 * @property {string} session
 * @property {string} type
 * @property {string} message_id
 * @property {string | null} status
 * @property {boolean} is_repaired
 */
/**
 * @typedef {object} Operation
 * @property {number} position
 * @property {string} kind
 * @property {string} name
 * @property {number | null} scope
 * @property {string} state
 * @property {boolean} unshielded
 * @property {string} opened_at
 * @property {string | null} ended_at
 * @property {number} duration_ms
 * @property {string | null} due_at
 * @property {Content | null} result
 * @property {Failure | null} error
 * @property {Content | null} error_data
 * @property {Content | null} key
 * @property {string[]} retracted_signals
 * @property {string | null} signal
 * @property {string | null} event_id
 * @property {StepTry[]} tries
 * @property {Callee | null} call
 */

/** @typedef {{ at: string, after: number, scope: number | null, reason: string }} Cancellation */

/** @type {Record<string, string>} */
const DUE_LABELS = { step: "Next try", sleep: "Ends", receive: "Times out", scope: "Times out" };

/** @param {Operation} operation */
function needsAttention({ state, ended_at: endedAt, tries, unshielded }) {
  return unshielded || endedAt === null || state === "failed" || tries.some((stepTry) => stepTry.error !== null);
}

/**
 * The style sheet places a bar by these offsets and the list's `--span`, so that a growing axis redraws no row.
 * @param {string} classes @param {number} offset @param {number} duration
 */
function bar(classes, offset, duration) {
  const element = h("span", { class: classes });
  element.style.setProperty("--offset", offset);
  element.style.setProperty("--duration", duration);
  return element;
}

/** @param {Operation} operation @param {number} origin */
function track({ kind, state, opened_at: openedAt, ended_at: endedAt, duration_ms: duration, tries }, origin) {
  const tryBars = tries.map(({ started_at: startedAt, took_ms: tookMs, error }) =>
    bar(error === null ? "bar try" : "bar try is-failed", Date.parse(startedAt) - origin, tookMs),
  );
  const whole = bar(`bar of-${kind} is-${state}`, Date.parse(openedAt) - origin, duration);
  whole.classList.toggle("unfinished", endedAt === null);
  return h("span", { class: "track", "aria-hidden": "true" }, whole, tryBars);
}

/**
 * One line on the result. A signal's body is a message body, so it is shown only in the opened row.
 * @param {Operation} operation
 */
function resultPreview({ state, error, signal, result, call, unshielded }) {
  if (unshielded)
    return h("span", { class: "result bad-text" }, "unshielded after the cancellation, so it did not run");
  if (call?.is_repaired) return h("span", { class: "result" }, "failed, and has succeeded since");
  if (error && state === "completed") return h("span", { class: "result" }, excerpt(`then cancelled: ${error.text}`));
  if (error) return h("span", { class: "result bad-text" }, excerpt(`${error.kind}: ${error.text}`));
  if (signal) return h("span", { class: "result" }, `received ${signal}`);
  if (result?.text) return h("code", { class: "result" }, excerpt(result.text));
  return call && h("span", { class: "result whole" }, `${call.status ?? ""} in session ${shortSession(call.session)}`);
}

/** @param {Operation} operation @param {number} origin */
function rowSummary(operation, origin) {
  const lastTry = operation.tries.at(-1)?.number ?? 0;
  const scope = operation.scope !== null && h("span", { class: "hint" }, ` in scope #${number(operation.scope)}`);
  return [
    h("span", { class: "position" }, number(operation.position)),
    h("span", { class: "label" }, breakable(operation.name), scope, resultPreview(operation)),
    h("span", { class: "state" }, badge(operation.state), lastTry > 1 && h("span", {}, `${number(lastTry)} tries`)),
    h("span", { class: "duration" }, took(operation.duration_ms)),
    track(operation, origin),
  ];
}

/** @param {StepTry[]} tries @param {string} endpoint */
function tryTable(tries, endpoint) {
  /** @type {[string, (stepTry: StepTry) => unknown, string?][]} */
  const columns = [
    ["Try", (stepTry) => number(stepTry.number), "count"],
    ["Event", (stepTry) => eventLink(stepTry.event_id, endpoint), "id"],
    ["Started", (stepTry) => timestamp(stepTry.started_at), "when"],
    ["Took", (stepTry) => took(stepTry.took_ms), "count when"],
    ["Error", ({ error }) => text(error && h("span", { class: "clip bad-text", title: error }, error)), "wide"],
  ];
  const omitted = "Earlier tries are among the session's events.";
  return [
    h("div", { class: "page" }, table("Tries", columns, tries)),
    tries[0].number > 1 && h("p", { class: "hint" }, omitted),
  ];
}

/** @param {Cancellation[]} cancellations */
export function cancellationTable(cancellations) {
  /** @type {[string, (cancellation: Cancellation) => unknown, string?][]} */
  const columns = [
    ["Cancelled", ({ scope }) => text(scope === null ? "The workflow" : `Scope #${number(scope)}`)],
    ["Time", ({ at }) => timestamp(at), "when"],
    ["After operation", ({ after }) => number(after), "count"],
    ["Reason", ({ reason }) => h("span", { class: "clip", title: reason }, reason), "wide"],
  ];
  return h("div", { class: "page" }, table("Cancellations", columns, cancellations));
}

/** @param {Callee} callee */
export function calleeLink({ endpoint, session, type }) {
  return h(
    "a",
    { href: workflowAddress({ endpoint: endpoint ?? "", session, type }) },
    longName(type),
    ` · ${session}`,
  );
}

/** @param {Callee} callee */
function calleeFacts(callee) {
  const { session, endpoint, message_id: id, type, status } = callee;
  return [
    status && ["Called workflow", [calleeLink(callee), " ", badge(status)]],
    ["Called session", sessionLink(session)],
    ["Call's event", link("events", { id, endpoint }, longName(type))],
  ];
}

/** @param {Operation} operation @param {string} endpoint */
function rowDetails(operation, endpoint) {
  const { ended_at: endedAt, due_at: dueAt, event_id: event, call, error, result, tries } = operation;
  const isTryEvent = tries.some((stepTry) => stepTry.event_id === event);
  return [
    facts([
      ["Opened", timestamp(operation.opened_at)],
      endedAt && ["Ended", timestamp(endedAt)],
      dueAt && [DUE_LABELS[operation.kind] ?? "Due", time(dueAt)],
      event && !isTryEvent && ["Event", eventLink(event, call?.endpoint ?? endpoint)],
      ...operation.retracted_signals.map((signal) => ["Retracted signal", eventLink(signal, endpoint)]),
      ...(call ? calleeFacts(call) : []),
    ]),
    error && h("pre", { class: "error", tabindex: "0", "aria-label": "Error" }, `${error.kind}: ${error.text}`),
    operation.error_data && contentBlock("Error data", operation.error_data),
    operation.key && contentBlock("Key", operation.key),
    result && contentBlock("Result", result),
    tries.length > 0 && tryTable(tries, endpoint),
  ];
}

/** A row keeps its elements, so that a refresh neither closes it nor takes its focus. */
class Row {
  #summary = h("summary", {});
  #body = h("div", { class: "disclosed" });
  #details = h("details", { ontoggle: () => this.#drawBody() }, this.#summary, this.#body);
  #shownSummary = "";
  #shownBody = "";
  #endpoint;
  #operation;
  element = h("li", {}, this.#details);

  /** @param {Operation} operation @param {string} endpoint */
  constructor(operation, endpoint) {
    this.#operation = operation;
    this.#endpoint = endpoint;
  }

  /** @param {Operation} operation @param {number} origin */
  update(operation, origin) {
    const data = JSON.stringify([operation, origin]);
    if (data === this.#shownSummary) return;
    this.#shownSummary = data;
    this.#operation = operation;
    this.#summary.replaceChildren(...rowSummary(operation, origin));
    this.#drawBody();
  }

  #drawBody() {
    // An open operation's duration changes with every refresh, and only the summary shows it.
    const data = JSON.stringify({ ...this.#operation, duration_ms: null });
    if (!this.#details.open || data === this.#shownBody) return;
    this.#shownBody = data;
    redraw(this.#body, rowDetails(this.#operation, this.#endpoint));
  }
}

/** @param {number} origin @param {number} span */
function axisLabels(origin, span) {
  return [timestamp(new Date(origin).toISOString()), h("span", {}, `+${took(span)}`)];
}

/** The timeline's element, and the function that shows new operations in it. */
export function operationTimeline() {
  /** @type {Map<string, Row>} */
  let rows = new Map();
  const count = h("span", { class: "hint" });
  const axis = h("span", { class: "axis" });
  const list = h("ol", { "aria-label": "Operations" });
  const titles = [
    h("span", { class: "position" }, "#"),
    h("span", { class: "label" }, "Operation and result"),
    h("span", { class: "state" }, "State"),
    h("span", { class: "duration" }, "Duration"),
  ];
  const chart = h("div", { class: "operations" }, h("div", { class: "titles" }, titles, axis), list);
  const toggleFilter = () => filter.setAttribute("aria-pressed", String(chart.classList.toggle("only-marked")));
  const filter = button("Only open or failed", toggleFilter, { "aria-pressed": "false" });
  const element = h("div", { class: "stack compact" }, h("div", { class: "tools" }, filter, count), chart);

  /** @param {Operation[]} operations At least one. @param {string} endpoint */
  function update(operations, endpoint) {
    const origin = Date.parse(operations[0].opened_at);
    const ends = operations.map((operation) => Date.parse(operation.opened_at) + operation.duration_ms);
    const span = Math.max(...ends) - origin;
    const previous = rows;
    rows = new Map();
    for (const operation of operations) {
      // Positions begin again when the function restarts.
      const key = `${operation.position} ${operation.opened_at}`;
      const row = previous.get(key) ?? new Row(operation, endpoint);
      row.update(operation, origin);
      row.element.classList.toggle("marked", needsAttention(operation));
      rows.set(key, row);
    }
    const marked = operations.filter(needsAttention).length;
    count.textContent = `Open, failed or tried again: ${number(marked)} of ${number(operations.length)}`;
    list.style.setProperty("--span", Math.max(span, 1));
    redraw(axis, axisLabels(origin, span));
    const elements = [...rows.values()].map((row) => row.element);
    redraw(list, elements);
  }
  return { element, update };
}

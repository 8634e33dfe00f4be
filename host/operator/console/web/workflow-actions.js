// Signals, cancels or retries the workflows that match a filter. Each action is previewed before it is confirmed.

import { actionButton, nothingTo } from "./actions.js";
import { post } from "./api.js";
import { MAY_SAY_WHY, REASON, ask } from "./dialog.js";
import { badge, h, longName, number, plural } from "./dom.js";
import { asked, filterLine } from "./filters.js";
import { followReceipts } from "./outcomes.js";

/** @import { Plan } from "./actions.js" */
/** @import { Field, Values } from "./dialog.js" */
/** @import { Outcome, Receipt } from "./outcomes.js" */
/** @import { WorkflowRef } from "./workflow-table.js" */
/** @typedef {Record<string, string | undefined>} Filter */
/** @typedef {WorkflowRef & { status: string, refused: boolean, text: string }} ActionItem */
/**
 * @typedef {{ count: number, refused: number, items: ActionItem[], targets: object[], receipts: Receipt[] }} ActionResult
 */
/** @typedef {{ request: { body?: string }, result: ActionResult }} Preview */
/**
 * @typedef {object} Action
 * @property {string} path
 * @property {string} verb
 * @property {string} about
 * @property {boolean} [isDestructive]
 * @property {(target: Target) => Field[]} [fields] What the preview needs besides the filter.
 * @property {(values: Values) => object} [parameters]
 */
/**
 * @typedef {object} Target
 * @property {() => Filter} filter Called on a click, so that it includes what was just typed.
 * @property {string[]} [signals] The types that the workflows receive, if these are known.
 * @property {string} [awaited] The one to preselect.
 * @property {string[]} [failedSteps] Each has its number and its name.
 */

const GRACEFUL = "Let the function compensate";
const FORCED = "End at once, without compensation";

/** @type {Action} */
export const RETRY = {
  path: "workflows/retry",
  verb: "Retry",
  about: "A step that waits for its next try is tried now. A failed workflow continues, as do its failed children.",
};

/** @type {Action} */
export const RETRY_STEP = {
  ...RETRY,
  about: "The workflow continues, and this failed step is tried again even if the workflow's error does not name it.",
  fields: ({ failedSteps = [] }) => [{ name: "step", label: "Step", type: "choice", choices: failedSteps }],
  parameters: ({ step }) => ({ steps: [step.split(" ")[0]] }),
};

/** @type {Action} */
export const SIGNAL = {
  path: "workflows/signal",
  verb: "Signal",
  about: "The signal is a message to the workflow's session. A workflow keeps it until it receives that type.",
  fields: ({ signals = [], awaited }) => [
    {
      name: "signal",
      label: "Signal",
      required: true,
      ...(signals.length > 0 && { type: "choice", choices: signals, value: awaited }),
    },
    { name: "body", label: "Body", type: "text-area", rows: 4, hint: "Optional." },
    { name: "contentType", label: "Content type", placeholder: "application/json" },
  ],
  parameters: ({ signal, body, contentType }) => ({
    signal: signal.trim(),
    body: body || undefined,
    content_type: contentType.trim() || undefined,
  }),
};

/** @type {Action} */
export const CANCEL = {
  path: "workflows/cancel",
  verb: "Cancel",
  about: "A cancellation cannot be undone. It also reaches the workflows that a cancelled one has called.",
  isDestructive: true,
  fields: () => [{ name: "mode", label: "Mode", type: "choice", choices: [GRACEFUL, FORCED] }],
  parameters: ({ mode }) => ({ force: mode === FORCED }),
};

/** @param {string} title @param {ActionItem[]} items @param {number} total */
function itemList(title, items, total) {
  if (total === 0) return null;
  const lines = items.map(({ type, session, status, text }) =>
    h("li", {}, badge(status), " ", longName(type), " · ", longName(session), h("div", { class: "hint" }, text)),
  );
  const count = items.length < total ? `the first ${number(items.length)} of ${number(total)}` : number(total);
  return [
    h("h3", {}, `${title} (${count})`),
    h("ul", { class: "affected", tabindex: "0", "aria-label": title }, lines),
  ];
}

/** @param {ActionResult} result */
function affectedWorkflows({ count, refused, items }) {
  const included = items.filter((item) => !item.refused);
  const excluded = items.filter((item) => item.refused);
  return h("div", {}, itemList("Included", included, count), itemList("Left out", excluded, refused));
}

/**
 * Asks for the action's parameters if it has any. Resolves with undefined if the operator closes that dialog.
 * @param {Action} action
 * @param {Target} target
 * @param {Filter} filter
 * @returns {Promise<Preview | undefined>}
 */
function requestPreview(action, target, filter) {
  /** @param {Values} values */
  const run = async (values) => {
    /** @type {object} */
    const request = { filter: asked(filter), ...action.parameters?.(values) };
    return { request, result: await post(action.path, { ...request, confirm: false }) };
  };
  if (!action.fields) return run({});
  const about = [h("p", {}, action.about), filterLine(filter)];
  return ask({ title: `${action.verb} workflows`, about, verb: "Preview", fields: action.fields(target), run });
}

/** @param {ActionItem} item @returns {Outcome} */
const refusal = ({ text, ...workflow }) => ({ state: "refused", text, workflow });

/** @param {Action} action @param {Target} target @returns {Promise<Plan | undefined>} */
async function plan(action, target) {
  const filter = target.filter();
  const preview = await requestPreview(action, target, filter);
  if (preview === undefined) return;
  const { count, refused, targets } = preview.result;
  const selection = [filterLine(filter), affectedWorkflows(preview.result)];
  if (count === 0) return nothingTo(action.verb, selection, refused === 0 && h("p", {}, "No workflow matches."));
  const verb = `${action.verb} ${plural(count, "workflow")}`;
  const { body } = preview.request;
  const request = { ...preview.request, previewed: targets, confirm: true };
  return {
    title: `${verb}?`,
    verb,
    danger: action.isDestructive,
    about: [
      h("p", {}, action.about),
      body && h("pre", { tabindex: "0", "aria-label": "Signal body" }, body),
      selection,
    ],
    fields: [action.isDestructive ? REASON : MAY_SAY_WHY],
    send: ({ reason }) => post(action.path, { ...request, reason: reason.trim() || undefined }),
    report: (/** @type {ActionResult} */ { receipts, items }) => {
      const known = items.filter((item) => item.refused).map(refusal);
      followReceipts(verb, receipts, { known, isRepair: action.path === RETRY.path });
    },
  };
}

/**
 * @param {Action} action
 * @param {Target} target
 * @param {{ label?: string } & Record<string, unknown>} [options] The label, and the button's attributes.
 */
export function workflowButton(action, target, { label = `${action.verb}…`, ...attributes } = {}) {
  return actionButton(label, () => plan(action, target), { class: action.isDestructive && "danger", ...attributes });
}

/** @param {WorkflowRef} workflow @returns {Target} */
export function oneWorkflow({ endpoint, session, type }) {
  return { filter: () => ({ endpoint, session, type }) };
}

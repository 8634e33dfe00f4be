// Signals, cancels or retries the workflows that match a filter. Each action is previewed before it is confirmed.

import { failed, operator, tellDone } from "./actions.js";
import { post } from "./api.js";
import { MAY_SAY_WHY, REASON, ask, show } from "./dialog.js";
import { badge, button, h, longName, number, plural } from "./dom.js";

/** @import { WorkflowRef } from "./workflow-table.js" */
/** @typedef {Record<string, string | undefined>} Filter */
/** @typedef {Record<string, string>} Fields */
/** @typedef {WorkflowRef & { status: string, refused: boolean, text: string }} ActionItem */
/** @typedef {{ cut_off: string, count: number, refused: number, items: ActionItem[] }} ActionResult */
/** @typedef {{ request: { filter: Filter }, result: ActionResult }} Preview */
/**
 * @typedef {object} Action
 * @property {string} path
 * @property {string} verb
 * @property {string} done
 * @property {string} about
 * @property {boolean} [isDestructive]
 * @property {(signals: string[]) => object[]} [fields] What the preview needs besides the filter.
 * @property {(fields: Fields) => object} [parameters]
 */
/**
 * @typedef {object} Target
 * @property {() => Filter} filter Called on a click, so that a relative time counts from then.
 * @property {string[]} [signals] The types that the workflows receive, if these are known.
 * @property {() => Promise<void>} refresh
 */

/** @type {(options: object) => Promise<any>} */
const prompt = /** @type {any} */ (ask);

const GRACEFUL = "Let the function compensate";
const FORCED = "End at once, without compensation";

/** @type {Action} */
export const RETRY = {
  path: "workflows/retry",
  verb: "Retry",
  done: "Requested a retry of",
  about: "A step that waits for its next try is tried now. A failed workflow continues, as do its failed children.",
};

/** @type {Action} */
export const SIGNAL = {
  path: "workflows/signal",
  verb: "Signal",
  done: "Sent the signal to",
  about: "The signal is a message to the workflow's session. A workflow keeps it until it receives that type.",
  fields: (signals) => [
    {
      name: "signal",
      label: "Signal",
      required: true,
      ...(signals.length > 0 && { type: "choice", choices: signals }),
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
  done: "Requested the cancellation of",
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
 * @returns {Promise<Preview | undefined>}
 */
function requestPreview(action, target) {
  /** @param {Fields} fields */
  const run = async (fields) => {
    const request = { filter: target.filter(), ...action.parameters?.(fields) };
    return { request, result: await post(action.path, { ...request, confirm: false }) };
  };
  if (!action.fields) return run({});
  const fields = action.fields(target.signals ?? []);
  return prompt({ title: `${action.verb} workflows`, about: action.about, verb: "Preview", fields, run });
}

/**
 * Narrows a filter so that it leaves out the workflows that match only after the preview.
 * @param {Preview} preview
 */
function previewedFilter({ request: { filter }, result }) {
  return { ...filter, until: result.cut_off };
}

/** @param {Action} action @param {Target} target */
async function perform(action, target) {
  const preview = await requestPreview(action, target);
  if (preview === undefined) return;
  const { count, refused } = preview.result;
  if (count === 0) {
    const why = refused > 0 ? affectedWorkflows(preview.result) : h("p", {}, "No workflow matches the filter.");
    show(`Nothing to ${action.verb.toLowerCase()}`, why);
    return;
  }
  const verb = `${action.verb} ${plural(count, "workflow")}`;
  const request = { ...preview.request, filter: previewedFilter(preview), confirm: true };
  const result = await prompt({
    title: `${verb}?`,
    verb,
    danger: action.isDestructive,
    about: [h("p", {}, action.about), affectedWorkflows(preview.result)],
    fields: [action.isDestructive ? REASON : MAY_SAY_WHY],
    run: (/** @type {Fields} */ { reason }) => post(action.path, { ...request, reason: reason.trim() || undefined }),
  });
  if (result === undefined) return;
  const change = result.count === count ? "" : ` The preview had ${number(count)}; workflows have changed since.`;
  tellDone(result, `${action.done} ${plural(result.count, "workflow")}.${change}`);
  await target.refresh();
}

/**
 * @param {Action} action
 * @param {Target} target
 * @param {{ label?: string } & Record<string, unknown>} [options] The label, and the button's attributes.
 */
export function actionButton(action, target, { label = `${action.verb}…`, ...attributes } = {}) {
  const click = async () => {
    // A preview can read every workflow. `disabled` would take the focus away, to which the dialog returns.
    if (element.hasAttribute("aria-busy")) return;
    element.setAttribute("aria-busy", "true");
    await perform(action, target).catch(failed);
    element.removeAttribute("aria-busy");
  };
  const element = button(label, click, { class: action.isDestructive && "danger", ...attributes, ...operator() });
  return element;
}

/**
 * @param {WorkflowRef} workflow
 * @param {() => Promise<void>} refresh
 * @returns {Target}
 */
export function oneWorkflow({ endpoint, session, type }, refresh) {
  return { filter: () => ({ endpoint, session, type }), refresh };
}

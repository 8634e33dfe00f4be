// The actions on an event's page. Each sends the number of attempts that the page showed, so a later run is a conflict.

import { actionButton, failed, operator, tellUnaudited } from "./actions.js";
import { may, post } from "./api.js";
import { REASON, notify } from "./dialog.js";
import { badge, button, h, segment } from "./dom.js";
import { indentJson } from "./json.js";
import { unmasked } from "./message.js";
import { followReceipts } from "./outcomes.js";

/** @import { Field, Values } from "./dialog.js" */
/** @typedef {{ body: string | null, masked: string[] }} Message */
/**
 * @typedef {object} EventDetail
 * @property {string} event_id
 * @property {string} endpoint
 * @property {string} outcome
 * @property {number} attempts
 * @property {{ kind: string } | null} error
 * @property {number | null} open_action
 * @property {boolean} failed_try
 * @property {Message | null} message
 * @property {Message | null} original
 * @property {object | null} signal
 */
/**
 * @typedef {object} EventAction
 * @property {string} path
 * @property {string} [verb] By default, the button's label.
 * @property {string} [about]
 * @property {"primary" | "danger"} [style]
 * @property {object} [request]
 * @property {() => Form | Promise<Form>} [form]
 */
/** @typedef {{ fields: Field[], read: (values: Values) => object }} Form */

const RESOLVED = "This event is already resolved. Running it again repeats the handler's effects.";
/** @type {Field} */
const HEADERS = {
  name: "headers",
  label: "Headers to add or change",
  type: "text-area",
  rows: 2,
  hint: "One NAME=VALUE per line. Other headers are kept.",
};

/**
 * The actions that the host would accept. It would answer the others with a conflict.
 * @param {EventDetail} event
 * @param {boolean} blocks An event that has ended can still block its session. Either repair then unblocks it.
 */
function possible({ outcome, error, open_action: open, failed_try: isFailedTry, signal }, blocks) {
  if (open !== null) return {};
  const hasEnded = ["completed", "skipped"].includes(outcome);
  const isResolved = hasEnded || ["dead-lettered", "unsupported"].includes(outcome);
  return {
    complete: outcome === "handoff" || (outcome === "failed" && error?.kind === "handoff-expired"),
    fail: outcome === "handoff",
    resubmit: ["failed", "dead-lettered", "unsupported"].includes(outcome) || (hasEnded && blocks),
    again: hasEnded && !blocks && !isFailedTry && !signal,
    skip: ["failed", "handoff", "deferred", "unsupported", "pending"].includes(outcome) || (isResolved && blocks),
  };
}

/** @param {string} lines */
function parseHeaders(lines) {
  const pairs = lines
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const [, name, value] = /^\s*([^=]+?)\s*=(.*)$/.exec(line) ?? [];
      if (!name) throw new Error(`${line} is not a valid header; use NAME=VALUE.`);
      return [name, value.trim()];
    });
  return pairs.length > 0 ? Object.fromEntries(pairs) : undefined;
}

/**
 * The body to edit. A masked one is not offered, because it would be sent with its placeholders.
 * @param {EventDetail} event
 * @returns {Promise<{ value: string, hint?: string }>}
 */
async function editableBody(event) {
  const { message } = event;
  if (message === null) return { value: "", hint: "The message is no longer stored. Enter a body." };
  const isMasked = message.masked.length > 0;
  const replace = "Enter a complete new body, or leave this empty to keep the stored one.";
  if (isMasked && !may("owner")) {
    const hidden = `Hidden by configuration: ${message.masked.join(", ")}. Only an owner can edit the stored body.`;
    return { value: "", hint: `${hidden} ${replace}` };
  }
  const { body } = isMasked ? await unmasked(event) : message;
  if (typeof body !== "string") return { value: "", hint: `The stored body is not text. ${replace}` };
  return { value: body, hint: isMasked ? "The body is unmasked. The audit log records that you saw it." : undefined };
}

/** @param {EventDetail} event @returns {Promise<Form>} */
async function editForm(event) {
  const { value, hint } = await editableBody(event);
  // A text area normalises line ends, so an untouched body is not sent back.
  const untouched = event.message && value.replace(/\r\n?/g, "\n");
  return {
    fields: [
      { name: "body", label: "Body", type: "text-area", value, hint, required: event.message === null },
      HEADERS,
    ],
    read: ({ body, headers }) => ({ body: body === untouched ? undefined : body, headers: parseHeaders(headers) }),
  };
}

/** @param {EventDetail} event @param {string} label @param {EventAction} action */
function eventButton(event, label, { path, verb = label, about, style, request, form }) {
  const { event_id: id, endpoint, attempts } = event;
  /** @returns {Promise<import("./actions.js").Plan>} */
  const plan = async () => {
    const { fields = [], read } = (await form?.()) ?? {};
    const subject = h("p", {}, h("code", {}, id), ` at ${endpoint}, now `, badge(event.outcome));
    return {
      title: `${label}?`,
      verb,
      danger: style === "danger",
      about: [subject, about && h("p", {}, about)],
      fields: [...fields, REASON],
      send: async ({ reason, ...values }) =>
        post(`events/${segment(id)}/${path}`, {
          endpoint,
          seen_attempts: attempts,
          reason,
          ...request,
          ...read?.(values),
        }),
      report: (answer, { to }) => {
        tellUnaudited(answer);
        if (to) followReceipts(label, [{ endpoint: to, event_id: answer.message_id }], { isRepair: false });
        else followReceipts(label, [{ action: answer.id }]);
      },
    };
  };
  return actionButton(label, plan, { class: style });
}

/** @param {EventDetail} event */
async function download({ event_id: id, endpoint }) {
  const json = await post(`events/${segment(id)}/export`, { endpoint }, undefined, indentJson);
  const { masked } = JSON.parse(json);
  if (masked.length > 0) notify("plain", `Hidden in the file: ${masked.join(", ")}. It cannot be imported.`);
  const address = URL.createObjectURL(new Blob([`${json}\n`], { type: "application/json" }));
  h("a", { href: address, download: `${id.replace(/[^\w.-]+/g, "_")}.json` }).click();
  URL.revokeObjectURL(address);
}

/**
 * @param {EventDetail} event
 * @param {{ blocks: boolean, mayBackOff: boolean }} session
 * @param {string[]} endpoints
 */
export function eventActions(event, { blocks, mayBackOff }, endpoints) {
  const can = possible(event, blocks);
  const isKept = event.message !== null;
  const isQueued = ["deferred", "pending"].includes(event.outcome);
  const others = endpoints.filter((name) => name !== event.endpoint);
  const form = () => editForm(event);
  /** @type {Form} */
  const copyForm = { fields: [{ name: "to", label: "Endpoint", type: "choice", choices: others }], read: (to) => to };
  const original = "It runs with the original, unedited message.";
  const overdue = event.outcome === "handoff" ? "" : "overdue ";
  /** @type {[isOffered: unknown, label: string, action: EventAction][]} */
  const actions = [
    [
      can.complete,
      "Complete handoff",
      {
        path: "handoff/complete",
        style: "primary",
        about: `Marks the ${overdue}external work as done and unblocks the session.`,
      },
    ],
    [
      can.fail,
      "Fail handoff",
      { path: "handoff/fail", style: "danger", about: "Marks the external work as failed. The session stays blocked." },
    ],
    [
      can.resubmit && isKept,
      "Resubmit",
      { path: "resubmit", style: "primary", about: "Runs the event again with the same message." },
    ],
    [
      mayBackOff && event.open_action === null,
      "Try now",
      { path: "resubmit", style: "primary", about: "Ends the delay after a transient error." },
    ],
    [can.resubmit, "Edit and resubmit", { path: "resubmit", verb: "Resubmit with this body", form }],
    [
      can.again,
      isKept ? "Run again" : "Run with a new body",
      { path: "resubmit", verb: "Run again", about: RESOLVED, request: { again: true }, form },
    ],
    [
      can.resubmit && event.original,
      "Resubmit the original",
      { path: "resubmit", about: original, request: { original: true } },
    ],
    [
      can.again && event.original,
      "Run the original again",
      {
        path: "resubmit",
        style: "danger",
        about: `${RESOLVED} ${original} If it fails, it blocks its session.`,
        request: { original: true, again: true },
      },
    ],
    [
      isKept && !isQueued && !event.failed_try && others.length > 0,
      "Copy to endpoint",
      {
        path: "resubmit",
        verb: "Send a copy",
        about: "The other endpoint gets a copy of the message; nothing changes here.",
        form: () => copyForm,
      },
    ],
    [
      can.skip,
      "Skip",
      { path: "skip", style: "danger", about: "The event will not be processed, and its session continues." },
    ],
  ];
  // The host finds an unresolved event's message in its queue.
  const canExport = isKept || !["completed", "skipped", "dead-lettered", "unsupported"].includes(event.outcome);
  const title = "Download the message for import elsewhere";
  return h(
    "div",
    { class: "actions", role: "group", "aria-label": "Actions" },
    actions.filter(([isOffered]) => isOffered).map(([, label, action]) => eventButton(event, label, action)),
    canExport && button("Export", () => download(event).catch(failed), { title, ...operator() }),
  );
}

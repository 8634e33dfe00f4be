// A signal of a failed workflow, with the buttons that correct or drop it.

import { actionButton } from "./actions.js";
import { get, post } from "./api.js";
import { contentBlock } from "./content.js";
import { REASON } from "./dialog.js";
import { eventLink, h, segment } from "./dom.js";
import { followReceipts } from "./outcomes.js";

/** @import { Plan } from "./actions.js" */
/** @import { Content } from "./content.js" */
/** @import { WorkflowLine } from "./workflow-table.js" */

/**
 * @param {string} signal
 * @param {string} endpoint
 * @returns {Promise<{ payload: Content | null, failure: string }>}
 */
async function storedSignal(signal, endpoint) {
  const event = await get(`events/${segment(signal)}`, { endpoint });
  if (event.signal) return event.signal;
  throw Object.assign(new Error("The signal's workflow is no longer failed."), { title: "Conflict" });
}

/** @param {string} signal @param {string} endpoint @returns {Promise<Plan>} */
async function correction(signal, endpoint) {
  const { payload, failure } = await storedSignal(signal, endpoint);
  // A masked payload would be sent with its placeholders.
  const isWhole = payload === null || (payload.text !== null && payload.masked.length === 0 && !payload.truncated);
  const body = isWhole ? { value: payload?.text ?? "" } : { hint: "Enter the complete body." };
  return {
    title: "Correct the signal?",
    verb: "Correct the signal",
    about: [
      h("p", {}, "The workflow continues with this body in place of the signal's payload."),
      !isWhole && contentBlock("Stored payload", payload),
    ],
    fields: [{ name: "body", label: "Body", type: "text-area", required: true, ...body }, REASON],
    send: (values) => post(`events/${segment(signal)}/resubmit`, { endpoint, seen_failure: failure, ...values }),
    report: ({ id }) => followReceipts("Correct the signal", [{ action: id, event_id: signal }]),
  };
}

/** @param {string} signal @param {string} endpoint @returns {Promise<Plan>} */
async function removal(signal, endpoint) {
  const { payload, failure } = await storedSignal(signal, endpoint);
  return {
    title: "Drop the signal?",
    verb: "Drop the signal",
    danger: true,
    about: [
      h("p", {}, "The signal becomes a dead letter, and the workflow waits for another."),
      payload && contentBlock("Stored payload", payload),
    ],
    fields: [REASON],
    send: (values) => post(`events/${segment(signal)}/skip`, { endpoint, seen_failure: failure, ...values }),
    report: ({ id }) => followReceipts("Drop the signal", [{ action: id }]),
  };
}

/** @param {string} signal @param {string} endpoint @param {unknown} sentence */
export function signalNotice(signal, endpoint, sentence) {
  const buttons = [
    actionButton("Correct the signal…", () => correction(signal, endpoint)),
    actionButton("Drop the signal…", () => removal(signal, endpoint), { class: "danger" }),
  ];
  return h(
    "div",
    { class: "standing wait warn", role: "group", "aria-label": "Suspect signal" },
    h("p", {}, sentence),
    h("div", { class: "tools" }, buttons),
  );
}

/** @param {WorkflowLine} workflow */
export function suspectSignalNotice({ suspect_signal: signal, endpoint }) {
  if (!signal) return null;
  return signalNotice(signal, endpoint, ["The signal ", eventLink(signal, endpoint), " may have caused the failure."]);
}

// Names the signal that may have failed a workflow, with the buttons that correct or drop it.

import { operator, tellAction } from "./actions.js";
import { post } from "./api.js";
import { REASON, ask } from "./dialog.js";
import { button, eventLink, h, segment } from "./dom.js";

/** @import { WorkflowLine } from "./workflow-table.js" */
/** @typedef {{ path: string, verb: string, about: string, fields: object[], danger: boolean }} Repair */

/** @type {(options: object) => Promise<any>} */
const prompt = /** @type {any} */ (ask);

/** @type {Repair[]} */
const REPAIRS = [
  {
    path: "resubmit",
    verb: "Correct the signal",
    about: "The workflow continues with this body in place of the signal's payload.",
    fields: [{ name: "body", label: "Body", type: "text-area", required: true }, REASON],
    danger: false,
  },
  {
    path: "skip",
    verb: "Drop the signal",
    about: "The signal becomes a dead letter, and the workflow waits for another.",
    fields: [REASON],
    danger: true,
  },
];

/** @param {Repair} repair @param {string} signal @param {string} endpoint @param {() => Promise<void>} refresh */
function repairButton({ path, ...dialog }, signal, endpoint, refresh) {
  /** @param {Record<string, string>} fields */
  const run = (fields) => post(`events/${segment(signal)}/${path}?wait=10s`, { endpoint, ...fields });
  const click = async () => {
    const action = await prompt({ title: `${dialog.verb}?`, ...dialog, run });
    if (action === undefined) return;
    tellAction(action);
    await refresh();
  };
  return button(`${dialog.verb}…`, click, { class: dialog.danger && "danger", ...operator() });
}

/** @param {WorkflowLine} workflow @param {() => Promise<void>} refresh */
export function suspectSignalNotice({ suspect_signal: signal, endpoint }, refresh) {
  if (!signal) return null;
  const buttons = REPAIRS.map((repair) => repairButton(repair, signal, endpoint, refresh));
  return h(
    "div",
    { class: "standing wait warn", role: "group", "aria-label": "Suspect signal" },
    h("p", {}, "The signal ", eventLink(signal, endpoint), " may have caused the failure."),
    h("div", { class: "tools" }, buttons),
  );
}

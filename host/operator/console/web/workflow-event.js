// What an event's page says about the workflow that the event has continued.

import { badge, h } from "./dom.js";
import { RETRY, workflowButton, oneWorkflow } from "./workflow-actions.js";
import { workflowAddress } from "./workflow-table.js";

/** @import { WorkflowLine } from "./workflow-table.js" */

/** @param {WorkflowLine} workflow */
const hasStepToRetry = ({ status, waiting_for: operations }) =>
  ["failing", "running"].includes(status) && operations.some((name) => name.startsWith("step "));

/**
 * Explains a failed try, whose event is `completed` because the failure was committed.
 * @param {{ reason: string }} event
 * @param {WorkflowLine | undefined} workflow Undefined until it is loaded, and after it is deleted.
 */
export function failedTryNotice({ reason }, workflow) {
  const canRetry = workflow !== undefined && hasStepToRetry(workflow);
  const retry = { label: "Retry the workflow…", class: "primary" };
  return h(
    "div",
    { class: "standing wait bad" },
    h(
      "div",
      {},
      h("p", { class: "what" }, "This try of a step failed"),
      h("p", { class: "bad-text" }, reason),
      workflow && h("p", { class: "hint" }, "The workflow is now ", badge(workflow.status)),
    ),
    h(
      "div",
      { class: "tools" },
      workflow && h("a", { href: workflowAddress(workflow) }, "Timeline"),
      canRetry && workflowButton(RETRY, oneWorkflow(workflow), retry),
    ),
  );
}

// The columns of a table of workflows, and links to their pages.

import { address, badge, breakable, digest, h, number, segment, sessionLink, short, text, time } from "./dom.js";

/** @typedef {{ kind: string, text: string }} Failure */
/** @typedef {{ endpoint: string, session: string, type: string }} WorkflowRef */
/**
 * @typedef {object} WorkflowState
 * @property {string} status
 * @property {string[]} waiting_for
 * @property {string} since
 * @property {string} started_at
 * @property {boolean} cancelling
 * @property {string | null} handler
 * @property {string | null} digest
 * @property {number} operations
 * @property {Failure | null} error
 * @property {string | null} error_summary
 * @property {string | null} event_id
 * @property {string | null} suspect_signal
 * @property {string[]} unshielded
 * @property {number} unshielded_count
 */
/** @typedef {WorkflowRef & WorkflowState} WorkflowLine */

// A workflow can have 1,000 open operations. Its timeline has all of them.
const LISTED_OPERATIONS = 3;

/**
 * @param {WorkflowRef} workflow
 * @param {number} [before] Selects the operations before this position.
 */
export function workflowAddress({ endpoint, session, type }, before) {
  return address(`workflows/${segment(session)}`, { type, endpoint, before });
}

/** @param {WorkflowRef} workflow */
export function workflowLink(workflow) {
  return h("a", { href: workflowAddress(workflow) }, short(workflow.type));
}

/** @param {WorkflowLine} workflow */
export function statusBadges({ status, cancelling }) {
  return h("span", { class: "row baseline" }, badge(status), cancelling && badge("cancelling"));
}

/** @param {{ error: Failure | null, error_summary: string | null }} failure */
export function errorLine({ error, error_summary: summary }) {
  return error && h("div", { class: "clip bad-text", title: error.text }, h("b", {}, error.kind), " ", summary);
}

/** Such as "step pay, 14 × call Ship at shipping". @param {string[]} operations */
export function operationNames(operations) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const name of operations) counts.set(name, (counts.get(name) ?? 0) + 1);
  const listed = [...counts].slice(0, LISTED_OPERATIONS);
  const names = listed.map(([name, count]) => (count === 1 ? name : `${number(count)} × ${name}`));
  const more = operations.length - listed.reduce((total, [, count]) => total + count, 0);
  return h("span", { class: "break" }, breakable(names.join(", ")), more > 0 && ` and ${number(more)} more`);
}

/**
 * The steps and calls that a cancellation has kept from running, although they may be its compensation.
 * @param {WorkflowLine} workflow
 */
export function unshieldedLine({ unshielded, unshielded_count: count }) {
  if (count === 0) return null;
  const total = count > unshielded.length && ` (${number(count)} operations)`;
  return h("div", { class: "break bad-text" }, h("b", {}, "Unshielded, did not run: "), unshielded.join(", "), total);
}

/** @param {WorkflowLine} workflow */
function currentStep(workflow) {
  if (workflow.waiting_for.length === 0 && !workflow.error && workflow.unshielded_count === 0) return text(null);
  return h("div", {}, operationNames(workflow.waiting_for), errorLine(workflow), unshieldedLine(workflow));
}

/** @type {[string, (workflow: WorkflowLine) => unknown, string?][]} */
export const workflowColumns = [
  ["Workflow", workflowLink],
  ["Session", ({ session }) => sessionLink(session)],
  ["Status", statusBadges],
  ["Current step", currentStep, "wide"],
  ["Since", ({ since }) => time(since), "when"],
  ["Endpoint", ({ endpoint }) => short(endpoint)],
  ["Version", (workflow) => digest(workflow.digest), "when"],
];

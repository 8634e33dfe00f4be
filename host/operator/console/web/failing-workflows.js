// Workflows whose step keeps failing. They have no failed event, but count as failures.

import { h, link, plural } from "./dom.js";

/** @typedef {{ items: { endpoint: string, count: number }[] }} FailingWorkflows */

/** The outcomes that count as open failures. Dead letters have their own count. */
export const OPEN_FAILURES = { outcome: "failed,unsupported" };

/**
 * @param {FailingWorkflows | undefined} failing Undefined while the count is not known.
 * @param {string} [endpoint] By default, all endpoints.
 */
export function failingCount(failing, endpoint) {
  const items = (failing?.items ?? []).filter((item) => !endpoint || item.endpoint === endpoint);
  return items.reduce((total, item) => total + item.count, 0);
}

/**
 * The page and the filter that show open failures. The page of the failed groups also links to failing workflows.
 * @param {number} events The number of failed events.
 * @param {number} workflows The number of failing workflows.
 * @param {string} [endpoint]
 * @returns {[path: string, query: object]}
 */
export function failurePage(events, workflows, endpoint) {
  if (events === 0 && workflows > 0) return ["workflows", { status: "failing", endpoint }];
  return ["groups", { ...OPEN_FAILURES, endpoint }];
}

/** @param {FailingWorkflows} failing @param {string} [endpoint] */
export function failingNotice(failing, endpoint) {
  const count = failingCount(failing, endpoint);
  if (count === 0) return null;
  const workflows = link("workflows", { status: "failing", endpoint }, plural(count, "workflow"));
  return h("p", { class: "standing bad" }, "A step keeps failing in ", workflows, ". These have no failed event.");
}

// Stored jobs: group actions, erasures and moves of workflows.

import { badge, code, empty, h, heading, number, short, text, time } from "../dom.js";
import { FIELD, filters } from "../filters.js";
import { listing, table } from "../table.js";

/**
 * @typedef {object} Job
 * @property {string} id
 * @property {string} kind
 * @property {string} state
 * @property {string} by
 * @property {string | null} endpoint
 * @property {number} done
 * @property {number | null} total
 * @property {string | null} error
 * @property {string} created_at
 * @property {string | null} ended_at
 */

/** @type {Record<string, string>} */
const UNITS = { "resubmit-group": "events", "skip-group": "events", forget: "sessions" };

/** @param {Job} job */
function progress(job) {
  const total = job.total === null ? "" : ` of ${number(job.total)}`;
  const hasBar = Boolean(job.total) && !job.ended_at;
  const bar = hasBar && h("progress", { max: job.total, value: job.done, "aria-label": `Job ${job.id}: progress` });
  return h("div", {}, h("div", {}, `${number(job.done)}${total} ${UNITS[job.kind] ?? "workflows"}`), bar);
}

/** @type {[string, (job: Job) => unknown, string?][]} */
const COLUMNS = [
  ["Started", (job) => time(job.created_at), "when"],
  ["Job", (job) => code(job.id), "id"],
  ["Kind", (job) => h("b", {}, job.kind), "when"],
  ["Endpoint", (job) => short(job.endpoint)],
  ["User", (job) => job.by],
  ["State", (job) => badge(job.state)],
  ["Progress", progress, "when"],
  ["Error", (job) => text(job.error), "wide"],
];

/**
 * @param {HTMLElement} main
 * @param {{ query: Record<string, string> }} route
 * @param {{ refresh: (() => Promise<void>) | null }} life
 */
export function jobs(main, { query }, life) {
  const place = h("div", { class: "page" });
  life.refresh = listing(place, {
    path: "jobs",
    query: () => query,
    render: (/** @type {Job[]} */ items) => table("Jobs", COLUMNS, items),
    none: () => empty("No jobs in the last 7 days", "Resubmitting or skipping a failed group starts one."),
  });
  const about = "Group actions, erasures and moves of workflows. They continue after a restart.";
  main.append(heading("Jobs", about), filters("jobs", query, [FIELD.endpoint]), place);
}

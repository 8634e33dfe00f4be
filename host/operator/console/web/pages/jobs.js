// Stored jobs: group actions, erasures and moves of workflows.

import { inScope } from "../api.js";
import { badge, code, empty, h, heading, link, number, short, text, time } from "../dom.js";
import { FIELD, filters } from "../filters.js";
import { countsInWords, jobCounts } from "../outcomes.js";
import { listing, table } from "../table.js";

/**
 * @typedef {object} Job
 * @property {string} id
 * @property {string} kind
 * @property {string} state
 * @property {string | null} outcome
 * @property {string | null} target
 * @property {string | null} reason
 * @property {import("../outcomes.js").ActionCounts | null} actions
 * @property {number} refused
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
  const { actions, refused } = job;
  if (job.ended_at && actions) return countsInWords(jobCounts({ actions, refused })) || text(null);
  const total = job.total === null ? "" : ` of ${number(job.total)}`;
  const hasBar = Boolean(job.total) && !job.ended_at;
  const bar = hasBar && h("progress", { max: job.total, value: job.done, "aria-label": `Job ${job.id}: progress` });
  return h("div", {}, h("div", {}, `${number(job.done)}${total} ${UNITS[job.kind] ?? "workflows"}`), bar);
}

/** @param {Job} job */
function subject({ kind, target, endpoint, reason }) {
  const keys = target?.split(" ")[0].split(",") ?? [];
  const groups = keys.map((group) => [" ", link("events", { group, endpoint }, `group ${group.slice(0, 8)}`)]);
  return h("div", {}, h("b", {}, kind), groups, reason && h("div", { class: "hint clip", title: reason }, reason));
}

/** @type {[string, (job: Job) => unknown, string?][]} */
const COLUMNS = [
  ["Started", (job) => time(job.created_at), "when"],
  ["Job", (job) => code(job.id), "id"],
  ["Action", subject],
  ["Endpoint", (job) => short(job.endpoint)],
  ["User", (job) => job.by],
  ["Outcome", (job) => badge(job.ended_at ? (job.outcome ?? "unknown") : job.state)],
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
    none: () => empty(inScope("No jobs in the last 7 days"), "Resubmitting or skipping a failed group starts one."),
  });
  const about = "Group actions, erasures and moves of workflows. They continue after a restart.";
  main.append(heading("Jobs", about), filters("jobs", query, [FIELD.endpoint]), place);
}

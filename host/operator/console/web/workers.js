// The workers of service handlers.

import { h, longName, number, time } from "./dom.js";
import { table } from "./table.js";

/**
 * @typedef {object} Worker
 * @property {string} id
 * @property {string | null} name
 * @property {string} host
 * @property {"connected" | "stopping" | "disconnected"} state
 * @property {string[]} types
 * @property {number} concurrency
 * @property {number} jobs
 * @property {number} stalls
 * @property {string} seen_at
 */
/** @typedef {{ workers: Worker[] | null, problem: string | null }} Service */

const TONES = { connected: "good", stopping: "plain", disconnected: "warn" };

/** @type {[string, (worker: Worker) => unknown, string?][]} */
const COLUMNS = [
  ["Worker", (worker) => h("b", {}, longName(worker.name ?? worker.id))],
  ["State", (worker) => h("span", { class: `badge ${TONES[worker.state]}` }, worker.state)],
  ["Host", (worker) => longName(worker.host)],
  [
    "Types",
    (worker) =>
      h(
        "ul",
        { class: "names" },
        worker.types.map((type) => h("li", {}, longName(type))),
      ),
  ],
  ["Concurrency", (worker) => number(worker.concurrency), "count"],
  ["Jobs", (worker) => number(worker.jobs), "count"],
  ["Stalls", ({ stalls }) => (stalls > 0 ? h("span", { class: "badge bad" }, number(stalls)) : number(0)), "count"],
  ["Seen", (worker) => time(worker.seen_at), "when"],
];

/**
 * @param {string} handler
 * @param {Service} service
 */
export function workersSection(handler, { workers, problem }) {
  const title = `Workers of ${handler}`;
  return h(
    "section",
    { "aria-label": title },
    h("h2", { class: "break" }, title),
    problem && h("div", { class: "problem", role: "status" }, h("p", { class: "break" }, problem)),
    workers !== null && workers.length > 0 && table(title, COLUMNS, workers),
  );
}

// Notes that follow accepted actions until each has completed, failed or been refused.

import { refresh } from "./actions.js";
import { get, post } from "./api.js";
import { notify, settle } from "./dialog.js";
import { dotted, eventLink, h, link, longName, number, redraw } from "./dom.js";
import { workflowLink } from "./workflow-table.js";

/** @import { WorkflowRef } from "./workflow-table.js" */
/** @typedef {"completed" | "failed" | "refused" | "open"} State */
/** @typedef {Record<State, number>} Counts */
/** @typedef {{ action?: number, workflow?: WorkflowRef, endpoint?: string, event_id?: string }} Receipt */
/**
 * @typedef {object} Outcome
 * @property {State} state
 * @property {string} text
 * @property {string} [endpoint]
 * @property {string | null} [event_id]
 * @property {WorkflowRef | null} [workflow]
 */
/** @typedef {{ open: number, applied: number, conflict: number, failed: number }} ActionCounts */
/** @typedef {{ counts: Counts, words: Record<State, string>, details: unknown }} Progress */

const RECEIPTS_PER_REQUEST = 1_000;
const FIRST_PAUSE = 100;
const LONGEST_PAUSE = 2_000;
/** @type {Record<State, string>} */
const WORDS = { completed: "completed", failed: "failed again", refused: "refused", open: "still open" };
/** @type {State[]} */
const STATES = ["completed", "failed", "refused", "open"];

/** @param {number} milliseconds */
export const pause = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/**
 * Such as "78 completed, 2 failed again". A single outcome has no number.
 * @param {Counts} counts
 * @param {Record<State, string>} [words]
 */
export function countsInWords(counts, words = WORDS) {
  const present = STATES.filter((state) => counts[state] > 0);
  if (present.length === 1 && counts[present[0]] === 1) return words[present[0]];
  return present.map((state) => `${number(counts[state])} ${words[state]}`).join(", ");
}

/**
 * @param {{ actions: ActionCounts, refused: number }} job
 * @returns {Counts}
 */
export function jobCounts({ actions: { open, applied, conflict, failed }, refused }) {
  return { completed: applied - failed, failed, refused: refused + conflict, open };
}

/** @param {Outcome} outcome */
function outcomeLine({ text, endpoint, event_id: event, workflow }) {
  const subject = workflow && [workflowLink(workflow), " · ", longName(workflow.session), " "];
  return h("li", {}, subject, event && [eventLink(event, endpoint), " "], text);
}

/** @param {Outcome[]} outcomes @param {string} label */
export function outcomeList(outcomes, label) {
  const lines = outcomes.map(outcomeLine);
  return lines.length > 0 && h("ul", { class: "affected", tabindex: "0", "aria-label": label }, lines);
}

/**
 * Polls until nothing is open or the operator dismisses the note. Only a success fades.
 * @param {string} title
 * @param {() => Promise<Progress>} poll
 */
async function follow(title, poll) {
  const summary = h("p", { class: "what" }, `${title}: sent`);
  const details = h("div", { "aria-live": "off" });
  const outage = h("p", { class: "hint" });
  const note = notify("busy", summary, details, outage);
  for (let delay = FIRST_PAUSE; note.isConnected; delay = Math.min(2 * delay, LONGEST_PAUSE)) {
    await pause(delay);
    try {
      const progress = await poll();
      const { failed, refused, open } = progress.counts;
      const text = `${title}: ${countsInWords(progress.counts, progress.words)}`;
      outage.textContent = "";
      if (summary.textContent !== text) {
        summary.textContent = text;
        redraw(details, progress.details);
      }
      if (open > 0) continue;
      settle(note, failed + refused > 0 ? "bad" : "good");
      refresh();
      return;
    } catch (/** @type {any} */ error) {
      outage.textContent = `The outcome is not known: ${error.title ?? "Request failed"}. ${error.message}`;
      // A refusal would be repeated, whereas an outage ends.
      if (error.status >= 400 && error.status < 500 && error.status !== 429) return settle(note, "bad");
    }
  }
}

/**
 * @param {string} title
 * @param {Receipt[]} receipts
 * @param {{ known?: Outcome[], isRepair?: boolean }} [options] `known` has the outcomes that the response has settled.
 */
export function followReceipts(title, receipts, { known = [], isRepair = true } = {}) {
  const words = isRepair ? WORDS : { ...WORDS, failed: "failed" };
  const ended = [...known];
  let waiting = receipts;
  const poll = async () => {
    /** @type {Outcome[]} */
    const outcomes = [];
    for (let start = 0; start < waiting.length; start += RECEIPTS_PER_REQUEST) {
      const batch = waiting.slice(start, start + RECEIPTS_PER_REQUEST);
      outcomes.push(...(await post("outcomes", { receipts: batch })).items);
    }
    waiting = waiting.filter((_, index) => outcomes[index].state === "open");
    for (const outcome of outcomes) if (outcome.state !== "open") ended.push(outcome);
    const all = [...ended, ...outcomes.filter(({ state }) => state === "open")];
    const counts = { completed: 0, failed: 0, refused: 0, open: 0 };
    for (const { state } of all) counts[state] += 1;
    const exceptions = all.length === 1 ? all : all.filter(({ state }) => state !== "completed");
    return { counts, words, details: outcomeList(exceptions, "Outcomes") };
  };
  follow(title, poll);
}

/**
 * Follows a group's job, which counts its actions, so that a large group needs no request per event.
 * @param {string} title
 * @param {string} id
 * @param {string[]} groups
 * @param {Outcome[]} refusals
 */
export function followJob(title, id, groups, refusals) {
  const poll = async () => {
    const job = await get(`jobs/${id}`);
    if (job.actions === null) throw new Error("This host does not have the job's endpoint.");
    const counts = { ...jobCounts(job), refused: refusals.length + job.actions.conflict };
    const failures = groups.length === 1 ? link("events", { group: groups[0] }, "Unresolved events") : null;
    const links = h("p", {}, dotted([failures, link("groups", {}, "Failed groups"), link("jobs", {}, "Jobs")]));
    // The host counts the failures among the applied actions once none is open.
    const words = counts.open > 0 ? { ...WORDS, completed: "processed" } : WORDS;
    return { counts, words, details: [outcomeList(refusals, "Refused"), links] };
  };
  follow(title, poll);
}

// Replays or drops one dead letter, or those of a queue that match the page's filter.

import { actionButton, nothingTo, tellUnaudited } from "./actions.js";
import { post } from "./api.js";
import { MAY_SAY_WHY, REASON } from "./dialog.js";
import { h, plural } from "./dom.js";
import { asked, currentQuery, filterLine } from "./filters.js";
import { followReceipts } from "./outcomes.js";

/** @import { Plan } from "./actions.js" */
/** @import { Outcome, State } from "./outcomes.js" */
/** @typedef {{ entity: string, sequence_number: number, event_id: string }} Letter */
/** @typedef {"Replay" | "Drop"} Verb */
/**
 * @typedef {object} Result
 * @property {number} count
 * @property {number[]} missing
 * @property {number[]} [actions]
 * @property {number} [left]
 * @property {string} [why_left]
 * @property {string | null} audit_error
 */

const EFFECTS = {
  Replay:
    "A dead-lettered event runs again, and waits first if its session is blocked. Other messages return to their queue.",
  Drop: "A dropped dead letter is deleted permanently, and its event is skipped.",
};

/** @param {Verb} verb @param {string} title @param {Result} result */
function report(verb, title, result) {
  const { count, missing, actions = [], left = 0, why_left: whyLeft = "" } = result;
  /** @type {(length: number, state: State, text: string) => Outcome[]} */
  const repeat = (length, state, text) => Array.from({ length }, () => ({ state, text }));
  const known = [
    ...repeat(count - actions.length, "completed", verb === "Drop" ? "it was deleted" : "it has returned to its queue"),
    ...repeat(Math.min(left, 1), "refused", whyLeft),
    ...repeat(Math.max(left - 1, 0), "refused", "it remains a dead letter"),
    ...missing.flatMap((number) => repeat(1, "refused", `number ${number} is no longer a dead letter`)),
  ];
  tellUnaudited(result);
  const receipts = actions.map((action) => ({ action }));
  followReceipts(title, receipts, { known });
}

/** @param {Verb} verb @param {string} entity @param {number[]} numbers @param {unknown} selection @returns {Plan} */
function plan(verb, entity, numbers, selection) {
  const title = `${verb} ${plural(numbers.length, "dead letter")}`;
  const request = { entity, sequence_numbers: numbers };
  return {
    title: `${title}?`,
    verb: title,
    danger: verb === "Drop",
    about: [selection, h("p", {}, EFFECTS[verb])],
    fields: [verb === "Drop" ? REASON : MAY_SAY_WHY],
    send: ({ reason }) => post(`dead-letters/${verb.toLowerCase()}`, { ...request, reason: reason.trim() || null }),
    report: (result) => report(verb, title, result),
  };
}

/** @param {Verb} verb @param {Letter} letter */
export function letterButton(verb, { entity, sequence_number: number, event_id: id }) {
  const selection = () => h("p", {}, h("code", {}, id), ` in ${entity}`);
  const attributes = { class: verb === "Drop" && "danger", "aria-label": `${verb} ${id}` };
  return actionButton(`${verb}…`, () => plan(verb, entity, [number], selection()), attributes);
}

/** @param {Verb} verb @param {string} entity */
export function matchingLettersButton(verb, entity) {
  const preview = async () => {
    const { session, type, since, until } = currentQuery();
    const filter = { session, type, since, until };
    const request = { entity, all: true, filter: asked(filter), dry_run: true, reason: "dry run" };
    const { sequence_numbers: numbers } = await post(`dead-letters/${verb.toLowerCase()}`, request);
    const selection = filterLine({ queue: entity, ...filter });
    if (numbers.length === 0) return nothingTo(verb, selection, h("p", {}, "No dead letter matches."));
    return plan(verb, entity, numbers, selection);
  };
  return actionButton(`${verb} matching in ${entity}…`, preview, { class: verb === "Drop" && "danger" });
}

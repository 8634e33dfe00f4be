// The button behind every action: it previews, asks for confirmation, sends, and reports the outcome.

import { may } from "./api.js";
import { ask, notify, show } from "./dialog.js";
import { button, h } from "./dom.js";

/** @import { Field, Values } from "./dialog.js" */
/**
 * What an action would do. `send` carries the preview back to the host, which applies the action to nothing else.
 * @typedef {object} Plan
 * @property {string} title
 * @property {string} verb
 * @property {unknown} [about]
 * @property {boolean} [danger]
 * @property {Field[]} [fields]
 * @property {(values: Values) => Promise<any>} send
 * @property {(answer: any, values: Values) => unknown} report Shows what has come of it.
 */

// For a button that changes something.
export const operator = () => (may("operator") ? {} : { disabled: true, title: "Requires the operator role" });

export const failed = (error) => notify("bad", `${error.title ?? "Request failed"}: ${error.message}`);

/** Makes the current page load its data again. */
export const refresh = () => dispatchEvent(new Event("sprag-changed"));

/**
 * Reports an action that takes effect at once.
 * @param {{ audit_error?: string | null }} answer
 * @param {...unknown} words
 */
export function tellDone(answer, ...words) {
  if (!tellUnaudited(answer)) notify("good", ...words);
}

/** @param {{ audit_error?: string | null }} answer */
export function tellUnaudited({ audit_error: error }) {
  return error && notify("bad", `The action succeeded, but its audit entry could not be written: ${error}`);
}

/**
 * Takes the place of a plan whose preview has found no target.
 * @param {string} verb
 * @param {...unknown} why
 * @returns {undefined}
 */
export function nothingTo(verb, ...why) {
  show(`Nothing to ${verb.toLowerCase()}`, h("div", { class: "about" }, ...why));
}

// A preview can take a while, and a second click meanwhile would open a second dialog.
/** @type {string | null} */
let planningPage = null;

/** @param {HTMLElement} element @param {() => Plan | undefined | Promise<Plan | undefined>} makePlan */
async function perform(element, makePlan) {
  const page = location.hash;
  if (planningPage === page || document.querySelector("dialog[open]")) return;
  planningPage = page;
  // `disabled` would take the focus away, to which the dialog returns.
  element.setAttribute("aria-busy", "true");
  let plan;
  try {
    plan = await makePlan();
  } finally {
    if (planningPage === page) planningPage = null;
    element.removeAttribute("aria-busy");
  }
  if (!plan || location.hash !== page) return;
  const { send, report } = plan;
  await ask({ ...plan, run: async (values) => report(await send(values), values) });
}

/**
 * @param {string} label
 * @param {() => Plan | undefined | Promise<Plan | undefined>} makePlan Runs on the click, so it sees the page's filter.
 * @param {Record<string, unknown>} [attributes] By default, the button requires the operator role.
 * @returns {HTMLElement}
 */
export function actionButton(label, makePlan, attributes) {
  const element = button(label, () => perform(element, makePlan).catch(failed).finally(refresh), { ...operator(), ...attributes });
  return element;
}

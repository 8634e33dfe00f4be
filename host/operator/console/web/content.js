// Shows a body, a result or a state value, and says which parts of it are missing.

import { h, plural } from "./dom.js";
import { indentJson } from "./json.js";

/** @typedef {{ text: string | null, bytes: number, truncated: boolean, masked: string[] }} Content */

const EXCERPT_LENGTH = 200;

/** The beginning of a text, for a line that opens to show all of it. @param {string} text */
export function excerpt(text) {
  return text.length > EXCERPT_LENGTH ? `${text.slice(0, EXCERPT_LENGTH)}…` : text;
}

/**
 * Why the text is not the whole content. Null if it is.
 * @param {Content} content
 */
function omission({ text, bytes, truncated, masked }) {
  const size = plural(bytes, "byte");
  if (masked.includes("$")) return `Hidden by configuration (${size}).`;
  if (text === null) return `Not text (${size}).`;
  const notes = [];
  if (truncated) notes.push(`Only the beginning of ${size} is shown.`);
  if (masked.length > 0) notes.push(`Hidden by configuration: ${masked.join(", ")}.`);
  return notes.join(" ") || null;
}

/** @param {string} label @param {Content} content */
export function contentBlock(label, content) {
  const note = omission(content);
  return h(
    "div",
    { class: "content" },
    content.text !== null && h("pre", { tabindex: "0", "aria-label": label }, indentJson(content.text)),
    note && h("p", { class: "hint" }, note),
  );
}

/**
 * A closed `details` element. Its content can be private or large, so it enters the document only when it is opened.
 * @param {unknown} summary
 * @param {() => unknown} render
 * @returns {HTMLDetailsElement}
 */
export function disclosure(summary, render) {
  const details = h("details", {}, h("summary", {}, summary));
  details.addEventListener("toggle", () => details.append(h("div", { class: "disclosed" }, render())), { once: true });
  return details;
}

/** @param {string} label @param {Content} content */
export function contentDisclosure(label, content) {
  return disclosure(`${label} (${plural(content.bytes, "byte")})`, () => contentBlock(label, content));
}

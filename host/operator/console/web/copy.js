// Copying ids that a table shows shortened.

import { notify, show } from "./dialog.js";
import { button, h, icon } from "./dom.js";

/** @param {string} id */
async function copy(id) {
  try {
    await navigator.clipboard.writeText(id);
    notify("good", "Copied.");
  } catch {
    // Browsers offer the clipboard only over HTTPS and on localhost.
    const text = h("pre", { tabindex: "0" }, id);
    show("Copy the selected id", text);
    getSelection()?.selectAllChildren(text);
  }
}

/**
 * Adds a copy button to a table cell's content if it shows exactly one id. An id's title holds its full value.
 * @param {unknown} content
 * @returns {unknown}
 */
export function withCopyButton(content) {
  const wrapper = h("div", { class: "copyable" }, content);
  const ids = wrapper.querySelectorAll("code[title], a.name[title]");
  if (ids.length !== 1) return content;
  const symbol = icon("M5 1h10v10h-2V3H5zM1 5h10v10H1z");
  wrapper.append(button(symbol, () => copy(ids[0].title), { class: "quiet", "aria-label": "Copy the full id" }));
  return wrapper;
}

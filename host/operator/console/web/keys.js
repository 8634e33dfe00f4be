// Keys: `/` to the search, `g` and a letter to a page, `?` for this list. Never while somebody types.

import { show } from "./dialog.js";
import { h } from "./dom.js";

const PATIENCE = 1_500;
const ROWS = "main tbody tr, main .operations li";

function typing(target) {
  return target.closest?.("input, textarea, select, dialog") !== null;
}

function help(pages) {
  const line = (keys, what) => h("div", {}, h("dt", {}, keys.split(" ").map((key) => h("kbd", {}, key))), h("dd", {}, what));
  show("Keyboard shortcuts", h("dl", { class: "keys" },
    line("/", "search"), line("r", "refresh this page"), line("j k", "next and previous row"),
    line("n p", "next and previous page of a list"), line("?", "show this list"), line("Esc", "close a dialog, leave a field"),
    pages.map((page) => line(`g ${page.key}`, page.title))));
}

function step(by) {
  const links = [...document.querySelectorAll(ROWS)].filter((row) => row.checkVisibility()).map((row) => row.querySelector("a, button, summary")).filter(Boolean);
  const main = document.querySelector("main");
  // A key pressed while a page loads applies to that page's rows when they arrive.
  if (main && (main.dataset.route !== location.hash || (main.hasAttribute("aria-busy") && links.length === 0))) {
    main.addEventListener("loaded", () => typing(document.activeElement) || step(by), { once: true });
    return;
  }
  const at = links.findLastIndex((link) => link.closest(ROWS).contains(document.activeElement));
  links[Math.min(Math.max(at + by, 0), links.length - 1)]?.focus();
}

export function keys(pages, { search, refresh }) {
  let going = 0;
  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.key === "Escape" && event.target.closest?.("input, textarea, select") && !event.target.closest("dialog")) {
      event.target.blur();
      return;
    }
    if (typing(event.target) || document.querySelector("dialog[open]")) return;
    const page = Date.now() - going < PATIENCE && pages.find((page) => page.key === event.key);
    going = 0;
    const done = {
      "/": search, "?": () => help(pages), r: refresh, j: () => step(1), k: () => step(-1), g: () => { going = Date.now(); },
      n: () => document.querySelector("[data-turn=on]:enabled")?.click(), p: () => document.querySelector("[data-turn=back]:enabled")?.click(),
    }[event.key];
    if (!page && !done) return;
    event.preventDefault();
    if (page) location.hash = `#/${page.path}`;
    else done();
  });
}

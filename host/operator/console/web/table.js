// Tables, and listings that are paged by cursors: one page is in the document at a time, however long the listing is.

import { get } from "./api.js";
import { withCopyButton } from "./copy.js";
import { button, h, problem, redraw } from "./dom.js";

// `columns`: [title, cell(item), class]. Narrow screens show each row as a card, with the titles before the values.
export function table(caption, columns, items, row = () => ({})) {
  return h("table", {},
    h("caption", { class: "unseen" }, caption),
    h("thead", {}, h("tr", {}, columns.map(([title, , kind]) => h("th", { scope: "col", class: kind }, title)))),
    h("tbody", {}, items.map((item) => h("tr", row(item), columns.map(([title, cell, kind]) =>
      h("td", { class: kind, "data-title": title }, withCopyButton(cell(item))))))));
}

export const omitColumn = (columns, title) => columns.filter((column) => column[0] !== title);

// Shows `path` a page at a time in `place`. `render(items)` makes a page's element. What it gives loads the page again, and fails when that does.
export function listing(place, { path, query, limit = 100, render, none }) {
  // The cursors that led here: the last one is this page's. The browser's history keeps them for Back.
  let cursors = history.state?.cursors ?? [null];
  let asked = 0;
  let shown = "";

  async function load() {
    const mine = ++asked;
    let answer = { items: [], next: cursors.at(-1) };
    // A part that had to pass over many rows may be empty, and not the last.
    do {
      answer = await get(path, { ...query(), limit, after: answer.next });
      // A slower answer to an earlier question is of no use any more.
      if (mine !== asked) return;
    } while (answer.items.length === 0 && answer.next);
    const now = JSON.stringify([answer, cursors.length]);
    if (now === shown) return;
    shown = now;
    const first = cursors.length === 1;
    if (answer.items.length === 0 && !first) {
      // What was on this page is gone.
      cursors = [null];
      await load();
    } else if (answer.items.length === 0) redraw(place, none());
    else redraw(place, render(answer.items), (!first || answer.next) && pager(first, answer.next));
  }

  async function show() {
    place.setAttribute("aria-busy", "true");
    try {
      await load();
      place.scrollIntoView({ block: "start" });
    } catch (error) {
      shown = "";
      place.replaceChildren(problem(error, show));
    } finally {
      place.removeAttribute("aria-busy");
    }
  }

  const turn = (cursor) => () => {
    cursor === null ? cursors.pop() : cursors.push(cursor);
    history.replaceState({ cursors }, "");
    return show();
  };
  const pager = (first, next) => h("nav", { class: "pager", "aria-label": "Pagination" },
    button("← Previous", turn(null), { disabled: first, "data-turn": "back" }),
    h("span", {}, `page ${cursors.length}`),
    button("Next →", turn(next), { disabled: !next, "data-turn": "on" }));

  return load;
}

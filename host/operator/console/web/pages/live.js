// What happens, as it happens. Only the newest lines are kept, so it can be left open.

import { stream } from "../api.js";
import { badge, button, clock, empty, eventLink, h, heading, number, sessionLink, short, took } from "../dom.js";

const KEPT = 300;
const LONGEST_PAUSE = 15_000;
const EXACT = { hour: "2-digit", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3 };

function row(it, detail) {
  const cell = (title, kind, ...content) => h("td", { "data-title": title, class: kind }, content);
  return h("tr", {}, cell("Time", "when", h("span", { title: it.at }, clock(it.at, EXACT))), cell("Activity", null, badge(it.kind)), cell("Event", "id", eventLink(it.event_id, it.endpoint)),
    cell("Type", null, short(it.event_type)), cell("Session", null, sessionLink(it.session)), cell("Endpoint", null, short(it.endpoint)),
    cell("Detail", "wide", h("span", { class: "clip", title: detail }, detail)));
}

export function live(main, _route, life) {
  const lines = h("tbody", {});
  const state = h("span", { class: "hint", role: "status" }, "connecting…");
  const note = h("div", {}, empty("No activity yet", "Lines appear here as messages are processed."));
  const wanted = h("input", { id: "live-text", placeholder: "any", spellcheck: "false", autocomplete: "off" });
  // While it is held, what comes waits here. Null: it is not.
  let held = null;
  let lost = 0;
  const put = (rows) => {
    if (rows.length) note.replaceChildren();
    lines.prepend(...rows);
    while (lines.rows.length > KEPT) lines.lastElementChild.remove();
  };
  const hold = button("Pause", () => {
    if (held) {
      put(held);
      if (lost) note.replaceChildren(h("p", { class: "hint" }, `${number(lost)} older lines were dropped during the pause (limit: ${KEPT}). See the Events page.`));
    }
    [held, lost] = [held ? null : [], 0];
    hold.textContent = held ? "Resume" : "Pause";
    hold.setAttribute("aria-pressed", String(held !== null));
  }, { "aria-pressed": "false" });
  const titles = ["Time", "Activity", "Event", "Type", "Session", "Endpoint", "Detail"].map((title) => h("th", { scope: "col" }, title));
  main.append(heading("Live", state, h("label", { for: "live-text" }, "Contains"), wanted, hold, button("Clear", () => lines.replaceChildren())), note,
    h("div", { class: "page" }, h("table", {}, h("caption", { class: "unseen" }, "Live"), h("thead", {}, h("tr", {}, titles)), lines)));

  const add = (it) => {
    const detail = [it.handler, it.attempt ? `attempt ${it.attempt}` : "", took(it.took_ms), it.error ? `${it.error.kind}: ${it.error_summary ?? it.error.text}` : it.text].filter(Boolean).join(" · ");
    const all = [it.kind, it.event_id, it.event_type, it.session, it.endpoint, detail].join(" ").toLowerCase();
    if (life.over || !all.includes(wanted.value.trim().toLowerCase())) return;
    if (!held) {
      put([row(it, detail)]);
      return;
    }
    held.unshift(row(it, detail));
    if (held.length > KEPT) { held.pop(); lost += 1; }
    hold.textContent = `Resume (${number(held.length + lost)} new)`;
  };

  const follow = async () => {
    let pause = 500;
    while (!life.over) {
      try {
        await stream("live", add, life.signal, () => { pause = 500; state.textContent = "connected"; });
        state.textContent = "the host closed the stream; reconnecting…";
      } catch (error) {
        if (life.over || error.name === "AbortError") return;
        if (error.status === 401 || error.status === 403) { state.textContent = error.message; return; }
        state.textContent = `${error.message} Reconnecting…`;
      }
      await new Promise((resolve) => { setTimeout(resolve, pause); });
      pause = Math.min(pause * 2, LONGEST_PAUSE);
    }
  };
  // It goes on for as long as the page is open; the router does not wait for it.
  follow().catch((error) => { state.textContent = error.message; });
}

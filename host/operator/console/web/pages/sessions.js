// Who waits, and groups of events that failed alike. Both are acted upon as a whole, after a dry run has said what that would take.

import { get, inScope, post } from "../api.js";
import { actionButton, nothingTo } from "../actions.js";
import { span } from "../chart.js";
import { REASON } from "../dialog.js";
import { address, badge, digest, empty, eventLink, h, heading, link, number, plural, redraw, segment, sessionAddress, sessionLink, short, time } from "../dom.js";
import { failingNotice } from "../failing-workflows.js";
import { FIELD, TIMES, asked, filters } from "../filters.js";
import { groupButton } from "../group-actions.js";
import { followReceipts } from "../outcomes.js";
import { rehearseButton } from "../preview.js";
import { listing, table } from "../table.js";

async function skipSession({ session, endpoint }) {
  const path = `sessions/${segment(session)}/skip`;
  const { parked, queued, blocked_by: blocker, previewed } = await post(path, { endpoint, reason: "dry run", dry_run: true });
  const count = parked + queued + (blocker ? 1 : 0);
  if (count === 0) return nothingTo("skip", "The session has no waiting messages.");
  return {
    title: `Skip the session ${session}?`, verb: `Skip ${plural(count, "message")}`, danger: true,
    about: [h("p", {}, "This skips:"),
      h("ul", {}, blocker && h("li", {}, "the event that blocks it, ", h("code", {}, blocker)), h("li", {}, plural(parked, "parked message")), h("li", {}, plural(queued, "queued message"))),
      h("p", {}, "Later messages are processed as usual.")],
    fields: [REASON],
    send: ({ reason }) => post(path, { endpoint, reason, previewed }),
    report: ({ action }) => followReceipts(`Skip the session ${session}`, [{ action }]),
  };
}

// Its state is none of Sprag's. What is parked stays in its order.
const mendSession = ({ session, endpoint }) => ({
  title: `Repair the session ${session}?`, verb: "Repair", fields: [REASON],
  about: [h("p", {}, "Another program has overwritten the session's state. Repair rebuilds it, and parked messages keep their order."),
    h("p", {}, "If another program reads this queue too, its state is lost.")],
  send: ({ reason }) => post(`sessions/${segment(session)}/mend`, { endpoint, reason }),
  report: ({ id }) => followReceipts(`Repair the session ${session}`, [{ action: id }]),
});

const blockedBy = ({ blocked, blocked_by: block, endpoint }) => {
  if (block) return h("span", {}, badge(block.kind), " ", block.event_id && eventLink(block.event_id, endpoint));
  return blocked === null ? h("span", { title: "The session is locked, and no blocking event is recorded." }, badge("unknown")) : h("span", { class: "none" }, "not blocked");
};

export function sessions(main, { query }, life) {
  const place = h("div", { class: "page" });
  life.refresh = listing(place, {
    path: "sessions",
    query: () => query,
    render: (items) => table("Sessions", [
      ["Session", (it) => h("b", {}, sessionLink(it.session))],
      ["Endpoint", (it) => short(it.endpoint)],
      ["Blocked by", blockedBy],
      ["Since", (it) => time(it.blocked_by?.since)],
      ["Parked", (it) => (it.parked ? link("parked", { session: it.session, endpoint: it.endpoint }, number(it.parked)) : "0"), "count"],
      ["Oldest parked", (it) => time(it.oldest_parked_at)],
      // The host skips only what waits behind something.
      ["", (it) => (["unreadable", "reset"].includes(it.blocked_by?.kind) ? actionButton("Repair…", () => mendSession(it), { "aria-label": `Repair session ${it.session}` })
        : (it.blocked_by || it.parked > 0) && h("div", { class: "row" }, rehearseButton(it),
          actionButton("Skip…", () => skipSession(it), { class: "danger", "aria-label": `Skip session ${it.session}` }))), "act"],
    ], items),
    none: () => (query.session ? empty("This session has no waiting messages", h("span", {}, "For its history, see ", h("a", { href: sessionAddress(query.session) }, "its page"), "."))
      : empty(inScope("No sessions to show"), query.blocked ? "Nothing is blocked." : "Sessions appear here while they are blocked or have messages.")),
  });
  main.append(heading("Sessions", "Each session is processed in order, so a failed event blocks later messages.",
    h("a", { class: "button", href: address("sessions", { ...query, blocked: query.blocked ? "" : "true" }) }, query.blocked ? "Show all" : "Only blocked")),
  filters("sessions", query, [FIELD.session, FIELD.endpoint]), place);
}

const OUTCOME = { name: "outcome", label: "Outcome", choices: [["failed,unsupported", "failed or unsupported"], ["dead-lettered", "dead-lettered"]] };

// A session can have unsupported events of several types. Resubmitting their groups one by one would reorder it.
function unsupportedTogether(items) {
  const unsupported = items.filter((it) => it.kind === "unsupported");
  return [...new Set(unsupported.map((it) => it.endpoint))].map((endpoint) => {
    const keys = unsupported.filter((it) => it.endpoint === endpoint).map((it) => it.key);
    const all = { key: keys.join(), endpoint, kind: "unsupported", first_line: `${keys.length} event types at ${endpoint}` };
    return keys.length > 1 && h("p", { class: "standing warn" }, `${all.first_line} had no handler. Resubmit them together to keep their order. `, groupButton(all, "Resubmit"));
  });
}

export function groups(main, { query }, life) {
  const place = h("div", { class: "page" });
  const notice = h("div", { class: "stack" });
  let shown = "";
  life.refresh = async () => {
    const [{ items, next }, failing] = await Promise.all([get("groups", asked(query)), get("workflows/failing")]);
    redraw(notice, failingNotice(failing, query.endpoint));
    if (life.over || JSON.stringify(items) === shown) return;
    shown = JSON.stringify(items);
    const axis = [Math.min(...items.map((it) => new Date(it.oldest_at))), Date.now()];
    const cut = next && h("p", { class: "standing warn" }, `Only the ${number(items.length)} largest groups are shown. Use the filters to see others.`);
    redraw(place, cut, unsupportedTogether(items), items.length ? table("Failed groups", [
      ["Failure", (it) => h("div", {}, h("b", { class: "bad-text" }, it.kind), h("div", { class: "clip", title: it.first_line }, it.first_line)), "wide"],
      ["Type", (it) => short(it.event_type)],
      ["Endpoint", (it) => short(it.endpoint)],
      ["Events", (it) => link("events", { ...query, group: it.key }, number(it.count)), "count"],
      ["Versions", (it) => it.digests.map((value, n) => [n ? " " : "", link("events", { ...query, group: it.key, digest: value }, digest(value))])],
      ["First and last", (it) => h("div", { class: "when" }, span(it.oldest_at, it.newest_at, axis), h("div", { class: "ends" }, time(it.oldest_at), time(it.newest_at)))],
      ["", (it) => h("div", { class: "row" }, groupButton(it, "Resubmit"), groupButton(it, "Skip")), "act"],
    ], items) : Object.values(query).some(Boolean) ? empty("No matching failures", h("span", {}, "Remove a filter, or ", link("groups", {}, "see all groups"), "."))
      : empty(inScope("No event has failed"), "Failures with the same cause are grouped here."));
  };
  main.append(heading("Failed groups", "Failed, dead-lettered and unsupported events, grouped by cause: fix the cause, then resubmit them together."),
    filters("groups", query, [OUTCOME, FIELD.endpoint, FIELD.type, FIELD.session, { name: "error", label: "Error contains" }, ...TIMES]), notice, place);
}

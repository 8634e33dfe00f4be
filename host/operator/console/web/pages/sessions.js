// Who waits, and groups of events that failed alike. Both are acted upon as a whole, after a dry run has said what that would take.

import { get, post, randomKey } from "../api.js";
import { ended, failed, groupEnded, jobResult, operator, tellAction } from "../actions.js";
import { span } from "../chart.js";
import { REASON, ask, notify, settle, show } from "../dialog.js";
import { address, badge, button, code, digest, empty, eventLink, h, heading, link, number, plural, redraw, segment, sessionAddress, sessionLink, short, time } from "../dom.js";
import { failingNotice } from "../failing-workflows.js";
import { FIELD, TIMES, asked, filters } from "../filters.js";
import { rehearseButton } from "../preview.js";
import { listing, table } from "../table.js";

async function skipSession(line, done) {
  const path = `sessions/${segment(line.session)}/skip`;
  try {
    const dry = await post(path, { endpoint: line.endpoint, reason: "dry run", dry_run: true });
    const answer = await ask({
      title: `Skip the session ${line.session}?`, verb: `Skip ${plural(dry.parked + dry.queued + (dry.blocked_by ? 1 : 0), "message")}`, danger: true,
      about: h("div", {}, h("p", {}, "This skips the following, counted ", time(dry.cut_off), ":"),
        h("ul", {}, h("li", {}, dry.blocked_by ? h("span", {}, "the event that blocks it, ", h("code", {}, dry.blocked_by)) : "no event blocks it"),
          h("li", {}, `${plural(dry.parked, "parked message")}`), h("li", {}, `${plural(dry.queued, "queued message")}`)),
        h("p", {}, "Later messages are processed as usual.")),
      fields: [REASON],
      run: ({ reason }) => post(path, { endpoint: line.endpoint, reason }),
    });
    if (answer === undefined) return;
    notify("good", `Skipping ${line.session}: accepted as action ${answer.action}.`);
    await done();
    tellAction(await ended(answer.action));
    await done();
  } catch (error) {
    failed(error);
  }
}

// Its state is none of Sprag's. What is parked stays in its order.
async function mendSession(line, done) {
  const answer = await ask({
    title: `Repair the session ${line.session}?`, verb: "Repair", fields: [REASON],
    about: h("div", {}, h("p", {}, "Another program has overwritten the session's state. Repair rebuilds it, and parked messages keep their order."),
      h("p", {}, "If another program reads this queue too, its state is lost.")),
    run: ({ reason }) => post(`sessions/${segment(line.session)}/mend`, { endpoint: line.endpoint, reason }, { wait: "20s" }),
  });
  if (answer === undefined) return;
  tellAction(answer);
  await done();
}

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
      ["", (it) => (["unreadable", "reset"].includes(it.blocked_by?.kind) ? button("Repair…", () => mendSession(it, life.again), { ...operator(), "aria-label": `Repair session ${it.session}` })
        : (it.blocked_by || it.parked > 0) && h("div", { class: "row" }, rehearseButton(it),
          button("Skip…", () => skipSession(it, life.again), { ...operator(), class: "danger", "aria-label": `Skip session ${it.session}` }))), "act"],
    ], items),
    none: () => (query.session ? empty("This session has no waiting messages", h("span", {}, "For its history, see ", h("a", { href: sessionAddress(query.session) }, "its page"), "."))
      : empty("No sessions to show", query.blocked ? "Nothing is blocked." : "Sessions appear here while they are blocked or have messages.")),
  });
  main.append(heading("Sessions", "Each session is processed in order, so a failed event blocks later messages.",
    h("a", { class: "button", href: address("sessions", { ...query, blocked: query.blocked ? "" : "true" }) }, query.blocked ? "Show all" : "Only blocked")),
  filters("sessions", query, [FIELD.session, FIELD.endpoint]), place);
}

const VERBS = { resubmit: "Resubmit", skip: "Skip" };

// `only`: the filters of the page, which hold for the action as well.
async function actOnGroup(group, kind, only, done) {
  const path = `groups/${segment(group.key)}/${kind}`;
  const verb = VERBS[kind];
  try {
    const dry = await post(path, { ...only, reason: "dry run", dry_run: true });
    const leftAlone = ({ refused }) => show("Excluded events", table("Excluded events", [["Event", (it) => code(it.event_id)], ["Reason", (it) => it.text]], refused));
    if (dry.count === 0 && dry.refused.length) return leftAlone(dry);
    const takes = plural(dry.count, "event");
    const job = randomKey().slice(0, 16);
    const status = h("div", {});
    const showProgress = (it) => redraw(status, h("progress", { max: it.total, value: it.done, "aria-label": `${verb}: progress` }),
      ` ${number(it.done)} of ${plural(it.total, "event")}. The job continues if you leave this page.`);
    const answer = await ask({
      title: `${verb} ${takes}?`, verb: `${verb} ${takes}`, danger: kind === "skip",
      about: h("div", {}, h("p", {}, h("b", {}, group.kind), ": ", group.first_line),
        h("p", {}, `A dry run found ${plural(dry.count + dry.refused.length, "event")}. Failures after `, time(dry.cut_off), " are excluded."),
        dry.refused.length > 0 && h("p", {}, `${plural(dry.refused.length, "event")} will be left out: ${dry.refused[0].text}`), status),
      fields: [REASON],
      run: ({ reason }) => jobResult(job, post(path, { ...only, reason, until: dry.cut_off }, { job }), showProgress),
    });
    if (answer === undefined) return;
    if (answer.refused.length) leftAlone(answer);
    const bar = h("progress", { max: answer.accepted, value: 0, "aria-label": `${verb}: progress` });
    // Said aloud once, and not at each step.
    const words = h("span", { "aria-live": "off" });
    const note = notify("busy", h("p", {}, `${verb}: ${number(answer.accepted)} of ${number(answer.count)} accepted${answer.refused.length ? `, ${number(answer.refused.length)} excluded` : ""}`), bar, " ", words);
    await done();
    const end = answer.accepted > 0 && await groupEnded(job, ({ open, applied, conflict, failed: again }) => {
      bar.value = applied + conflict;
      words.textContent = `${number(applied)} applied${again ? `, ${number(again)} failed again` : ""}${conflict ? `, ${number(conflict)} in conflict` : ""}${open ? `, ${number(open)} open` : ""}`;
    });
    settle(note, answer.refused.length || end?.conflict || end?.failed ? "bad" : "good");
    await done();
  } catch (error) {
    failed(error);
  }
}

const narrowed = ({ session, digest: version, since, until }) => Object.fromEntries(Object.entries(asked({ session, digest: version, since, until })).filter(([, value]) => value));

// A session can have unsupported events of several types. Resubmitting their groups one by one would reorder it.
function unsupportedTogether(items, act) {
  const unsupported = items.filter((it) => it.kind === "unsupported");
  return [...new Set(unsupported.map((it) => it.endpoint))].map((endpoint) => {
    const keys = unsupported.filter((it) => it.endpoint === endpoint).map((it) => it.key);
    const all = { key: keys.join(), kind: "unsupported", first_line: `${keys.length} event types at ${endpoint}` };
    return keys.length > 1 && h("p", { class: "standing warn" }, `${all.first_line} had no handler. Resubmit them together to keep their order. `, act(all, "resubmit"));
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
    const act = (it, kind) => button(`${VERBS[kind]}…`, () => actOnGroup(it, kind, narrowed(query), life.again), { ...operator(), class: kind === "skip" ? "danger" : null, "aria-label": `${VERBS[kind]} group ${it.first_line}` });
    const cut = next && h("p", { class: "standing warn" }, `Only the ${number(items.length)} largest groups are shown. Use the filters to see others.`);
    redraw(place, cut, unsupportedTogether(items, act), items.length ? table("Failed groups", [
      ["Failure", (it) => h("div", {}, h("b", { class: "bad-text" }, it.kind), h("div", { class: "clip", title: it.first_line }, it.first_line)), "wide"],
      ["Type", (it) => short(it.event_type)],
      ["Endpoint", (it) => short(it.endpoint)],
      ["Events", (it) => link("events", { ...query, group: it.key }, number(it.count)), "count"],
      ["Versions", (it) => it.digests.map((value, n) => [n ? " " : "", link("events", { ...query, group: it.key, digest: value }, digest(value))])],
      ["First and last", (it) => h("div", { class: "when" }, span(it.oldest_at, it.newest_at, axis), h("div", { class: "ends" }, time(it.oldest_at), time(it.newest_at)))],
      ["", (it) => h("div", { class: "row" }, act(it, "resubmit"), act(it, "skip")), "act"],
    ], items) : Object.values(query).some(Boolean) ? empty("No matching failures", h("span", {}, "Remove a filter, or ", link("groups", {}, "see all groups"), "."))
      : empty("No event has failed", "Failures with the same cause are grouped here."));
  };
  main.append(heading("Failed groups", "Failed, dead-lettered and unsupported events, grouped by cause: fix the cause, then resubmit them together."),
    filters("groups", query, [FIELD.endpoint, FIELD.type, FIELD.session, { name: "error", label: "Error contains" }, ...TIMES]), notice, place);
}

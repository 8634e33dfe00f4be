// Recurring schedules: their last and next times, and buttons to trigger, pause and resume one.

import { actionButton, tellDone, tellUnaudited } from "../actions.js";
import { get, me, post } from "../api.js";
import { MAY_SAY_WHY, notify } from "../dialog.js";
import { badge, code, empty, eventLink, h, heading, link, number, redraw, segment, short, text, time } from "../dom.js";
import { table } from "../table.js";

/** @typedef {{ at: string, local: string }} ScheduleTime */
/** @typedef {{ event_id: string, endpoint: string, outcome: string }} RunEvent */
/** @typedef {{ time: ScheduleTime, events: RunEvent[] }} Run */
/**
 * @typedef {object} Schedule
 * @property {string} name
 * @property {string} cron
 * @property {string} timezone
 * @property {string} entity
 * @property {string} event_type
 * @property {ScheduleTime | null} next
 * @property {Run | null} last
 * @property {Run | null} last_trigger
 * @property {{ first: ScheduleTime, last: ScheduleTime } | null} skipped
 * @property {{ endpoint: string, event_id: string | null, parked: number }[]} blocked
 * @property {string | null} error
 * @property {string} missed
 * @property {string | null} waits_for
 * @property {{ by: string, at: string, reason: string | null } | null} paused
 */

/** @param {...unknown} content */
const hint = (...content) => h("div", { class: "hint" }, ...content);

/** The wall-clock time in the schedule's zone. @param {ScheduleTime} at */
const local = (at) => at.local.slice(0, 19).replace("T", " ");

/** @param {Run | null} run */
function runCell(run) {
  if (!run) return text(null);
  const outcomes = run.events.map(({ event_id: id, endpoint, outcome }) =>
    h(
      "div",
      {},
      link(`events/${segment(id)}`, { endpoint }, badge(outcome)),
      run.events.length > 1 && ` at ${endpoint}`,
    ),
  );
  return h("div", {}, outcomes.length ? outcomes : badge("sent, not processed yet"), hint(`for ${local(run.time)}`));
}

/** @param {Schedule} schedule */
function nameCell({ name, error, paused, waits_for: waitsFor, blocked, skipped }) {
  return h(
    "div",
    {},
    h("b", {}, name),
    error && hint(badge("stopped"), ` Retrying: ${error}`),
    paused && hint(badge("paused"), ` by ${paused.by}`, paused.reason && `: ${paused.reason}`),
    waitsFor && hint("The next time waits for ", code(waitsFor)),
    blocked.map((block) =>
      hint(
        h("span", { class: "badge bad" }, "blocked"),
        ` ${number(block.parked)} parked at ${block.endpoint} behind `,
        block.event_id ? eventLink(block.event_id, block.endpoint) : "unreadable session state",
      ),
    ),
    skipped && hint(`Skipped the missed times ${local(skipped.first)} to ${local(skipped.last)}`),
  );
}

/**
 * @param {string} name
 * @param {string} verb
 * @param {string} about
 * @param {(answer: any) => void} report
 * @param {object} [previewed]
 */
function scheduleButton(name, verb, about, report, previewed) {
  const path = `schedules/${segment(name)}/${verb.toLowerCase()}`;
  /** @returns {import("../actions.js").Plan} */
  const plan = () => ({
    title: `${verb} ${name}?`,
    about,
    verb,
    fields: [MAY_SAY_WHY],
    send: ({ reason }) => post(path, { reason: reason || null, previewed }),
    report,
  });
  return actionButton(verb, plan, { "aria-label": `${verb} ${name}` });
}

/** Several endpoints can receive the message, so its outcomes are in the table. @param {any} sent */
function tellTriggered(sent) {
  if (!tellUnaudited(sent)) notify("plain", `Sent ${sent.message_id}. Its outcome appears under Last trigger.`);
}

/** @param {Schedule} schedule */
function scheduleButtons({ name, entity, event_type: type, paused, missed }) {
  const trigger = `Sends ${type} to ${entity} now. The regular times are not affected.`;
  const missedTimes = `The times of the pause are ${missed === "all" ? "sent once it ends" : "skipped"}.`;
  const pause = `No host sends its times until it is resumed. ${missedTimes}`;
  return [
    scheduleButton(name, "Trigger", trigger, tellTriggered),
    " ",
    paused
      ? scheduleButton(name, "Resume", missedTimes, (done) => tellDone(done, `Resumed ${name}`), {
          paused_at: paused.at,
        })
      : scheduleButton(name, "Pause", pause, (done) => tellDone(done, `Paused ${name}`)),
  ];
}

/**
 * @param {HTMLElement} main
 * @param {unknown} _route
 * @param {{ refresh: (() => Promise<void>) | null, again: () => Promise<void> }} life
 */
export function schedules(main, _route, life) {
  const content = h("div", { class: "page" });
  /** @type {[string, (schedule: Schedule) => unknown, string?][]} */
  const columns = [
    ["Schedule", nameCell],
    ["Cron", (it) => h("div", {}, code(it.cron), hint(it.timezone))],
    ["Sends", (it) => h("div", {}, short(it.event_type), hint(`to ${it.entity}`))],
    ["Last", (it) => runCell(it.last)],
    ["Next", (it) => (it.next ? h("div", {}, time(it.next.at), hint(local(it.next))) : text(null))],
    ["Last trigger", (it) => runCell(it.last_trigger)],
    ["", scheduleButtons, "act"],
  ];
  life.refresh = async () => {
    const { items } = await get("schedules");
    const advice = "Add a [[schedule]] to sprag.toml. Under sprag run, restart the host afterwards.";
    const none = me.endpoint ? empty("No schedules that your token can see") : empty("No schedules", advice);
    redraw(content, items.length ? table("Schedules", columns, items) : none);
  };
  main.append(
    heading("Schedules", "Messages that are sent at recurring times, shown in each schedule's time zone."),
    content,
  );
}

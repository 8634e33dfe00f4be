// Recurring schedules: their last and next times, and buttons to trigger, pause and resume one.

import { operator, tellDone } from "../actions.js";
import { get, post } from "../api.js";
import { MAY_SAY_WHY, ask } from "../dialog.js";
import {
  badge,
  button,
  code,
  empty,
  eventLink,
  h,
  heading,
  link,
  number,
  redraw,
  segment,
  short,
  text,
  time,
} from "../dom.js";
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
 * @property {{ by: string, reason: string | null } | null} paused
 */

// `ask` has no type annotations, and its inferred type allows no fields.
const prompt = /** @type {(options: object) => Promise<any>} */ (ask);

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
  return h("div", {}, outcomes.length ? outcomes : badge("sent"), hint(`for ${local(run.time)}`));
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
 * @param {Schedule} schedule
 * @param {() => Promise<void>} refresh
 */
function triggerButton({ name, entity, event_type: type }, refresh) {
  const trigger = async () => {
    const sent = await prompt({
      title: `Trigger ${name}?`,
      about: `Sends ${type} to ${entity} now. The regular times are not affected.`,
      verb: "Trigger",
      fields: [MAY_SAY_WHY],
      run: (/** @type {{ reason: string }} */ { reason }) =>
        post(`schedules/${segment(name)}/trigger`, { reason: reason || null }),
    });
    if (sent === undefined) return;
    tellDone(sent, `Sent ${sent.message_id}`);
    await refresh();
  };
  return button("Trigger", trigger, { "aria-label": `Trigger ${name}`, ...operator() });
}

/**
 * @param {Schedule} schedule
 * @param {() => Promise<void>} refresh
 */
function pauseButton({ name, paused, missed }, refresh) {
  const verb = paused ? "Resume" : "Pause";
  const missedTimes = `The times of the pause are ${missed === "all" ? "sent once it ends" : "skipped"}.`;
  const change = async () => {
    const done = await prompt({
      title: `${verb} ${name}?`,
      about: paused ? missedTimes : `No host sends its times until it is resumed. ${missedTimes}`,
      verb,
      fields: [MAY_SAY_WHY],
      run: (/** @type {{ reason: string }} */ { reason }) =>
        post(`schedules/${segment(name)}/${verb.toLowerCase()}`, { reason: reason || null }),
    });
    if (done === undefined) return;
    tellDone(done, `${verb}d ${name}`);
    await refresh();
  };
  return button(verb, change, { "aria-label": `${verb} ${name}`, ...operator() });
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
    ["", (it) => [triggerButton(it, life.again), " ", pauseButton(it, life.again)], "act"],
  ];
  life.refresh = async () => {
    const { items } = await get("schedules");
    const advice = "Add a [[schedule]] to sprag.toml. Under sprag run, restart the host afterwards.";
    redraw(content, items.length ? table("Schedules", columns, items) : empty("No schedules", advice));
  };
  main.append(
    heading("Schedules", "Messages that are sent at recurring times, shown in each schedule's time zone."),
    content,
  );
}

// How the host is, at a glance: what ran, what failed, who waits, and what serves.

import { get } from "../api.js";
import { rates } from "../chart.js";
import { address, badge, clock, digest, empty, h, heading, link, longName, number, parts, plural, problem, redraw, sessionLink, time } from "../dom.js";
import { OPEN_FAILURES, failingCount, failurePage } from "../failing-workflows.js";
import { limitsCard } from "../limits.js";
import { messageMap } from "../map.js";
import { freeSpaceButton } from "../storage.js";
import { table } from "../table.js";
import { NO_HANDLER, endpointTable, failuresAt } from "./host.js";
import { allQueues, entities } from "./queues.js";

const MINUTES = 60;
// The map reads many events and seldom changes, so it is loaded less often than the other parts.
const MAP_INTERVAL = 300_000;

// What the page shows, each from its own answer: a broker that is not near is asked for every message to count them, and nothing else waits for that. A
// missing part says so in its place; the rest of the page is still of use.
const PARTS = {
  hour: () => get("overview"), health: () => get("health"), handlers: () => get("handlers"), groups: () => get("groups", OPEN_FAILURES),
  blocked: () => get("sessions/blocked"), endpoints: () => get("endpoints"), failing: () => get("workflows/failing"), entities,
};

// One bar for each of the last 60 minutes, those in which nothing is known included.
function padded(minutes) {
  const known = new Map(minutes.map((minute) => [Math.floor(new Date(minute.at) / 60_000), minute]));
  const now = Math.floor(Date.now() / 60_000);
  return Array.from({ length: MINUTES }, (_, n) => {
    const minute = now - MINUTES + 1 + n;
    return { completed: 0, failed: 0, parked: 0, duplicates: 0, ...known.get(minute), at: new Date(minute * 60_000).toISOString() };
  });
}

// Some engines count only since the host's start.
function period(statistics) {
  const isWholeHour = !statistics || statistics.minutes.length >= MINUTES;
  return isWholeHour ? "The last hour" : `Throughput since ${clock(statistics.since)}`;
}

// Nothing is said before its answer has come.
const tile = ({ value: answer, error }, label, value, about, to, tone) =>
  h("a", { class: `tile ${answer ? tone : ""}`, href: to }, h("span", { class: "label" }, label), h("strong", {}, answer ? value : error ? "?" : "…"), h("span", { class: "hint" }, answer ? about : error && "unavailable"));

function failureTile(groups, failing) {
  const events = (groups.value?.items ?? []).reduce((total, group) => total + group.count, 0);
  const workflows = failingCount(failing.value);
  const isLowerBound = groups.value?.next || failing.error;
  const about = [events > 0 && `in ${plural(groups.value.items.length, "group")}`, workflows > 0 && plural(workflows, "failing workflow"), failing.error && "workflows not counted"];
  // The sum needs both responses.
  const source = failing.value || failing.error ? groups : {};
  return tile(source, "Failures open", `${number(events + workflows)}${isLowerBound ? "+" : ""}`, about.filter(Boolean).join(", ") || "nothing to resolve",
    address(...failurePage(events, workflows)), events + workflows ? "bad" : "");
}

// What needs somebody comes first.
function tiles({ endpoints, entities: others, groups, failing, blocked }) {
  const items = endpoints.value?.items ?? [];
  const queues = allQueues(items, others.value?.items ?? []);
  const sum = (name) => queues.reduce((total, queue) => total + (queue[name] ?? 0), 0);
  // A queue that cannot be counted may have more.
  const atLeast = (name) => `${number(sum(name))}${others.error || queues.some((queue) => queue[name] === null) ? "+" : ""}`;
  const counted = others.value || others.error ? endpoints : {};
  const counts = (blocked.value?.items ?? []).map((it) => it.count);
  const sessions = counts.reduce((total, count) => total + (count ?? 0), 0);
  const oldest = items.map((endpoint) => endpoint.oldest_parked_at).filter(Boolean).sort()[0];
  const closed = items.filter((endpoint) => endpoint.state !== "running");
  const [parked, dead, open] = [sum("parked"), sum("dead_letters"), closed.filter((endpoint) => endpoint.state === "circuit-open").length];
  return h("section", { class: "tiles", "aria-label": "Now" },
    failureTile(groups, failing),
    // A store that does not answer may know of more.
    tile(blocked, "Sessions blocked", `${number(sessions)}${counts.includes(null) ? "+" : ""}`, sessions ? "their messages wait" : counts.includes(null) ? "count incomplete" : "none", address("sessions", { blocked: "true" }), sessions ? "warn" : ""),
    tile(counted, "Parked", atLeast("parked"), oldest ? h("span", {}, "oldest ", time(oldest)) : "none", "#/parked", parked ? "warn" : ""),
    tile(counted, "Dead letters", atLeast("dead_letters"), dead ? "can be replayed" : "none", "#/dead-letters", dead ? "bad" : ""),
    tile(endpoints, "Circuits open", number(open), open ? "retrying automatically" : closed.length ? `${plural(closed.length, "endpoint")} not running` : "all endpoints running", "#/endpoints", closed.length ? "warn" : ""),
    tile(counted, "Waiting", atLeast("active"), "queued messages", "#/waiting", ""),
    tile(counted, "Scheduled", atLeast("scheduled"), "retries and timers", "#/scheduled", ""));
}

// A stall's check gives only a summary, because it is public.
function stallItem({ kind, entity, session, sequence_number: sequence, seconds, cause, error }) {
  const subject = { endpoint: "all messages", session: "", message: sequence === null ? "a message" : `message number ${sequence}`, outbox: `outbox to ${entity}`, routing: entity ?? "queues" }[kind];
  const named = session !== null && [kind === "session" ? "session " : kind === "endpoint" ? ", next is session " : ", session ", sessionLink(session)];
  return h("li", {}, subject, named, ` (${number(seconds)} s): ${cause}`, error && h("div", { class: "hint clip", title: error }, error));
}

function checkItem(check, stalls) {
  const own = stalls.filter(({ endpoint }) => check.name === (endpoint === null ? "routing" : `progress ${endpoint}`));
  return h("li", {}, h("b", {}, check.name), ": ", check.reason ?? "no reason given", own.length > 0 && h("ul", { "aria-label": "Stalled" }, own.map(stallItem)));
}

function healthLine({ value, error }) {
  if (error) return problem(error);
  const bad = value.checks.filter((check) => !check.ok);
  const forecast = value.checks.find((check) => check.name === "storage forecast" && check.ok);
  const storage = forecast && !bad.some((check) => check.name === "storage") && h("p", { class: "hint" }, `Storage: ${forecast.reason}.`);
  if (value.ready && bad.length === 0) {
    return h("div", {}, h("p", { class: "health good" }, "Ready: all health checks pass."), storage);
  }
  return h("div", { class: "problem", role: "status" }, h("p", { class: "what" }, value.ready ? "Ready, but degraded" : "Not ready"),
    h("ul", {}, bad.map((check) => checkItem(check, value.stalls))),
    storage,
    bad.some((check) => ["storage", "storage forecast"].includes(check.name)) && freeSpaceButton());
}

const handlerTable = ({ items }) => (items.length === 0 ? empty(...NO_HANDLER) : table("Handlers", [
  ["Handler", (it) => link("handlers", {}, h("b", {}, it.name))],
  ["State", (it) => h("div", {}, badge(it.state), it.service?.problem && h("div", { class: "hint clip", title: it.service.problem }, it.service.problem), it.error && h("div", { class: "hint clip", title: it.error }, it.digest ? "newest file refused: " : "", it.error.split("\n")[0]))],
  ["Version", (it) => h("div", {}, it.service ? "service" : digest(it.digest), it.file_notice && h("div", { class: "hint break" }, it.file_notice))],
  ["Last reload", (it) => time(it.loaded_at)],
  ["Endpoints", (it) => h("span", {}, it.endpoints.map((endpoint, index) => [index > 0 && ", ", longName(endpoint)]))],
], items));

export function overview(main, _route, life) {
  const place = h("div", { class: "stack" }, h("p", { class: "hint" }, "Loading…"));
  const keep = parts();
  // The last answer for each part; none until the first has come.
  const known = Object.fromEntries(Object.keys(PARTS).map((name) => [name, {}]));
  let map = {};
  let mapLoadedAt = -Infinity;
  main.append(heading("Overview", "Throughput, failures and backlog."), place);
  const draw = () => {
    if (life.over) return;
    const { hour, endpoints, handlers, groups, failing, blocked, health } = known;
    const section = (title, { value, error }, data, show) => (value || error) && keep(title, data, () => h("section", {}, h("h2", {}, title), error ? problem(error) : show()));
    const minutes = hour.value && padded(hour.value.minutes);
    const held = endpoints.value?.items.filter((it) => it.limits?.waiting > 0) ?? [];
    const problemsAt = (endpoint) => ({
      failures: (groups.value ? failuresAt(groups.value, endpoint) : 0) + failingCount(failing.value, endpoint),
      deadLetters: endpoints.value?.items.find((it) => it.endpoint === endpoint)?.dead_letters ?? 0,
    });
    redraw(place,
      (health.value || health.error) && keep("health", health, () => healthLine(health)),
      keep("tiles", [endpoints, known.entities, groups, failing, blocked], () => tiles(known)),
      section(period(hour.value), hour, [hour.error, minutes, handlers], () => rates(minutes, handlers.value?.items ?? [])),
      section("Endpoints", endpoints, [endpoints, hour.value?.endpoints, groups, failing, blocked],
        () => endpointTable(endpoints.value.items, { hour: hour.value, groups: groups.value, failing: failing.value, blocked: blocked.value })),
      held.length > 0 && section("Held back by limits", endpoints, held, () => h("div", { class: "cards" }, held.map(limitsCard))),
      section("Map", map, [map, map.value?.endpoints.map((it) => problemsAt(it.endpoint))], () => messageMap(map.value, problemsAt)),
      section("Handlers", handlers, handlers, () => handlerTable(handlers.value)));
  };
  life.refresh = async () => {
    const failures = await Promise.all(Object.entries(PARTS).map(async ([name, ask]) => {
      try {
        known[name] = { value: await ask() };
      } catch (error) {
        // Without any answer what was there stays, and the frame says how old it is.
        if (error.status === 0) return error;
        known[name] = { error };
      }
      draw();
      return null;
    }));
    if (failures.every(Boolean)) throw failures[0];
    if (life.over || (map.value && Date.now() - mapLoadedAt < MAP_INTERVAL)) return;
    map = await get("map").then((value) => ({ value }), (error) => ({ error }));
    mapLoadedAt = Date.now();
    draw();
  };
}

// The host's own parts: endpoints with what waits for them, and handlers with what they may.

import { get, post } from "../api.js";
import { actionButton, tellDone, tellUnaudited } from "../actions.js";
import { spark } from "../chart.js";
import { MAY_SAY_WHY, REASON, notify } from "../dialog.js";
import { badge, code, digest, empty, facts, h, heading, link, longName, number, redraw, segment, short, text, time } from "../dom.js";
import { OPEN_FAILURES, failingCount, failurePage } from "../failing-workflows.js";
import { limitsCard } from "../limits.js";
import { table } from "../table.js";
import { workersSection } from "../workers.js";

const TURNS = {
  Pause: { path: "pause", about: "Running handlers finish. Queued messages keep their order and delivery count.", reason: REASON },
  Resume: { path: "resume", about: "The endpoint continues processing messages in order.", reason: MAY_SAY_WHY },
  "Close circuit": { path: "resume", about: "Resumes processing at full concurrency. If failures continue, the circuit opens again.", reason: MAY_SAY_WHY },
};

const turn = (verb, { endpoint, paused_at: pausedAt }) => actionButton(verb, () => {
  const { path, about, reason: field } = TURNS[verb];
  const previewed = path === "resume" ? { paused_at: pausedAt } : undefined;
  return {
    title: `${verb}: ${endpoint}?`, about, verb, fields: [field],
    send: ({ reason }) => post(`endpoints/${segment(endpoint)}/${path}`, { reason: reason || null, previewed }),
    report: (answer) => {
      if (path === "pause" || answer.state === "running") tellDone(answer, `${endpoint}: ${path}d`);
      else if (!tellUnaudited(answer)) notify("bad", `${endpoint}: resumed, but ${answer.state}: ${answer.reasons.join("; ")}`);
    },
  };
}, { "aria-label": `${verb} ${endpoint}` });

function turns(it) {
  const verbs = { "circuit-open": ["Close circuit", "Pause"], paused: ["Resume"] }[it.state] ?? ["Pause"];
  return h("div", { class: "row" }, verbs.map((verb) => turn(verb, it)));
}

// Null if the count is unavailable.
const blockedAt = ({ items }, endpoint) => (items.find((it) => it.endpoint === endpoint) ?? { count: 0 }).count;

// A subscription that is named after its endpoint is shown as its topic.
const origin = ({ source, endpoint }) => (source.endsWith(`/${endpoint}`) ? source.slice(0, -endpoint.length - 1) : source);

const NONE = ["No endpoints", "Add an [[endpoint]] to sprag.toml. Under sprag run, restart the host afterwards."];

export const failuresAt = (groups, endpoint) => groups.items.reduce((total, group) => total + (group.endpoint === endpoint ? group.count : 0), 0);

// `hour`, `groups`, `failing` and `blocked` may be missing: the rest is shown without them.
export function endpointTable(items, { hour, groups, failing, blocked }) {
  if (items.length === 0) return empty(...NONE);
  const count = (path, n, query) => (n ? link(path, query, number(n)) : number(n));
  const alarm = (tone, path, n, query, suffix = "") => (n ? link(path, query, h("span", { class: `badge ${tone}` }, number(n), suffix)) : `${number(n)}${suffix}`);
  const failures = ({ endpoint }) => {
    if (!groups) return number(null);
    const events = failuresAt(groups, endpoint);
    const workflows = failingCount(failing, endpoint);
    const [path, query] = failurePage(events, workflows, endpoint);
    return alarm("bad", path, events + workflows, query, groups.next || !failing ? "+" : "");
  };
  const lines = new Map(hour?.endpoints?.map((line) => [line.endpoint, line]));
  return table("Endpoints", [
    ["Endpoint", (it) => h("div", {}, link("events", { endpoint: it.endpoint }, h("b", {}, short(it.endpoint))), it.source !== it.endpoint && h("div", { class: "hint" }, "from ", longName(origin(it))))],
    ["State", (it) => h("div", {}, badge(it.state), it.limits?.waiting > 0 && h("div", { class: "hint when" }, `${number(it.limits.waiting)} held back`), it.reasons.map((reason) => h("div", { class: "hint" }, reason)))],
    ["Throughput", (it) => (lines.has(it.endpoint) ? spark(lines.get(it.endpoint)) : text(null))],
    // With more groups than one page holds, or without the failing workflows, the count is a lower bound.
    ["Failures", failures, "count"],
    ["Blocked", (it) => alarm("warn", "sessions", blocked && blockedAt(blocked, it.endpoint), { endpoint: it.endpoint, blocked: "true" }), "count"],
    ["Waiting", (it) => count("waiting", it.active, { entity: it.source }), "count"],
    ["Parked", (it) => count("parked", it.parked, { endpoint: it.endpoint }), "count"],
    ["Scheduled", (it) => count("scheduled", it.scheduled, { endpoint: it.endpoint }), "count"],
    ["Dead", (it) => count("dead-letters", it.dead_letters, { endpoint: it.endpoint }), "count"],
    ["Inbox", (it) => text(it.inbox)],
    ["", turns, "act"],
  ], items);
}

export function endpoints(main, _route, life) {
  const place = h("div", { class: "page stack" });
  const part = (path, query) => get(path, query).catch(() => undefined);
  life.refresh = async () => {
    const [{ items }, hour, groups, failing, blocked] = await Promise.all([get("endpoints"), part("overview"), part("groups", OPEN_FAILURES), part("workflows/failing"), part("sessions/blocked")]);
    const limited = items.filter((it) => it.limits);
    const services = new Map(items.filter((it) => it.service).map((it) => [it.handlers[0], it.service]));
    redraw(place, endpointTable(items, { hour, groups, failing, blocked }),
      ...[...services].map(([name, service]) => workersSection(name, service)),
      limited.length > 0 && h("section", {}, h("h2", {}, "Limits"), h("div", { class: "cards" }, limited.map(limitsCard))));
  };
  main.append(heading("Endpoints", "The state and backlog of each endpoint."), place);
}

export const NO_HANDLER = ["No handlers", "Copy a component into handlers/, or build one: sprag new, then sprag build. Or upload one: sprag deploy."];

const list = (items, none) => (items.length ? items.join(", ") : none);

export function handlers(main, _route, life) {
  const place = h("div", { class: "cards" });
  life.refresh = async () => {
    const { items } = await get("handlers");
    redraw(place, items.length === 0 ? empty(...NO_HANDLER) : items.map((it) => h("article", { class: "card" },
      h("h2", { class: "break" }, it.service ? it.name : link(`handlers/${segment(it.name)}`, {}, it.name), " ", badge(it.state), it.trial && [" ", badge(it.trial)]),
      it.file_notice && h("div", { class: "standing warn", role: "status" }, h("p", { class: "what" }, "This host's file is not what it serves"), h("p", { class: "break" }, it.file_notice)),
      it.service?.problem && h("div", { class: "problem", role: "status" }, h("p", { class: "break" }, it.service.problem)),
      it.error && h("div", { class: "problem", role: "status" }, h("p", { class: "what" }, it.digest && !it.service ? "The new file was refused; the previous version keeps serving" : "The file was refused"), h("pre", {}, it.error)),
      facts([
        ["Endpoints", h("ul", { class: "names" }, it.endpoints.map((endpoint) => h("li", {}, link("events", { endpoint }, longName(endpoint)))))],
        ["Event types", it.event_types.length ? h("ul", { class: "names" }, it.event_types.map((type) => h("li", {}, longName(type)))) : text(null)],
        it.service ? ["Workers", link("endpoints", {}, number(it.service.workers?.length))] : ["Grants", list(it.grants, "none")],
        it.running?.length > 0 && ["Running now", it.running.map(({ digest: version, runs }, n) => [n ? ", " : "", number(runs), version !== it.digest && h("span", {}, " on ", digest(version))])],
        ...(it.service ? [] : [["Isolation", text(it.isolation)], ["Loaded", time(it.loaded_at)], ["File", code(it.file)], ["Version", [it.version && `${it.version} · `, digest(it.digest)]]]),
        it.limits && Object.keys(it.limits).length > 0 && ["Limits", h("ul", { class: "limits" }, Object.entries(it.limits).map(([name, value]) => h("li", {}, `${name} `, h("b", {}, String(value)))))],
      ]))));
  };
  main.append(heading("Handlers", "Components and services, with their limits. Select a component for its history and trials."), place);
}
